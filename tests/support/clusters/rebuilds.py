"""Index rebuilds without a job, mostly on a simulated cluster."""

from collections.abc import Callable
from typing import Any, cast

import pytest

from shardlift.engine.protocol import Engine, IndicesApi
from shardlift.execution.changes import ChangeSender
from shardlift.model import IndexBody, Rebuild, Version
from shardlift.model.reindexing import BLOCK_RECORD
from shardlift.planning.reindex.marker import RebuildOwner
from shardlift.reindex.copier import ProgressCallback
from shardlift.reindex.rebuilder import IndexRebuilder
from shardlift.store.pending_changes import PendingChanges
from tests.support.clusters.worlds import Crash, SimulationLab
from tests.support.remedies.remedy_parser import parse_remedy_options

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


class _UnstoredChanges:
    """Stands in for the database, which only a later process would read."""

    async def add(self, _change: object) -> str:
        return ""

    async def remove(self, _change_id: str) -> None:
        pass

    async def find(self, _subject: str) -> dict[str, Any]:
        return {}


def create_real_rebuilder(engine: Engine, report: ProgressCallback = lambda _copied, _total: None) -> IndexRebuilder:
    return IndexRebuilder(ChangeSender(engine, cast("PendingChanges", _UnstoredChanges())), OWNER, report)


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


def convert_to_earlier_release(lab: SimulationLab, *missing: str, new: str = NEW) -> None:
    """Make an unfinished rebuild look like one of an earlier release, whose marker also lacks these fields."""
    marker = lab.world.indices[new].mappings["_meta"]["shardlift"]
    for field in ("digest", "policy", *missing):
        marker.pop(field, None)
    lab.world.indices[OLD].settings.pop(BLOCK_RECORD, None)


def crash_at_each_point(lab: SimulationLab) -> set[tuple[str, ...]]:
    """Crash once before and once after each distinct change. Return the points that have been reached."""
    reached: set[tuple[str, ...]] = set()

    def crash_once(*point: str) -> None:
        if point not in reached:
            reached.add(point)
            raise Crash

    lab.fault = crash_once
    return reached


async def follow_advice(lab: SimulationLab, advice: str) -> None:
    """Apply the first alternative of the advice that changes anything to the simulated cluster."""
    option = next(option for option in parse_remedy_options(advice) if option.has_write_requests)
    for request in option.requests:
        await _apply_request(lab.service.backend.open_engine(lab.cluster).indices, *request)


async def _apply_request(indices: IndicesApi, method: str, path: str, body: Any) -> None:
    match method, path.split("/")[1:]:
        case "DELETE", [name]:
            await indices.delete(name)
        case "PUT", [name, "_settings"]:
            await indices.put_settings(name, body)
        case "POST", ["_data_stream", "_modify"]:
            removed, added = body["actions"][0]["remove_backing_index"], body["actions"][1]["add_backing_index"]
            await indices.replace_backing_index(removed["data_stream"], removed["index"], added["index"])
        case _:
            pytest.fail(f"the simulator cannot apply {method} {path}")
