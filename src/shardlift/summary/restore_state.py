"""What a cluster's summary knows about its restores, from the engine and from Shardlift's records."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from shardlift.model import Cluster, ObservedIndex
from shardlift.model.restore import IndexRestore
from shardlift.model.restore_record import RestoreRecord
from shardlift.polling.monitor import ClusterReading
from shardlift.service.service import Service
from shardlift.store.restore_records import RestoreRecords, StoredRestore

_NOTES_PERIOD = timedelta(days=7)
_FRESH_S = 2.0
_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class UnfinishedRestore:
    """A restore that no process is completing. If the cluster has not confirmed it, `closed` may be outdated."""

    record: RestoreRecord
    closed: tuple[str, ...]
    is_confirmed: bool


@dataclass(frozen=True, slots=True)
class RestoreState:
    """The restores into one cluster.

    `progress`: the indices of the snapshots that the engine is restoring, or has failed to restore.
    `starting`: the restores on which a process is working, before or shortly after the engine has accepted them.
    `completed`: the interrupted restores that a process has completed, and whose results no command has printed.
    """

    progress: tuple[IndexRestore, ...] = ()
    starting: tuple[RestoreRecord, ...] = ()
    unfinished: tuple[UnfinishedRestore, ...] = ()
    completed: tuple[RestoreRecord, ...] = ()

    @property
    def is_running(self) -> bool:
        return bool(self.starting) or any(index.is_running for index in self.progress)

    @property
    def needs_operator(self) -> bool:
        return bool(self.unfinished) or any(record.report.missing for record in self.completed)


async def load_restore_states(
    service: Service, clusters: Sequence[tuple[Cluster, ClusterReading]]
) -> list[RestoreState]:
    """Return the restores of each cluster, given its latest reading."""
    stored = await RestoreRecords(service.store.database).list_with_leases()
    return await asyncio.gather(*(_build_state(service, cluster, reading, stored) for cluster, reading in clusters))


async def _build_state(
    service: Service, cluster: Cluster, reading: ClusterReading, stored: list[StoredRestore]
) -> RestoreState:
    now = service.clock.now()
    starting, unfinished, completed = [], [], []
    for entry in (entry for entry in stored if entry.cluster_id == cluster.id):
        record = entry.record
        is_leased = entry.leased_until_s > now.timestamp()
        if record.completed_at is not None:
            completed += [record] if record.report.missing or now - record.completed_at < _NOTES_PERIOD else []
        elif is_leased and not record.error and await service.runner_detector.has_runner(cluster):
            starting.append(record)
        else:
            unfinished.append(await _observe_unfinished_restore(service, cluster, reading, record))
    return RestoreState(reading.restores, tuple(starting), tuple(unfinished), tuple(completed))


async def _observe_unfinished_restore(
    service: Service, cluster: Cluster, reading: ClusterReading, record: RestoreRecord
) -> UnfinishedRestore:
    async def fetch_indices(_last: object) -> tuple[ObservedIndex, ...]:
        async with service.backend.open_engine(cluster) as engine:
            return await engine.restores.fetch_indices()

    existing = None
    if record.closed and reading.health is not None and reading.health.is_state_recovered:
        key = "restored indices", cluster.id, record.id
        existing = await service.monitor.fetch_cached(key, fetch_indices, _FRESH_S, _TIMEOUT_S)
    if existing is None:
        return UnfinishedRestore(record, tuple(sorted(record.closed)), is_confirmed=False)
    return UnfinishedRestore(record, tuple(record.list_left_closed(existing)), is_confirmed=True)
