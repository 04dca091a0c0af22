"""Tests for backup detection, using fake repositories that imitate real responses.

`long/engines/test_backups.py` runs the same cases on real nodes.
"""

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

import pytest

from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.model import Observation
from shardlift.planning.snapshots import summarize_snapshot_coverage
from tests.support.clusters.engine_servers import HANG, FakeNode, FakeResponse, ReceivedRequest, serve_nodes
from tests.support.clusters.recorded_responses import replay_responses

_DAY_MS = 86_400_000
_LATER_MS = 2_000_000_000_000  # later than the creation of the recorded indices
_DISABLED = FakeResponse(
    500, {"error": {"type": "repository_exception", "reason": "[b] The repository has been disabled"}}
)


def make_snapshot(name: str, day: int = 0, **more: object) -> dict[str, Any]:
    times = dict.fromkeys(("start_time_in_millis", "end_time_in_millis"), _LATER_MS + day * _DAY_MS)
    return {"snapshot": name, "uuid": str(uuid.uuid4()), "state": "SUCCESS", "indices": ["books"], **times, **more}


@dataclass
class FakeRepository:
    """A fake snapshot repository.

    `reply`: a fixed response to every request.
    `gone`: the snapshot files are lost, but the master still has the snapshot list.
    `read`: the names of the snapshots whose details were read.
    """

    snapshots: list[dict[str, Any]]
    settings: dict[str, str] = field(default_factory=dict)
    reply: FakeResponse | None = None
    gone: bool = False
    read: list[str] = field(default_factory=list)

    def respond(self, names: str, request: ReceivedRequest) -> FakeResponse:
        if self.reply is not None:
            return self.reply
        if request.params.get("verbose") == "false":
            brief = [
                {key: snapshot[key] for key in ("snapshot", "uuid", "state", "indices")} for snapshot in self.snapshots
            ]
            return FakeResponse(200, {"snapshots": sorted(brief, key=lambda snapshot: snapshot["snapshot"])})
        if self.gone and request.params["ignore_unavailable"] == "false":
            return FakeResponse(
                404, {"error": {"type": "snapshot_missing_exception", "reason": f"[{names}] is missing"}}
            )
        matches = [
            snapshot
            for snapshot in self.snapshots
            if names == "_all" or snapshot["snapshot"] in unquote(names).split(",")
        ]
        self.read += [snapshot["snapshot"] for snapshot in matches]
        return FakeResponse(200, {} if self.gone else {"snapshots": matches})


@asynccontextmanager
async def open_fake_engine(**repositories: FakeRepository) -> AsyncIterator[tuple[RestEngine, FakeNode]]:
    others = replay_responses("opensearch-2.19.4")

    def route_request(request: ReceivedRequest) -> FakeResponse:
        match request.path.split("/")[1:]:
            case ["_snapshot", "_all"]:
                return FakeResponse(
                    200, {name: {"type": "fs", "settings": repo.settings} for name, repo in repositories.items()}
                )
            case ["_snapshot", repository, names]:
                return repositories[repository].respond(names, request)
        return others(request)

    node = FakeNode(route_request)
    async with serve_nodes(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=20)) as engine:
        yield engine, node


async def observe_backups(**repositories: FakeRepository) -> Observation:
    async with open_fake_engine(**repositories) as (engine, _):
        return await engine.observe(backups=True)


async def test_newest_snapshot_is_used_and_older_ones_are_cached() -> None:
    nightly = FakeRepository(
        [*(make_snapshot(f"nightly-{day:03}", day) for day in range(90)), make_snapshot("before-upgrade", 90)]
    )
    assert (await observe_backups(a=nightly, b=FakeRepository([make_snapshot("weekly", 7)]))).backups[
        "books"
    ].snapshot == "before-upgrade"
    nightly.read.clear()
    assert (await observe_backups(a=nightly)).backups["books"].snapshot == "before-upgrade"
    assert nightly.read == ["before-upgrade"]


@pytest.mark.parametrize(
    "unusable",
    [
        pytest.param(make_snapshot("s1", start_time_in_millis=1000, end_time_in_millis=2000), id="ended-before-index"),
        pytest.param(make_snapshot("s1", start_time_in_millis=1000), id="started-before-index"),
        pytest.param(make_snapshot("s1", metadata={"shardlift_cluster_uuid": "theirs"}), id="other-cluster"),
        pytest.param(make_snapshot("s1", state="PARTIAL"), id="partial"),
        pytest.param(make_snapshot("s1", state="IN_PROGRESS"), id="running"),
    ],
)
async def test_unusable_snapshot_does_not_count_as_backup(unusable: dict[str, Any], wording) -> None:
    for _ in ("read", "remembered"):
        observation = await observe_backups(
            a=FakeRepository([unusable]), b=FakeRepository([make_snapshot("s2")], {"readonly": "true"})
        )
        assert (observation.snapshotted_indices, observation.unusable_backups) == (
            frozenset(),
            {"books": wording(name="reason")},
        )


async def test_broken_repository_is_queried_once_and_others_are_still_read() -> None:
    async with open_fake_engine(a=FakeRepository([make_snapshot("s1")]), b=FakeRepository([], reply=_DISABLED)) as (
        engine,
        node,
    ):
        observation = await engine.observe(backups=True)
    assert (observation.snapshotted_indices, "has been disabled" in observation.repositories[1].problem) == (
        {"books"},
        True,
    )
    assert [request.path for request in node.requests].count("/_snapshot/b/_all") == 1
    assert summarize_snapshot_coverage(observation).missing is None, "the other indices may be in there"


async def test_hanging_repository_times_out(wording) -> None:
    async with open_fake_engine(slow=FakeRepository([], reply=HANG)) as (engine, _):
        engine.repository_s = 0.05
        observation = await engine.observe(backups=True)
    assert (observation.snapshotted_indices, observation.repositories[0].problem) == (frozenset(), wording)


async def test_snapshot_with_missing_files_does_not_count_as_backup() -> None:
    repository = FakeRepository([make_snapshot("s1"), make_snapshot("s2", 1)])
    assert (await observe_backups(a=repository)).snapshotted_indices == {"books"}
    repository.gone = True
    observation = await observe_backups(a=repository)
    assert (observation.snapshotted_indices, "snapshot_missing_exception" in observation.repositories[0].problem) == (
        frozenset(),
        True,
    )
    async with open_fake_engine(a=repository) as (engine, _):
        assert await engine.fetch_snapshots("a", ["s1", "s2"]) == {}


async def test_snapshot_details_are_batched_to_limit_url_length() -> None:
    repository = FakeRepository([make_snapshot(f"{'é' * 100}{day}", day) for day in range(30)])
    async with open_fake_engine(a=repository) as (engine, node):
        assert all(snapshot.ended_at for snapshot in await engine.list_snapshots("a"))
    assert max(len(request.path) for request in node.requests) < 3500
    assert len(repository.read) == 30
