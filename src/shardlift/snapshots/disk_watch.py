"""Keeps a snapshot from filling a disk. See docs/dev/decisions/task-snapshots.md.

Without host access, nothing says where a file system repository is. Even with it, a share of the same size can be
exported from a data disk. So the watch also goes by effect: a disk receives the snapshot if it loses space about as
fast as the engine reports copied bytes.
"""

import math
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, RefusedError
from shardlift.execution.repository_storage import inspect_directories, inspect_repositories
from shardlift.hosts.protocol import Hosts
from shardlift.messages.formatting import format_size
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster, Observation
from shardlift.model.observation import Disk
from shardlift.model.repository_storage import RepositoryStorage
from shardlift.planning.restore.patterns import is_index_match
from shardlift.planning.snapshot_space import (
    MORE_SPACE,
    find_space_problem,
    measure_room_bytes,
    sum_primary_bytes,
    sum_rollback_bytes,
)

_FASTEST_BYTES_PER_S = 2**30  # determines the interval until a disk has shown that it is faster
_INTERVAL_MIN_S, _INTERVAL_MAX_S = 0.25, 10.0
_HOST_INTERVAL_MIN_S = 2.0
_STATS_AGE_S = 1.0  # monitor.fs.refresh_interval
_CANCEL_S = 3.0  # from an outdated sample to the last write
_NOISE_SHARE = 0.005  # of a disk; a smaller loss is no evidence
_SIMILAR_SHARE = 0.02  # of a disk; two views of one storage are not taken at the same time
_PROOF_FACTOR = 4  # after this many times the noise, a disk that has not lost space does not receive the snapshot


class NoSpaceError(RefusedError):
    """A snapshot cannot fit into its repository."""


@dataclass(slots=True)
class _Trend:
    """The samples of one disk. `peak_bytes` is the most room that it had, when `copied_at_peak` bytes were copied."""

    label: str
    noise_bytes: float
    is_known: bool
    is_data_disk: bool
    room_bytes: int
    peak_bytes: int
    copied_at_peak: int
    copied_at_first: int
    sampled_s: float
    bytes_per_s: float = 0.0
    step_s: float = _STATS_AGE_S

    def add_sample(self, room_bytes: int, copied: int, now_s: float) -> None:
        self.step_s = max(now_s - self.sampled_s, _STATS_AGE_S)
        self.bytes_per_s = max(self.bytes_per_s, (self.room_bytes - room_bytes) / self.step_s)
        self.room_bytes, self.sampled_s = room_bytes, now_s
        if room_bytes > self.peak_bytes:
            self.peak_bytes, self.copied_at_peak = room_bytes, copied

    def is_receiving(self, copied: int) -> bool:
        lost = self.peak_bytes - self.room_bytes
        return self.is_known or lost >= max((copied - self.copied_at_peak) / 2, self.noise_bytes)

    def may_be_receiving(self, copied: int) -> bool:
        return self.is_receiving(copied) or copied - self.copied_at_first < _PROOF_FACTOR * self.noise_bytes

    @property
    def is_about_to_fill(self) -> bool:
        return self.room_bytes <= self.bytes_per_s * (2 * self.step_s + _CANCEL_S)


@dataclass
class SnapshotDiskWatch:
    """The disks that one snapshot may fill. Without an `observation`, there are none.

    `saves_rollback_data`: the upgrade will need room for that afterward.
    """

    engine: Engine
    hosts: Hosts
    cluster: Cluster
    repository: str
    storage: RepositoryStorage = field(default_factory=RepositoryStorage)
    observation: Observation | None = None
    saves_rollback_data: bool = False
    _trends: dict[object, _Trend] = field(default_factory=dict)
    _separate: set[object] = field(default_factory=set)
    _copied_bytes: int = 0
    _size_bytes: float = math.inf
    _rollback_bytes: int = 0
    _due_s: float = -math.inf
    _host_due_s: float = -math.inf

    @classmethod
    async def open(
        cls,
        engine: Engine,
        hosts: Hosts,
        cluster: Cluster,
        repository: str,
        *,
        saves_rollback_data: bool = False,
        running: str = "",
    ) -> SnapshotDiskWatch:
        """Find out where the repository is, and take the first sample. Raises EngineError.

        `running`: the snapshot's name, if it has started already.
        """
        found = await inspect_repositories(engine, hosts, cluster.nodes, repository)
        if (storage := found.get(repository)) is None:
            return cls(engine, hosts, cluster, repository)
        observation = await engine.observe()
        watch = cls(engine, hosts, cluster, repository, storage, observation, saves_rollback_data)
        if all(copy.size_bytes is not None for copy in observation.shards if copy.primary and copy.is_serving):
            watch._size_bytes = sum_primary_bytes(observation, [index.name for index in observation.indices])
        watch._rollback_bytes = sum_rollback_bytes(observation, storage.places) if saves_rollback_data else 0
        watch._copied_bytes = (running and await fetch_copied_bytes(engine, running)) or 0
        watch._sample_data_disks({node.name: node.disks for node in observation.nodes})
        for node, place in list(storage.places.items())[:1]:
            watch._sample_place(node, place.disk)
        return watch

    def require_room(self, patterns: str) -> None:
        """Raise NoSpaceError if a snapshot of these comma-separated indices, or of all, cannot fit."""
        if self.observation is None:
            return
        indices = _select_indices([index.name for index in self.observation.indices], patterns or "*")
        problem = find_space_problem(
            self.observation,
            self.repository,
            self.storage,
            indices=indices,
            saves_rollback_data=self.saves_rollback_data,
        )
        if problem:
            raise NoSpaceError(f"the snapshot does not fit: {problem}", remedy=MORE_SPACE)

    @property
    def is_needed(self) -> bool:
        """Whether any disk lacks the room for a full copy."""
        return bool(self._list_tight_disks())

    @property
    def is_data_disk_at_risk(self) -> bool:
        """Whether the snapshot must not continue without this watch."""
        return any(
            trend.is_data_disk and trend.may_be_receiving(self._copied_bytes) for trend in self._list_tight_disks()
        )

    @property
    def pause_s(self) -> float:
        """The time until the next sample is due."""
        return max(self._due_s - self.engine.clock.elapsed_s(), 0) if self.is_needed else math.inf

    async def find_danger(self, copied_bytes: int) -> str:
        """Take a sample if one is due. Return why the snapshot must be canceled now, or an empty string.

        A cluster or host that does not respond gives no sample, and no reason.
        """
        self._copied_bytes = max(self._copied_bytes, copied_bytes)
        if self.pause_s:
            return ""
        with suppress(EngineError):
            self._sample_data_disks(await self.engine.fetch_data_disks())
        await self._sample_repository()
        tight = self._list_tight_disks()
        left_s = (trend.room_bytes / max(trend.bytes_per_s, _FASTEST_BYTES_PER_S) for trend in tight)
        interval_s = min(max(min(left_s, default=math.inf) / 4, _INTERVAL_MIN_S), _INTERVAL_MAX_S)
        self._due_s = self.engine.clock.elapsed_s() + (interval_s if self.is_data_disk_at_risk else 4 * interval_s)
        for trend in tight:
            if trend.is_about_to_fill and trend.is_receiving(self._copied_bytes):
                return self._describe_danger(trend)
        return ""

    def _list_tight_disks(self) -> list[_Trend]:
        """The engine's count of copied bytes lags, so what is left to copy is never underestimated."""
        left_bytes = max(self._size_bytes - self._copied_bytes, 0)
        return [trend for trend in self._trends.values() if trend.room_bytes < left_bytes + trend.noise_bytes]

    def _sample_data_disks(self, disks: Mapping[str, Collection[Disk]]) -> None:
        assert self.observation is not None, "only a file system repository has disks to watch"
        for name, own in disks.items():
            if (node := self.observation.find_node(name)) is not None and not node.is_data_node:
                settings = None  # watermarks do not apply, but a master needs room for the cluster state
            else:
                settings = self.observation.settings
            place = self.storage.places.get(name)
            for position, disk in enumerate(own):
                is_known = place is not None and place.is_on_data_disk and place.disk.total_bytes == disk.total_bytes
                key = name, position
                if key not in self._trends and not is_known and self._is_separate(disk):
                    self._separate.add(key)
                if key in self._separate:
                    continue
                room = measure_room_bytes(disk, settings) - (self._rollback_bytes if is_known else 0)
                label = f"the data disk of {quote_name(name)}"
                self._add_sample(key, label, disk, room, is_known=is_known, is_data_disk=True)

    def _is_separate(self, disk: Disk) -> bool:
        """An exported directory has the size of its disk, and the volumes of one pool have the same free space."""
        margin = _SIMILAR_SHARE * disk.total_bytes
        return bool(self.storage.places) and all(
            abs(place.disk.total_bytes - disk.total_bytes) > margin
            and abs(place.disk.available_bytes - disk.available_bytes) > margin
            for place in self.storage.places.values()
        )

    async def _sample_repository(self) -> None:
        """Ask one host, because the engine reports only data disks."""
        trend, now_s = self._trends.get(self.repository), self.engine.clock.elapsed_s()
        if trend is None or trend not in self._list_tight_disks() or now_s < self._host_due_s:
            return
        node, place = next(iter(self.storage.places.items()))
        for found in (await inspect_directories(self.hosts, self.cluster.get_node(node), [place.path])).values():
            self._sample_place(node, found.disk)
        self._host_due_s = self.engine.clock.elapsed_s() + _HOST_INTERVAL_MIN_S

    def _sample_place(self, node: str, disk: Disk) -> None:
        if not self.storage.places[node].is_on_data_disk:
            label = f"the file system of repository {quote_name(self.repository)}"
            room = measure_room_bytes(disk, None)
            self._add_sample(self.repository, label, disk, room, is_known=True, is_data_disk=False)

    def _add_sample(
        self, key: object, label: str, disk: Disk, room: int, *, is_known: bool, is_data_disk: bool
    ) -> None:
        copied, now_s = self._copied_bytes, self.engine.clock.elapsed_s()
        if key in self._trends:
            self._trends[key].add_sample(room, copied, now_s)
        else:
            noise = _NOISE_SHARE * disk.total_bytes
            self._trends[key] = _Trend(label, noise, is_known, is_data_disk, room, room, copied, copied, now_s)

    def _describe_danger(self, trend: _Trend) -> str:
        limit = "its high watermark" if trend.is_data_disk else "its capacity"
        limit += (
            ", counting the rollback data" if trend.is_known and trend.is_data_disk and self._rollback_bytes else ""
        )
        lost = format_size(trend.peak_bytes - trend.room_bytes)
        return (
            f"Shardlift canceled it, because {trend.label} had just lost {lost}, and had only "
            f"{format_size(max(trend.room_bytes, 0))} left below {limit}"
        )


async def fetch_copied_bytes(engine: Engine, name: str) -> int | None:
    """Return None if the snapshot is not running."""
    return next((entry.done_bytes for entry in await engine.list_running_snapshots() if entry.name == name), None)


def _select_indices(names: Collection[str], patterns: str) -> set[str]:
    """Return at least the indices that the patterns name. The indices of a data stream or an alias may be missing."""
    selected: set[str] = set()
    for pattern in patterns.split(","):
        if pattern.startswith("-"):
            selected = {name for name in selected if not is_index_match(f"*{pattern[1:]}*", name)}
        elif "*" in pattern:
            selected.update(name for name in names if is_index_match(pattern, name))
        else:
            selected.add(pattern)
    return selected
