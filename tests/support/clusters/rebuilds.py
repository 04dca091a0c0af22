"""Index rebuilds on a simulated cluster, without a job."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from shardlift.engine.protocol import Engine
from shardlift.execution.changes import ChangeSender
from shardlift.model import IndexBody, Rebuild, Version
from shardlift.planning.reindex.marker import RebuildOwner
from shardlift.reindex.rebuilder import IndexRebuilder
from shardlift.store.pending_changes import PendingChanges
from tests.support.clusters.worlds import Crash, SimulationLab

OWNER = RebuildOwner("a record", "a state directory")
OLD, NEW = "index-0", "rebuilt-2-index-0"
REBUILD = Rebuild(OLD, NEW)
STREAM = ".ds-logs-000001"
BACKING_REBUILD = Rebuild(STREAM, ".rebuilt-2-ds-logs-000001", data_stream="logs")


def create_rebuilder(
    lab: SimulationLab, engine: Engine | None = None, check_lease: Callable[[], None] = lambda: None
) -> IndexRebuilder:
    engine = engine or lab.service.backend.open_engine(lab.cluster)
    changes = ChangeSender(engine, PendingChanges(lab.service.store.database, lab.cluster.id), check_lease)
    return IndexRebuilder(changes, OWNER, lambda _copied, _total: None)


def fail_before(lab: SimulationLab, call: str, error: BaseException) -> None:
    def fail(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", call):
            raise error

    lab.fault = fail


async def crash_before(lab: SimulationLab, call: str, rebuild: Rebuild = REBUILD) -> None:
    fail_before(lab, call, Crash())
    with pytest.raises(Crash):
        await create_rebuilder(lab).rebuild_index(rebuild)
    lab.fault = lambda *_: None


async def create_data_stream(lab: SimulationLab) -> None:
    """Create the data stream `logs` with one old index."""
    engine = lab.service.backend.open_engine(lab.cluster)
    await engine.indices.create(IndexBody(STREAM))
    index = lab.world.indices[STREAM]
    index.data_stream, index.used, index.created_on = "logs", True, Version(7, 17, 28)
    lab.world.write()


def assert_unchanged(lab: SimulationLab) -> None:
    old = lab.world.indices[OLD]
    assert (NEW in lab.world.indices, old.aliases, old.is_writable) == (False, {}, True)
