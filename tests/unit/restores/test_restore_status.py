"""Tests that a running restore shows its progress and is no outage, and that it hides none."""

import pytest

from shardlift.errors import EngineError
from shardlift.summary.data import SummaryState
from shardlift.summary.state_loader import load_project_states
from shardlift.summary.status_line import format_status_line
from tests.support.clusters.restores import format_summary, read_status, replace_indices, take_snapshot

VIRTUAL_TIME = True
RESTORED, OTHER = "index-0", "index-1"


@pytest.fixture(autouse=True)
async def restoring(lab) -> None:
    lab.world.indices[RESTORED].copy_bytes *= 100
    await take_snapshot(lab)
    await lab.clock.sleep(3600)
    await replace_indices(lab, RESTORED)


async def test_running_restore_needs_no_action(lab, wording) -> None:
    assert format_summary(await read_status(lab, 30)) == wording


async def test_cluster_list_shows_the_progress(lab, wording) -> None:
    await lab.clock.sleep(30)
    (state,) = await load_project_states(lab.service, None)
    assert state.state is SummaryState.RUNNING
    assert [*map(str, format_status_line(state, may_act=True))] == wording


async def test_finished_restore_leaves_the_status(lab) -> None:
    assert "restor" not in str(format_summary(await read_status(lab, 3600)))


async def test_lost_shard_of_another_index_is_an_outage(lab, wording) -> None:
    lab.world.lose_shard(OTHER, 0)
    status = await read_status(lab, 30)
    assert status.state is SummaryState.TROUBLE
    assert format_summary(status) == wording


async def test_node_that_is_down_is_an_outage(lab) -> None:
    name = next(name for name in lab.world.nodes if name != lab.world.elected)
    lab.world.kill_node(name)
    status = await read_status(lab, 30)
    assert (status.state, name in status.sentence) == (SummaryState.TROUBLE, True)


async def test_failed_restore_is_an_outage(lab) -> None:
    for name in lab.world.nodes:
        lab.world.fill_disk(name)
    status = await read_status(lab, 3600)
    assert "is red" in status.sentence
    assert any(f"could not restore {RESTORED}" in step.title for step in status.steps)


async def test_unknown_progress_excuses_no_shard(lab) -> None:
    def deny(_when: str, what: str, _where: str) -> None:
        if what == "restores":
            raise EngineError("unauthorized", status=403)

    lab.interceptor.read_fault = deny
    assert (await read_status(lab, 30)).state is SummaryState.TROUBLE
