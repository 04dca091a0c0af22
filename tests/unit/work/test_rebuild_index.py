"""Tests for rebuilding indices on a simulated cluster, without data loss after a crash at any point."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError
from shardlift.model import EngineKind, IndexBody, ReindexPlan, Version
from shardlift.planning.paths.reindexing import plan_rebuilds, too_old
from shardlift.simulator.build import sim_image
from shardlift.simulator.reindexing import count
from shardlift.work.rebuild_index import Reindexing
from tests.support.clusters.worlds import Crash, Lab

VIRTUAL_TIME = True

ES_8, ES_9 = sim_image("8.19.21", EngineKind.ELASTICSEARCH), sim_image("9.2.4", EngineKind.ELASTICSEARCH)
pytestmark = pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)
STREAM = ".ds-logs-000001"


def age(lab: Lab) -> None:
    """Make all indices too old for Elasticsearch 9, and give `index-0` a write alias and a mapping."""
    for index in lab.world.indices.values():
        index.created_on = Version(7, 17, 28)
    lab.world.indices["index-0"].aliases = {"books": {"is_write_index": True}}
    lab.world.indices["index-0"].mappings = {"properties": {"title": {"type": "keyword"}}}
    lab.world.write()


async def plan(lab: Lab) -> ReindexPlan:
    engine = lab.service.backend.engine(lab.cluster)
    seen = await engine.observe()
    bodies = [await engine.indices.read(index.name) for index in too_old(seen, ES_9)]
    return plan_rebuilds(seen, ES_9, {body.name: body for body in bodies if body is not None})


async def rebuild(lab: Lab, check: Callable[[], None] = lambda: None) -> None:
    engine = lab.service.backend.engine(lab.cluster)
    work = Reindexing(engine, lab.clock, check, lambda _copied, _total: None)
    for one in (await plan(lab)).rebuilds:
        await work.rebuild(one)


async def begun_stream(lab: Lab) -> None:
    """Create the data stream `logs` with one old index."""
    engine = lab.service.backend.engine(lab.cluster)
    await engine.indices.create(IndexBody(STREAM))
    index = lab.world.indices[STREAM]
    index.data_stream, index.used, index.created_on = "logs", True, Version(7, 17, 28)
    lab.world.write()


def client_writes(lab: Lab, documents: dict[str, int]) -> None:
    """Write to every index under its original name, and add the accepted writes to the counts in `documents`."""
    for name in documents:
        index = lab.world.indices.get(name) or lab.world.indices[f"rebuilt-8-{name}"]
        documents[name] += index.primaries if index.writable else 0
    lab.world.write()


async def test_new_indices_have_the_documents_the_names_and_the_shape_of_the_old_ones(lab: Lab) -> None:
    age(lab)
    lab.world.indices["index-0"].settings["index.refresh_interval"] = "30s"
    before = {name: count(lab.world, name) for name in ("index-0", "index-1")}
    assert before["index-0"] > 0
    await rebuild(lab)
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}
    assert {name: count(lab.world, f"rebuilt-8-{name}") for name in before} == before
    new = lab.world.indices["rebuilt-8-index-0"]
    assert new.aliases == {"books": {"is_write_index": True}, "index-0": {}}
    assert new.mappings["properties"] == {"title": {"type": "keyword"}}
    assert new.settings.pop("index.creation_date")
    assert new.settings == {"index.refresh_interval": "30s"}, "no write block is left"
    assert (new.primaries, new.replicas, new.created_on) == (2, 1, ES_8.version)
    assert (await plan(lab)).rebuilds == ()
    assert lab.world.lost() == {}


async def test_a_crash_after_any_effect_loses_nothing(lab: Lab) -> None:
    age(lab)
    documents = {name: count(lab.world, name) for name in ("index-0", "index-1")}
    met: set[object] = set()

    def crash_once(*point: str) -> None:
        if point not in met:
            met.add(point)
            raise Crash

    lab.fault = crash_once
    while (await plan(lab)).rebuilds:
        try:
            await rebuild(lab)
        except Crash:
            client_writes(lab, documents)
        assert len(met) < 100, "the work must come to an end"
    assert {what for _, what, _ in met} >= {"create_index", "block_writes", "begin_reindex", "replace_index"}
    assert {name: count(lab.world, f"rebuilt-8-{name}") for name in documents} == documents
    assert all(index.writable for index in lab.world.indices.values())
    assert lab.world.lost() == {}


async def test_a_data_stream_stays_writable_and_keeps_all_documents_in_spite_of_crashes(lab: Lab) -> None:
    await begun_stream(lab)
    met: set[object] = set()

    def crash_once(*point: str) -> None:
        if point not in met:
            met.add(point)
            raise Crash

    lab.fault = crash_once
    while (await plan(lab)).rebuilds:
        try:
            await rebuild(lab)
        except Crash:
            assert lab.world.indices[await newest(lab)].writable
        assert len(met) < 100, "the work must come to an end"
    assert {what for _, what, _ in met} >= {"rollover", "replace_in_stream", "delete_index"}
    members = {name for name, index in lab.world.indices.items() if index.data_stream == "logs"}
    assert f".rebuilt-8-{STREAM[1:]}" in members
    assert STREAM not in lab.world.indices
    assert count(lab.world, f".rebuilt-8-{STREAM[1:]}") == 1


async def newest(lab: Lab) -> str:
    return await lab.service.backend.engine(lab.cluster).indices.write_index("logs")


@pytest.mark.parametrize("call", ["create_index", "block_writes", "begin_reindex", "replace_index"])
async def test_a_failure_leaves_the_old_index_as_it_was(lab: Lab, call: str) -> None:
    age(lab)
    before = {name: count(lab.world, name) for name in ("index-0", "index-1")}

    def refuse(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", call):
            raise EngineError("the engine refuses it", status=400)

    lab.fault = refuse
    with pytest.raises(EngineError, match="refuses it"):
        await rebuild(lab)
    assert {name: count(lab.world, name) for name in lab.world.indices} == before
    assert all(index.writable for index in lab.world.indices.values())


async def test_a_lost_answer_to_the_exchange_is_no_failure(lab: Lab) -> None:
    age(lab)

    def lose(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "replace_index"):
            raise EngineError("no node answers")

    lab.fault = lose
    await rebuild(lab)
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}


async def test_the_exchange_waits_for_the_end_of_a_snapshot(lab: Lab) -> None:
    age(lab)
    lab.world.start_snapshot()
    working = asyncio.create_task(rebuild(lab))
    await lab.clock.sleep(600)
    assert {*lab.world.indices} == {"index-0", "index-1", "rebuilt-8-index-0"}
    lab.world.end_snapshot()
    await working
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}


async def test_an_abort_lifts_the_write_block(lab: Lab) -> None:
    age(lab)
    working = asyncio.create_task(rebuild(lab))
    while lab.world.indices["index-0"].writable:
        await lab.clock.sleep(0.1)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert {*lab.world.indices} == {"index-0", "index-1"}
    assert all(index.writable for index in lab.world.indices.values())


async def test_a_process_without_the_lease_changes_nothing(lab: Lab) -> None:
    age(lab)
    met: list[str] = []
    lab.fault = lambda _when, what, _where: met.append(what)

    def check() -> None:
        if "begin_reindex" in met:
            raise FencedError("another process has the lease")

    with pytest.raises(FencedError):
        await rebuild(lab, check)
    assert met[-1] == "begin_reindex"


async def test_a_write_block_of_a_person_stays(lab: Lab) -> None:
    age(lab)
    lab.world.indices["index-0"].settings["index.blocks.write"] = "true"
    assert [one.blocks_writes for one in (await plan(lab)).rebuilds] == [False, True]
    await rebuild(lab)
    assert not lab.world.indices["rebuilt-8-index-0"].writable
    assert lab.world.indices["rebuilt-8-index-1"].writable


async def test_another_index_of_the_new_name_stays(lab: Lab) -> None:
    age(lab)
    await lab.service.backend.engine(lab.cluster).indices.create(IndexBody("rebuilt-8-index-0"))
    with pytest.raises(RefusedError, match="which is already in use"):
        await rebuild(lab)
    assert {"index-0", "rebuilt-8-index-0"} <= {*lab.world.indices}


async def test_documents_that_the_engine_cannot_copy_are_an_error(lab: Lab) -> None:
    age(lab)

    def lose_node(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "begin_reindex"):
            lab.world.reindexing.clear()

    lab.fault = lose_node
    with pytest.raises(ShardliftError, match=r"has 0 documents instead of \d+: the engine has lost the task"):
        await rebuild(lab)
    assert all(index.writable for index in lab.world.indices.values())


async def test_the_write_index_of_a_policy_rolls_over_first(lab: Lab) -> None:
    """Rolling over gives the next index a name that matches the templates, and keeps documents from aging early."""
    age(lab)
    index = lab.world.indices["index-0"]
    index.settings |= {"index.lifecycle.rollover_alias": "books", "index.lifecycle.name": "month"}
    index.settings["index.creation_date"] = "1"
    await rebuild(lab)
    old, new = lab.world.indices["rebuilt-8-index-0"], lab.world.indices["index-000001"]
    assert (old.aliases["books"], new.aliases["books"]) == ({"is_write_index": False}, {"is_write_index": True})
    assert int(old.settings["index.lifecycle.origination_date"]) > 1


async def test_aliases_that_change_during_the_copy_stay_as_they_are(lab: Lab) -> None:
    age(lab)

    def move_alias(when: str, what: str, where: str) -> None:
        if (when, what, where.split(maxsplit=1)[0]) == ("after", "begin_reindex", "index-0"):
            lab.world.indices["index-0"].aliases = {"archive": {}}

    lab.fault = move_alias
    await rebuild(lab)
    assert {*lab.world.indices["rebuilt-8-index-0"].aliases} == {"archive", "index-0"}
