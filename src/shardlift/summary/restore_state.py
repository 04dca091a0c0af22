"""What a cluster's summary knows about its restores, from the engine and from Shardlift's records."""

from collections.abc import Sequence
from dataclasses import dataclass

from shardlift.model import Cluster
from shardlift.model.restore import IndexRestore
from shardlift.model.restore_record import RestoreRecord
from shardlift.polling.monitor import ClusterReading
from shardlift.service.service import Service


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
    del service
    return [RestoreState(reading.restores) for _, reading in clusters]
