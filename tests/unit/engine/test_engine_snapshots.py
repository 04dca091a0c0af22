"""Tests for backup detection, using fake repositories that imitate real responses.

`long/engines/test_backups.py` runs the same cases on real nodes.
"""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

import pytest

from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.model import Observation, SnapshotState
from shardlift.planning.snapshots import last_snapshots
from tests.support.clusters.engine_servers import HANG, Asked, FakeNode, Reply, listening
from tests.support.clusters.recorded_responses import recorded

_DAY_MS = 86_400_000
_LATER_MS = 2_000_000_000_000  # later than the creation of the recorded indices
_DISABLED = Reply(500, {"error": {"type": "repository_exception", "reason": "[b] The repository has been disabled"}})


def taken(name: str, day: int = 0, **more: object) -> dict[str, Any]:
    times = dict.fromkeys(("start_time_in_millis", "end_time_in_millis"), _LATER_MS + day * _DAY_MS)
    return {"snapshot": name, "uuid": str(uuid.uuid4()), "state": "SUCCESS", "indices": ["books"], **times, **more}


@dataclass
class Repository:
    """A fake snapshot repository.

    `reply`: a fixed response to every request.
    `gone`: the snapshot files are lost, but the master still has the snapshot list.
    `read`: the names of the snapshots whose details were read.
    """

    snapshots: list[dict[str, Any]]
    settings: dict[str, str] = field(default_factory=dict)
    reply: Reply | None = None
    gone: bool = False
    read: list[str] = field(default_factory=list)

    def answer(self, names: str, asked: Asked) -> Reply:
        if self.reply is not None:
            return self.reply
        if asked.params.get("verbose") == "false":
            brief = [{key: one[key] for key in ("snapshot", "uuid", "state", "indices")} for one in self.snapshots]
            return Reply(200, {"snapshots": sorted(brief, key=lambda one: one["snapshot"])})
        if self.gone and asked.params["ignore_unavailable"] == "false":
            return Reply(404, {"error": {"type": "snapshot_missing_exception", "reason": f"[{names}] is missing"}})
        found = [one for one in self.snapshots if names == "_all" or one["snapshot"] in unquote(names).split(",")]
        self.read += [one["snapshot"] for one in found]
        return Reply(200, {} if self.gone else {"snapshots": found})


@asynccontextmanager
async def engine_with(**repositories: Repository) -> AsyncIterator[tuple[RestEngine, FakeNode]]:
    others = recorded("opensearch-2.19.4")

    def answer(asked: Asked) -> Reply:
        match asked.path.split("/")[1:]:
            case ["_snapshot", "_all"]:
                return Reply(
                    200, {name: {"type": "fs", "settings": one.settings} for name, one in repositories.items()}
                )
            case ["_snapshot", repository, names]:
                return repositories[repository].answer(names, asked)
        return others(asked)

    node = FakeNode(answer)
    async with listening(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=20)) as engine:
        yield engine, node


async def observed(**repositories: Repository) -> Observation:
    async with engine_with(**repositories) as (engine, _):
        return await engine.observe(backups=True)


async def test_the_newest_by_time_counts_and_only_its_file_is_read_again() -> None:
    nightly = Repository([*(taken(f"nightly-{day:03}", day) for day in range(90)), taken("before-upgrade", 90)])
    assert (await observed(a=nightly, b=Repository([taken("weekly", 7)]))).backups["books"].snapshot == "before-upgrade"
    nightly.read.clear()
    assert (await observed(a=nightly)).backups["books"].snapshot == "before-upgrade"
    assert nightly.read == ["before-upgrade"]


@pytest.mark.parametrize(
    ("snapshot", "why"),
    [
        (taken("s1", start_time_in_millis=1000, end_time_in_millis=2000), "s1 was taken before books was created"),
        (taken("s1", start_time_in_millis=1000), "s1 was taken before books was created"),
        (taken("s1", metadata={"shardlift_cluster_uuid": "theirs"}), "s1 belongs to a different cluster"),
        (taken("s1", state="PARTIAL"), "s1 is PARTIAL"),
        (taken("s1", state="IN_PROGRESS"), "s1 is still running"),
    ],
)
async def test_what_is_no_backup(snapshot: dict[str, Any], why: str) -> None:
    for _ in ("read", "remembered"):
        seen = await observed(a=Repository([snapshot]), b=Repository([taken("s2")], {"readonly": "true"}))
        assert (seen.snapshotted, seen.uncounted) == (frozenset(), {"books": why})


async def test_a_broken_repository_is_asked_once_and_hides_no_other() -> None:
    async with engine_with(a=Repository([taken("s1")]), b=Repository([], reply=_DISABLED)) as (engine, node):
        seen = await engine.observe(backups=True)
    assert (seen.snapshotted, "has been disabled" in seen.repositories[1].problem) == ({"books"}, True)
    assert [one.path for one in node.asked].count("/_snapshot/b/_all") == 1
    assert last_snapshots(seen).missing is None, "the other indices may be in there"


async def test_a_repository_that_hangs_is_given_up() -> None:
    async with engine_with(slow=Repository([], reply=HANG)) as (engine, _):
        engine.repository_s = 0.05
        seen = await engine.observe(backups=True)
    assert (seen.snapshotted, "read nothing" in seen.repositories[0].problem) == (frozenset(), True)


async def test_a_snapshot_that_has_lost_its_files_is_no_backup_any_more() -> None:
    repository = Repository([taken("s1"), taken("s2", 1)])
    assert (await observed(a=repository)).snapshotted == {"books"}
    repository.gone = True
    seen = await observed(a=repository)
    assert (seen.snapshotted, "snapshot_missing_exception" in seen.repositories[0].problem) == (frozenset(), True)
    async with engine_with(a=repository) as (engine, _):
        assert {one.state for one in await engine.snapshots("a")} == {SnapshotState.FAILED}


async def test_details_come_in_pages_that_fit_into_a_request() -> None:
    repository = Repository([taken(f"{'é' * 100}{day}", day) for day in range(30)])
    async with engine_with(a=repository) as (engine, node):
        assert all(one.ended_at for one in await engine.snapshots("a"))
    assert max(len(one.path) for one in node.asked) < 3500
    assert len(repository.read) == 30
