"""Index rebuilds on a simulated cluster, without a job."""

from __future__ import annotations

from collections.abc import Callable

from shardlift.engine.protocol import Engine
from shardlift.execution.changes import ChangeSender
from shardlift.planning.reindex.marker import RebuildOwner
from shardlift.reindex.rebuilder import IndexRebuilder
from shardlift.store.pending_changes import PendingChanges
from tests.support.clusters.worlds import SimulationLab

OWNER = RebuildOwner("a record", "a state directory")


def create_rebuilder(
    lab: SimulationLab, engine: Engine | None = None, check_lease: Callable[[], None] = lambda: None
) -> IndexRebuilder:
    engine = engine or lab.service.backend.open_engine(lab.cluster)
    changes = ChangeSender(engine, PendingChanges(lab.service.store.database, lab.cluster.id), check_lease)
    return IndexRebuilder(changes, OWNER, lambda _copied, _total: None)
