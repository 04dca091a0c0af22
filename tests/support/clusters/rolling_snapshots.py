"""The snapshot repository of the fake cluster in `rolling_state.py`. Its responses follow `tests/data/answers`."""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from typing import Any

from tests.support.clusters.filtered_json import CachedPart
from tests.support.clusters.rolling_documents import COPY_BYTES, Document
from tests.support.clusters.rolling_state import RollingState, get_now_ms, make_id

NAME = "shardlift"
_POLICY_INTERVAL_MS = 1_800_000
_POLICY_DURATION_MS = 60_000


@dataclass(frozen=True)
class RollingSnapshot:
    name: str
    version: str
    started_at_ms: int
    ended_at_ms: int
    metadata: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_running(self) -> bool:
        return get_now_ms() < self.ended_at_ms


class RollingRepository:
    """Every snapshot has all indices. A new one takes `duration_s`, and advances evenly."""

    def __init__(self, state: RollingState) -> None:
        self._state = state
        self._rendered: dict[Hashable, str] = {}
        self.snapshots: dict[str, RollingSnapshot] = {}
        self.duration_s = 0.0

    def add_policy_snapshots(self, count: int) -> None:
        """Add what SLM or SM leaves behind if it runs every 30 minutes."""
        key = "policy" if self._state.is_elasticsearch else "sm_policy"
        for age in range(count, 0, -1):
            at_ms = get_now_ms() - age * _POLICY_INTERVAL_MS
            at = datetime.fromtimestamp(at_ms / 1000, UTC)
            stamp = f"{at:%Y.%m.%d}" if self._state.is_elasticsearch else f"{at:%Y-%m-%dt%H:%M:%S}"
            name = f"scheduled-{stamp}-{make_id(age).lower()}"
            version = self._get_version()
            self.snapshots[name] = RollingSnapshot(
                name, version, at_ms, at_ms + _POLICY_DURATION_MS, {key: "scheduled"}
            )

    def start_snapshot(self, name: str, body: Mapping[str, Any]) -> None:
        now_ms = get_now_ms()
        end_ms = now_ms + int(self.duration_s * 1000)
        snapshot = RollingSnapshot(name, self._get_version(), now_ms, end_ms, body.get("metadata", {}))
        self.snapshots.setdefault(name, snapshot)

    def build_listing(self, names: str, *, verbose: bool, index_names: bool) -> Document:
        if names == "_current":
            selected = self._list_running()
        elif names == "_all" or "*" in names:
            selected = [entry for name, entry in self.snapshots.items() if names == "_all" or fnmatchcase(name, names)]
        else:
            selected = [self.snapshots[name] for name in names.split(",") if name in self.snapshots]
        selected.sort(key=lambda entry: entry.started_at_ms if verbose else entry.name)
        return {"snapshots": [self._describe(entry, verbose=verbose, index_names=index_names) for entry in selected]}

    def build_status(self) -> Document:
        return {"snapshots": [self._describe_progress(snapshot) for snapshot in self._list_running()]}

    def _get_version(self) -> str:
        assert self._state.master is not None, "only the elected master starts snapshots"
        return self._state.master.version

    def _list_running(self) -> list[RollingSnapshot]:
        return [snapshot for snapshot in self.snapshots.values() if snapshot.is_running]

    def _count_shards(self) -> int:
        return len(self._state.indices) * self._state.shards_per_index

    def _describe(self, snapshot: RollingSnapshot, *, verbose: bool, index_names: bool) -> Document:
        state = "IN_PROGRESS" if snapshot.is_running else "SUCCESS"
        document: Document = {"snapshot": snapshot.name, "uuid": make_id(snapshot.name), "state": state}
        if index_names:
            document["indices"] = CachedPart(self._rendered, "indices", lambda: list(self._state.indices))
        if not verbose:
            return document
        shards = 0 if snapshot.is_running else self._count_shards()
        return document | {
            "version": snapshot.version,
            "metadata": dict(snapshot.metadata),
            "start_time_in_millis": snapshot.started_at_ms,
            "end_time_in_millis": 0 if snapshot.is_running else snapshot.ended_at_ms,
            "shards": {"total": shards, "failed": 0, "successful": shards},
        }

    def _describe_progress(self, snapshot: RollingSnapshot) -> Document:
        shards = self._count_shards()
        done = int(shards * (get_now_ms() - snapshot.started_at_ms) / (self.duration_s * 1000))
        counts = {"initializing": 0, "started": shards - done, "finalizing": 0, "done": done, "failed": 0}
        sizes = {"incremental": shards, "processed": done, "total": shards}
        return {
            "snapshot": snapshot.name,
            "repository": NAME,
            "shards_stats": counts | {"total": shards},
            "stats": {kind: {"size_in_bytes": count * COPY_BYTES} for kind, count in sizes.items()},
        }
