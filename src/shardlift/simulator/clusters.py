"""Storage of simulated clusters by ID.

Each cluster is kept either in memory or in its own file, which several processes can share.
"""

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

from shardlift.config.state_dir import PRIVATE_FILE_MODE, create_file_lock, validate_path_component
from shardlift.errors import BusyError, DriverError, UsageError
from shardlift.model import SPEED_MAX, Cluster, CopyState, Fault, Simulation
from shardlift.simulator import serialization
from shardlift.simulator.builder import build_world
from shardlift.simulator.clock import ClusterClock
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.simulator.world import SimWorld, Storage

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
    """A simulated cluster and its injected faults. Modify them only inside `world.lock_for_update()`."""

    cluster_id: str
    project_id: str
    clock: ClusterClock
    world: SimWorld
    faults: dict[str, Fault] = field(default_factory=dict)


class SimulatedClusters:
    """The simulated clusters of a state directory. If no directory is given, they exist only in memory."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._loaded: dict[str, SimulatedCluster] = {}
        self._last_address = 0

    def get(self, cluster_id: str) -> SimulatedCluster:
        """Return a simulated cluster. Raises DriverError if it does not exist or its file is corrupt."""
        known = self._loaded.get(cluster_id)
        if known is None:
            if self._directory is None:
                raise _make_not_found_error(cluster_id)
            known = self._loaded[cluster_id] = _load_cluster(_get_cluster_path(self._directory, cluster_id))
        return known

    def has_cluster(self, cluster_id: str) -> bool:
        """Return whether the cluster exists, without reading its file."""
        if cluster_id in self._loaded:
            return True
        return self._directory is not None and _get_cluster_path(self._directory, cluster_id).exists()

    def create(self, cluster: Cluster, simulation: Simulation) -> None:
        """Create a cluster with its data on disk and all nodes stopped. Raises UsageError."""
        specs, disk_bytes = plan_data_layout(
            sum(not node.roles or "data" in node.roles for node in cluster.nodes), simulation
        )
        clock = ClusterClock(simulation.speed)
        clock.start_work()
        try:
            world = build_world(cluster, clock, indices=specs, disk_bytes=disk_bytes)
            world.speed = simulation.speed
            _stop_all_nodes(world)
            self._register_cluster(SimulatedCluster(cluster.id, cluster.project_id, clock, world))
        finally:
            clock.finish_work()

    def _register_cluster(self, cluster: SimulatedCluster) -> None:
        if self._directory is not None:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            cluster.world.storage = storage = _FileStorage(
                _get_cluster_path(self._directory, cluster.cluster_id), cluster
            )
            storage.save()
        self._loaded[cluster.cluster_id] = cluster

    def list_loaded(self) -> tuple[SimulatedCluster, ...]:
        """Return the clusters that this process has loaded or created."""
        return tuple(self._loaded.values())

    def dump_cluster(self, cluster_id: str) -> str:
        """Serialize the cluster's current state to JSON, for use with `restore`."""
        cluster = self.get(cluster_id)
        cluster.world.advance()
        return json.dumps(_serialize_cluster(cluster))

    def restore(self, text: str) -> None:
        """Replace a cluster with the state serialized by `dump_cluster`. Its clock resumes from that state."""
        document = json.loads(text)
        cluster = _build_empty_cluster(document)
        _populate_cluster(cluster, document)
        self._register_cluster(cluster)

    def delete(self, cluster_id: str) -> None:
        """Delete a cluster and its files. Does nothing if it does not exist."""
        self._loaded.pop(cluster_id, None)
        if self._directory is not None:
            for file in self._directory.glob(f"{_get_cluster_path(self._directory, cluster_id).stem}.*"):
                file.unlink(missing_ok=True)

    def allocate_addresses(self, count: int, used: frozenset[str]) -> tuple[str, ...]:
        """Return unused IP addresses for simulated nodes.

        They come from 198.18.0.0/15, which RFC 2544 reserves for testing, so they do not belong to real hosts.
        """
        chosen: list[str] = []
        for _ in range(_ADDRESSES):
            if len(chosen) == count:
                return tuple(chosen)
            self._last_address = self._last_address % _ADDRESSES + 1
            address = (
                f"198.{18 + (self._last_address >> 16)}.{self._last_address >> 8 & 255}.{self._last_address & 255}"
            )
            if address not in used:
                chosen.append(address)
        raise DriverError(
            f"all {_ADDRESSES} addresses of simulated nodes are in use", remedy="delete simulated clusters"
        )


_ADDRESSES = 2**17 - 2


class _FileStorage(Storage):
    """File storage for a simulated cluster. Each change rewrites the file, which other processes then reload.

    Scheduled events are not written. Each process runs them itself and gets the same result.
    """

    def __init__(self, path: Path, cluster: SimulatedCluster) -> None:
        self._path = path
        self._cluster = cluster
        self._lock = create_file_lock(path.with_suffix(".lock"))
        self._loaded_version: tuple[int, int] | None = None

    def refresh(self) -> None:
        if self._read_file_version() != self._loaded_version:
            self.load()

    @contextmanager
    def lock_for_update(self) -> Iterator[None]:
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
        version = self._read_file_version()
        _populate_cluster(self._cluster, _read_document(self._path))
        self._loaded_version = version

    def save(self) -> None:
        serialization.trim_history(self._cluster.world)
        text = json.dumps(_serialize_cluster(self._cluster), separators=(",", ":"))
        new = self._path.with_suffix(f".{os.getpid()}.new")
        try:
            with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, PRIVATE_FILE_MODE), "w") as sink:
                sink.write(text)
            new.replace(self._path)
        except OSError as error:
            raise DriverError(
                f"{self._path} cannot be written: {error.strerror}", remedy="free space on the disk of SHARDLIFT_HOME"
            ) from None
        self._loaded_version = self._read_file_version()

    def _read_file_version(self) -> tuple[int, int]:
        try:
            file = self._path.stat()
        except FileNotFoundError:
            raise _make_not_found_error(self._cluster.cluster_id) from None
        return file.st_mtime_ns, file.st_ino


def _load_cluster(path: Path) -> SimulatedCluster:
    cluster = _build_empty_cluster(_read_document(path))
    storage = _FileStorage(path, cluster)
    clock = cluster.clock
    storage.load()
    clock.advance_to(
        cluster.world.now_s + (time.time() - path.stat().st_mtime) * clock.speed
    )  # Add time since the save.
    cluster.world.storage = storage
    return cluster


def _build_empty_cluster(document: dict[str, Any]) -> SimulatedCluster:
    clock = ClusterClock(float(document["speed"]))
    world = SimWorld([], [], [], clock)
    world.speed = clock.speed
    return SimulatedCluster(document["cluster_id"], document["project_id"], clock, world)


def _populate_cluster(cluster: SimulatedCluster, document: dict[str, Any]) -> None:
    serialization.load_document(cluster.world, document["world"])
    cluster.clock.advance_to(cluster.world.now_s)  # another process may be ahead
    cluster.faults = {fault.id: fault for fault in _FAULTS.validate_python(document["faults"])}


def _get_cluster_path(directory: Path, cluster_id: str) -> Path:
    return directory / f"{validate_path_component(cluster_id, 'cluster_id')}.json"


def _read_document(path: Path) -> dict[str, Any]:
    try:
        document = json.loads(path.read_text("utf-8"))
    except FileNotFoundError:
        raise _make_not_found_error(path.stem) from None
    except (OSError, ValueError) as error:
        raise DriverError(f"{path} cannot be read: {error}", remedy="delete the cluster and create it again") from None
    if not isinstance(document, dict) or not {"cluster_id", "speed", "world", "faults"} <= {*document}:
        raise DriverError(f"{path} contains no simulated cluster", remedy="delete the cluster and create it again")
    return document


def _serialize_cluster(cluster: SimulatedCluster) -> dict[str, Any]:
    return {
        "cluster_id": cluster.cluster_id,
        "project_id": cluster.project_id,
        "speed": cluster.clock.speed,
        "faults": _FAULTS.dump_python(tuple(cluster.faults.values()), mode="json"),
        "world": serialization.to_document(cluster.world),
    }


def _make_not_found_error(cluster_id: str) -> DriverError:
    return DriverError(
        f"this state directory has no simulated cluster {cluster_id}",
        remedy="delete the cluster and create it again: the file of its simulation is gone",
    )


def plan_data_layout(data_nodes: int, simulation: Simulation) -> tuple[list[IndexSpec], int]:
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
    _require_in_range("data", simulation.data_bytes, 0, DATA_MAX_BYTES)
    _require_in_range("indices", simulation.indices, 1, _INDICES_MAX)
    if not 0 < simulation.speed <= SPEED_MAX:
        raise UsageError(
            f"the speed must be more than 0 and at most {SPEED_MAX:.0f}",
            field="speed",
            value=simulation.speed,
            remedy="at 60, an hour passes in a minute",
        )
    replicas = min(1, max(data_nodes - 1, 0)) if simulation.replicas is None else simulation.replicas
    _require_in_range("replicas", replicas, 0, max(data_nodes - 1, 0))
    if not simulation.data_bytes:
        return [], _DISK_BYTES
    shards = min(max(data_nodes, 1), _SHARDS_MAX)
    _require_in_range("indices", simulation.indices * shards * (replicas + 1), 1, _COPIES_MAX, of="shard copies")
    copy_bytes = max(simulation.data_bytes // (simulation.indices * shards), 1)
    specs = [IndexSpec(f"index-{at}", shards, replicas, copy_bytes) for at in range(1, simulation.indices + 1)]
    held_bytes = simulation.data_bytes * (replicas + 1) // max(data_nodes, 1)
    return specs, max(_DISK_BYTES, 4 * held_bytes)


def _require_in_range(name: str, value: int, minimum: int, maximum: int, *, of: str = "") -> None:
    if not minimum <= value <= maximum:
        raise UsageError(
            f"a simulated cluster must have {minimum} to {maximum} {of or name}",
            field=name,
            value=value,
            remedy="choose a number in that range",
        )


def _stop_all_nodes(world: SimWorld) -> None:
    """Stop all nodes as a power failure would. Their data stays on disk."""
    for node in world.nodes.values():
        world.persist_node_copies(node)
        node.pid = None
        node.up = False
        node.serving = False
        node.booted = False
    world.elected = None
    for copy in world.copies:
        world.routing.put(copy, CopyState.UNASSIGNED, reason="CLUSTER_RECOVERED")
        # Delay replica allocation until the node with the data returns, as when a node leaves.
        copy.delayed_until_s = world.now_s + _REPLICAS_WAIT_S
    world.schedule_event(_REPLICAS_WAIT_S, "reroute")
