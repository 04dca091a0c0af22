"""Tests for rebuilding indices on a simulated cluster, without data loss after a crash at any point."""

import asyncio
from collections.abc import Callable

import pytest

from shardlift.errors import EngineError, FencedError, RefusedError, ShardliftError
from shardlift.model import EngineKind, IndexBody, ReindexPlan, Version
from shardlift.planning.reindex.plan import list_incompatible_indices, plan_rebuilds
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.index_creation import find_write_index
from shardlift.simulator.reindexing import count_documents
from tests.support.clusters.rebuilds import STREAM, crash_at_each_point, create_data_stream, create_rebuilder
from tests.support.clusters.worlds import Crash, SimulationLab

VIRTUAL_TIME = True

ES_8, ES_9 = make_sim_image("8.19.21", EngineKind.ELASTICSEARCH), make_sim_image("9.2.4", EngineKind.ELASTICSEARCH)
pytestmark = pytest.mark.lab(images=(ES_8, ES_9), runs=ES_8)


def make_indices_outdated(lab: SimulationLab) -> None:
    """Make all indices too old for Elasticsearch 9, and give `index-0` a write alias and a mapping."""
    for index in lab.world.indices.values():
        index.created_on = Version(7, 17, 28)
    lab.world.indices["index-0"].aliases = {"books": {"is_write_index": True}}
    lab.world.indices["index-0"].mappings = {"properties": {"title": {"type": "keyword"}}}
    lab.world.write()


async def build_plan(lab: SimulationLab) -> ReindexPlan:
    engine = lab.service.backend.open_engine(lab.cluster)
    observation = await engine.observe()
    bodies = [await engine.indices.fetch_index(index.name) for index in list_incompatible_indices(observation, ES_9)]
    objects = await engine.objects.read_metadata()
    return plan_rebuilds(observation, ES_9, {body.name: body for body in bodies if body is not None}, objects=objects)


async def rebuild_indices(lab: SimulationLab, check: Callable[[], None] = lambda: None) -> None:
    rebuilder = create_rebuilder(lab, check_lease=check)
    for rebuild in (await build_plan(lab)).rebuilds:
        await rebuilder.rebuild_index(rebuild)


def write_documents(lab: SimulationLab, documents: dict[str, int]) -> None:
    """Write to every index under its original name, and add the accepted writes to the counts in `documents`."""
    for name in documents:
        index = lab.world.indices.get(name) or lab.world.indices[f"rebuilt-8-{name}"]
        documents[name] += index.primaries if index.is_writable else 0
    lab.world.write()


async def test_rebuild_preserves_documents_aliases_mappings_and_settings(lab: SimulationLab) -> None:
    make_indices_outdated(lab)
    lab.world.indices["index-0"].settings["index.refresh_interval"] = "30s"
    before = {name: count_documents(lab.world, name) for name in ("index-0", "index-1")}
    assert before["index-0"] > 0
    await rebuild_indices(lab)
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}
    assert {name: count_documents(lab.world, f"rebuilt-8-{name}") for name in before} == before
    new = lab.world.indices["rebuilt-8-index-0"]
    assert new.aliases == {"books": {"is_write_index": True}, "index-0": {}}
    assert new.mappings["properties"] == {"title": {"type": "keyword"}}
    assert new.settings.pop("index.creation_date")
    assert new.settings == {"index.refresh_interval": "30s"}, "no write block is left"
    assert (new.primaries, new.replicas, new.created_on) == (2, 1, ES_8.version)
    assert (await build_plan(lab)).rebuilds == ()
    assert lab.world.count_lost_writes() == {}


async def test_crash_at_any_point_loses_no_documents(lab: SimulationLab) -> None:
    make_indices_outdated(lab)
    documents = {name: count_documents(lab.world, name) for name in ("index-0", "index-1")}
    reached = crash_at_each_point(lab)
    while (await build_plan(lab)).rebuilds:
        try:
            await rebuild_indices(lab)
        except Crash:
            write_documents(lab, documents)
        assert len(reached) < 100, "the rebuild must terminate"
    assert {effect for _, effect, _ in reached} >= {"create_index", "block_writes", "begin_reindex", "replace_index"}
    assert {name: count_documents(lab.world, f"rebuilt-8-{name}") for name in documents} == documents
    assert all(index.is_writable for index in lab.world.indices.values())
    assert lab.world.count_lost_writes() == {}


async def test_data_stream_stays_writable_and_complete_after_crashes(lab: SimulationLab) -> None:
    await create_data_stream(lab)
    reached = crash_at_each_point(lab)
    while (await build_plan(lab)).rebuilds:
        try:
            await rebuild_indices(lab)
        except Crash:
            assert find_write_index(lab.world, "logs").is_writable
        assert len(reached) < 100, "the rebuild must terminate"
    assert {effect for _, effect, _ in reached} >= {"rollover", "replace_in_stream", "delete_index"}
    members = {name for name, index in lab.world.indices.items() if index.data_stream == "logs"}
    assert f".rebuilt-8-{STREAM[1:]}" in members
    assert STREAM not in lab.world.indices
    assert count_documents(lab.world, f".rebuilt-8-{STREAM[1:]}") == 1


@pytest.mark.parametrize("call", ["create_index", "block_writes", "begin_reindex", "replace_index"])
async def test_failed_rebuild_leaves_old_index_unchanged(lab: SimulationLab, call: str) -> None:
    make_indices_outdated(lab)
    before = {name: count_documents(lab.world, name) for name in ("index-0", "index-1")}

    def reject_call(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", call):
            raise EngineError("the engine refuses it", status=400)

    lab.fault = reject_call
    with pytest.raises(EngineError, match="refuses it"):
        await rebuild_indices(lab)
    assert {name: count_documents(lab.world, name) for name in lab.world.indices} == before
    assert all(index.is_writable for index in lab.world.indices.values())


async def test_rebuild_succeeds_if_index_swap_response_is_lost(lab: SimulationLab) -> None:
    make_indices_outdated(lab)

    def drop_response(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "replace_index"):
            raise EngineError("no node answers")

    lab.fault = drop_response
    await rebuild_indices(lab)
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}


async def test_index_swap_waits_for_running_snapshot(lab: SimulationLab) -> None:
    make_indices_outdated(lab)
    lab.world.start_snapshot()
    working = asyncio.create_task(rebuild_indices(lab))
    await lab.clock.sleep(600)
    assert {*lab.world.indices} == {"index-0", "index-1", "rebuilt-8-index-0"}
    lab.world.end_snapshot()
    await working
    assert {*lab.world.indices} == {"rebuilt-8-index-0", "rebuilt-8-index-1"}


async def test_abort_removes_write_block(lab: SimulationLab) -> None:
    make_indices_outdated(lab)
    working = asyncio.create_task(rebuild_indices(lab))
    while lab.world.indices["index-0"].is_writable:
        await lab.clock.sleep(0.1)
    working.cancel()
    with pytest.raises(asyncio.CancelledError):
        await working
    assert {*lab.world.indices} == {"index-0", "index-1"}
    assert all(index.is_writable for index in lab.world.indices.values())


async def test_rebuild_makes_no_changes_after_losing_lease(lab: SimulationLab) -> None:
    make_indices_outdated(lab)
    reached: list[str] = []
    lab.fault = lambda _when, effect, _where: reached.append(effect)

    def check_lease() -> None:
        if "begin_reindex" in reached:
            raise FencedError("another process has the lease")

    with pytest.raises(FencedError):
        await rebuild_indices(lab, check_lease)
    assert reached[-1] == "begin_reindex"


async def test_existing_write_block_is_preserved(lab: SimulationLab) -> None:
    make_indices_outdated(lab)
    lab.world.indices["index-0"].settings["index.blocks.write"] = "true"
    assert [rebuild.blocks_writes for rebuild in (await build_plan(lab)).rebuilds] == [False, True]
    await rebuild_indices(lab)
    assert not lab.world.indices["rebuilt-8-index-0"].is_writable
    assert lab.world.indices["rebuilt-8-index-1"].is_writable


async def test_existing_index_with_target_name_is_not_overwritten(lab: SimulationLab, wording) -> None:
    make_indices_outdated(lab)
    await lab.service.backend.open_engine(lab.cluster).indices.create(IndexBody("rebuilt-8-index-0"))
    with pytest.raises(RefusedError) as raised:
        await rebuild_indices(lab)
    assert raised.value.message == wording
    assert {"index-0", "rebuilt-8-index-0"} <= {*lab.world.indices}


async def test_incomplete_reindex_raises_error(lab: SimulationLab, wording) -> None:
    make_indices_outdated(lab)

    def drop_reindex_task(when: str, what: str, _where: str) -> None:
        if (when, what) == ("after", "begin_reindex"):
            lab.world.reindexing.clear()

    lab.fault = drop_reindex_task
    with pytest.raises(ShardliftError) as raised:
        await rebuild_indices(lab)
    assert raised.value.message == wording
    assert all(index.is_writable for index in lab.world.indices.values())


async def test_ilm_write_index_is_rolled_over_before_rebuild(lab: SimulationLab) -> None:
    """Rolling over gives the next index a name that matches the templates, and keeps documents from aging early."""
    make_indices_outdated(lab)
    index = lab.world.indices["index-0"]
    index.settings |= {"index.lifecycle.rollover_alias": "books", "index.lifecycle.name": "month"}
    index.settings["index.creation_date"] = "1"
    await rebuild_indices(lab)
    old, new = lab.world.indices["rebuilt-8-index-0"], lab.world.indices["index-000001"]
    assert (old.aliases["books"], new.aliases["books"]) == ({"is_write_index": False}, {"is_write_index": True})
    assert int(old.settings["index.lifecycle.origination_date"]) > 1


async def test_alias_changes_during_reindex_are_preserved(lab: SimulationLab) -> None:
    make_indices_outdated(lab)

    def move_alias(when: str, what: str, where: str) -> None:
        if (when, what, where.split(maxsplit=1)[0]) == ("after", "begin_reindex", "index-0"):
            lab.world.indices["index-0"].aliases = {"archive": {}}

    lab.fault = move_alias
    await rebuild_indices(lab)
    assert {*lab.world.indices["rebuilt-8-index-0"].aliases} == {"archive", "index-0"}
