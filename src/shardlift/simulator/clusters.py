"""Storage of simulated clusters by ID, either in memory or in one file each that processes share."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from filelock import Timeout
from pydantic import TypeAdapter

from shardlift.config.home import PRIVATE_FILE, file_lock, path_part
from shardlift.errors import BusyError, DriverError, UsageError
from shardlift.model import SPEED_MAX, Cluster, CopyState, Fault, Simulation
from shardlift.simulator import saved
from shardlift.simulator.build import build_world
from shardlift.simulator.clock import ClusterClock
from shardlift.simulator.parts import MIB, IndexSpec
from shardlift.simulator.world import Storage, World

DATA_MAX_BYTES = 2**50
_INDICES_MAX = 1000
_COPIES_MAX = 20_000
_SHARDS_MAX = 10
_DISK_BYTES = 100_000 * MIB
_LOCK_TIMEOUT_S = 10
_REPLICAS_WAIT_S = 60.0
_FAULTS = TypeAdapter(tuple[Fault, ...])


@dataclass(slots=True, eq=False)
class SimulatedCluster:
    """A simulated cluster and its injected faults. Modify them only inside `world.changing()`."""

    cluster_id: str
    project_id: str
    clock: ClusterClock
    world: World
    faults: dict[str, Fault] = field(default_factory=dict)


class SimulatedClusters:
    """The simulated clusters of a state directory. If no directory is given, they exist only in memory."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._loaded: dict[str, SimulatedCluster] = {}
        self._last = 0

    def get(self, cluster_id: str) -> SimulatedCluster:
        """Return a simulated cluster. Raises DriverError if it does not exist or its file is corrupt."""
        known = self._loaded.get(cluster_id)
        if known is None:
            if self._folder is None:
                raise _missing(cluster_id)
            known = self._loaded[cluster_id] = _load(_path(self._folder, cluster_id))
        return known

    def has(self, cluster_id: str) -> bool:
        """Return whether the cluster exists, without reading its file."""
        if cluster_id in self._loaded:
            return True
        return self._folder is not None and _path(self._folder, cluster_id).exists()

    def create(self, cluster: Cluster, simulation: Simulation) -> None:
        """Create a cluster with its data on disk and all nodes stopped. Raises UsageError."""
        specs, disk_bytes = layout(sum(not one.roles or "data" in one.roles for one in cluster.nodes), simulation)
        clock = ClusterClock(simulation.speed)
        clock.begin()
        try:
            world = build_world(cluster, clock, indices=specs, disk_bytes=disk_bytes)
            world.speed = simulation.speed
            _shut_down(world)
            self._keep(SimulatedCluster(cluster.id, cluster.project_id, clock, world))
        finally:
            clock.end()

    def _keep(self, cluster: SimulatedCluster) -> None:
        if self._folder is not None:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            cluster.world.storage = storage = _InFile(_path(self._folder, cluster.cluster_id), cluster)
            storage.save()
        self._loaded[cluster.cluster_id] = cluster

    def loaded(self) -> tuple[SimulatedCluster, ...]:
        """Return the clusters that this process has loaded or created."""
        return tuple(self._loaded.values())

    def saved(self, cluster_id: str) -> str:
        """Serialize the cluster's current state to JSON, for use with `restore`."""
        cluster = self.get(cluster_id)
        cluster.world.advance()
        return json.dumps(_document(cluster))

    def restore(self, text: str) -> None:
        """Replace a cluster with the state serialized by `saved`. Its clock resumes from that state."""
        document = json.loads(text)
        cluster = _empty(document)
        _fill(cluster, document)
        self._keep(cluster)

    def delete(self, cluster_id: str) -> None:
        """Delete a cluster and its files. Does nothing if it does not exist."""
        self._loaded.pop(cluster_id, None)
        if self._folder is not None:
            for file in self._folder.glob(f"{_path(self._folder, cluster_id).stem}.*"):
                file.unlink(missing_ok=True)

    def addresses(self, count: int, used: frozenset[str]) -> tuple[str, ...]:
        """Return unused addresses from 198.18.0.0/15, which RFC 2544 reserves for testing, so no real host responds."""
        chosen: list[str] = []
        for _ in range(_ADDRESSES):
            if len(chosen) == count:
                return tuple(chosen)
            self._last = self._last % _ADDRESSES + 1
            address = f"198.{18 + (self._last >> 16)}.{self._last >> 8 & 255}.{self._last & 255}"
            if address not in used:
                chosen.append(address)
        raise DriverError(
            f"all {_ADDRESSES} addresses of simulated nodes are in use", remedy="delete simulated clusters"
        )


_ADDRESSES = 2**17 - 2


class _InFile(Storage):
    """File storage for a simulated cluster. Each change rewrites the file, which other processes then reload.

    Scheduled events are not written. Each process runs them itself and gets the same result.
    """

    def __init__(self, path: Path, cluster: SimulatedCluster) -> None:
        self._path = path
        self._cluster = cluster
        self._lock = file_lock(path.with_suffix(".lock"))
        self._loaded_version: tuple[int, int] | None = None

    def refresh(self) -> None:
        if self._version() != self._loaded_version:
            self.load()

    @contextmanager
    def exclusive(self) -> Iterator[None]:
        try:
            self._lock.acquire(timeout=_LOCK_TIMEOUT_S)
        except Timeout:
            raise BusyError(
                f"another process has locked {self._path} for {_LOCK_TIMEOUT_S} s", remedy="end that process"
            ) from None
        try:
            self.refresh()
            try:
                yield
            finally:
                self.save()
        finally:
            self._lock.release()

    def load(self) -> None:
        version = self._version()
        _fill(self._cluster, _read(self._path))
        self._loaded_version = version

    def save(self) -> None:
        saved.trim(self._cluster.world)
        text = json.dumps(_document(self._cluster), separators=(",", ":"))
        new = self._path.with_suffix(f".{os.getpid()}.new")
        try:
            with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, PRIVATE_FILE), "w") as sink:
                sink.write(text)
            new.replace(self._path)
        except OSError as error:
            raise DriverError(
                f"{self._path} cannot be written: {error.strerror}", remedy="free space on the disk of SHARDLIFT_HOME"
            ) from None
        self._loaded_version = self._version()

    def _version(self) -> tuple[int, int]:
        try:
            file = self._path.stat()
        except FileNotFoundError:
            raise _missing(self._cluster.cluster_id) from None
        return file.st_mtime_ns, file.st_ino


def _load(path: Path) -> SimulatedCluster:
    cluster = _empty(_read(path))
    storage, clock = _InFile(path, cluster), cluster.clock
    storage.load()
    clock.reach(cluster.world.now_s + (time.time() - path.stat().st_mtime) * clock.speed)  # Add time since the save.
    cluster.world.storage = storage
    return cluster


def _empty(document: dict[str, Any]) -> SimulatedCluster:
    clock = ClusterClock(float(document["speed"]))
    world = World([], [], [], clock)
    world.speed = clock.speed
    return SimulatedCluster(document["cluster_id"], document["project_id"], clock, world)


def _fill(cluster: SimulatedCluster, document: dict[str, Any]) -> None:
    saved.restore(cluster.world, document["world"])
    cluster.clock.reach(cluster.world.now_s)  # another process may be ahead
    cluster.faults = {one.id: one for one in _FAULTS.validate_python(document["faults"])}


def _path(folder: Path, cluster_id: str) -> Path:
    return folder / f"{path_part(cluster_id, 'cluster_id')}.json"


def _read(path: Path) -> dict[str, Any]:
    try:
        document = json.loads(path.read_text("utf-8"))
    except FileNotFoundError:
        raise _missing(path.stem) from None
    except (OSError, ValueError) as error:
        raise DriverError(f"{path} cannot be read: {error}", remedy="delete the cluster and create it again") from None
    if not isinstance(document, dict) or not {"cluster_id", "speed", "world", "faults"} <= {*document}:
        raise DriverError(f"{path} contains no simulated cluster", remedy="delete the cluster and create it again")
    return document


def _document(cluster: SimulatedCluster) -> dict[str, Any]:
    return {
        "cluster_id": cluster.cluster_id,
        "project_id": cluster.project_id,
        "speed": cluster.clock.speed,
        "faults": _FAULTS.dump_python(tuple(cluster.faults.values()), mode="json"),
        "world": saved.to_document(cluster.world),
    }


def _missing(cluster_id: str) -> DriverError:
    return DriverError(
        f"this home has no simulated cluster {cluster_id}",
        remedy="delete the cluster and create it again: the file of its simulation is gone",
    )


def layout(data_nodes: int, simulation: Simulation) -> tuple[list[IndexSpec], int]:
    """Return the index specifications and the per-node disk size in bytes for a simulation.

    Each disk is four times the size of its node's data, and at least 100,000 MiB. Raises UsageError for invalid
    options.
    """
    if not data_nodes and simulation.data_bytes:
        raise UsageError(
            f"the cluster has no data node for {simulation.data_bytes} bytes of data",
            field="roles",
            remedy="add a data node, or use --data 0",
        )
    _bounded("data", simulation.data_bytes, 0, DATA_MAX_BYTES)
    _bounded("indices", simulation.indices, 1, _INDICES_MAX)
    if not 0 < simulation.speed <= SPEED_MAX:
        raise UsageError(
            f"the speed must be more than 0 and at most {SPEED_MAX:.0f}",
            field="speed",
            value=simulation.speed,
            remedy="at 60, an hour passes in a minute",
        )
    replicas = min(1, max(data_nodes - 1, 0)) if simulation.replicas is None else simulation.replicas
    _bounded("replicas", replicas, 0, max(data_nodes - 1, 0))
    if not simulation.data_bytes:
        return [], _DISK_BYTES
    shards = min(max(data_nodes, 1), _SHARDS_MAX)
    _bounded("indices", simulation.indices * shards * (replicas + 1), 1, _COPIES_MAX, of="shard copies")
    copy_bytes = max(simulation.data_bytes // (simulation.indices * shards), 1)
    specs = [IndexSpec(f"index-{at}", shards, replicas, copy_bytes) for at in range(1, simulation.indices + 1)]
    held_bytes = simulation.data_bytes * (replicas + 1) // max(data_nodes, 1)
    return specs, max(_DISK_BYTES, 4 * held_bytes)


def _bounded(name: str, value: int, least: int, most: int, *, of: str = "") -> None:
    if not least <= value <= most:
        raise UsageError(
            f"a simulated cluster must have {least} to {most} {of or name}",
            field=name,
            value=value,
            remedy="choose a number in that range",
        )


def _shut_down(world: World) -> None:
    """Stop all nodes as a power failure would. Their data stays on disk."""
    for node in world.nodes.values():
        world.keep(node)
        node.pid, node.up, node.serving, node.booted = None, False, False, False
    world.elected = None
    for copy in world.copies:
        world.routing.put(copy, CopyState.UNASSIGNED, reason="CLUSTER_RECOVERED")
        # Delay replica allocation until the node with the data returns, as when a node leaves.
        copy.delayed_until_s = world.now_s + _REPLICAS_WAIT_S
    world.later(_REPLICAS_WAIT_S, "reroute")
