"""Tests for the final rebalancing at the end of a task."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from shardlift.model import REBALANCE, Strategy, TaskStatus
from shardlift.planning.estimates.eta import compute_eta
from shardlift.server.css.pages import UpgradeDetailCache
from shardlift.simulator.entities import MIB
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True

_POLL_INTERVAL_S = 30.0


async def fetch_task_detail(lab: SimulationLab) -> dict[str, Any]:
    """Return the latest task as the CSS API reports it."""
    response = await UpgradeDetailCache(lab.service).render_page(lab.cluster.project_id, lab.cluster.id)
    newest: dict[str, Any] = json.loads(response)["detailList"][0]
    return newest


def is_task_finishing(shown: dict[str, Any]) -> bool:
    """Return whether the last node has rejoined while the task is still running."""
    states = [step["status"] for step in shown["currentNodeDetail"]]
    last = shown["totalNodes"].split(",")[-1]
    return shown["status"] == "RUNNING" and shown["currentNodeName"] == last and states[11] == "SUCCESS"


async def run_and_poll_task(
    lab: SimulationLab, until: Callable[[dict[str, Any]], bool] = lambda _shown: False
) -> list[dict[str, Any]]:
    """Run the task while polling its details, and return all responses.

    Stop the task's process at the first response for which `until` returns True.
    """
    driving = asyncio.create_task(lab.run_tasks())
    seen = [await fetch_task_detail(lab)]
    while not driving.done() and not until(seen[-1]):
        await asyncio.wait({driving}, timeout=_POLL_INTERVAL_S)
        seen.append(await fetch_task_detail(lab))
    driving.cancel()
    with suppress(asyncio.CancelledError):
        await driving
    return seen


@pytest.mark.lab(indices=6, rejoin_timeout_s=3000)
async def test_running_task_always_reports_current_node(lab: SimulationLab) -> None:
    """The current node is also reported during the final rebalancing, where a crash must not repeat any work."""
    for index in lab.world.indices.values():
        index.copy_bytes = 5000 * MIB
    task = await lab.submit_upgrade(Strategy.DRAIN)
    seen = await run_and_poll_task(
        lab, until=lambda shown: is_task_finishing(shown) and "relocating" in shown["currentNodeDetail"][12]["desc"]
    )
    stopped = await lab.reload_task(task)
    assert stopped.status is TaskStatus.RUNNING
    estimate = compute_eta(stopped, max(row.begin for row in stopped.steps if row.begin))
    assert estimate is not None
    assert estimate.left_s > 0, "rebalancing has not finished"
    assert REBALANCE not in lab.world.persistent
    effects = list(lab.world.effects)

    after = await run_and_poll_task(lab)
    assert all(is_task_finishing(shown) for shown in after[:-1])
    assert after[-1]["status"] == "SUCCESS"
    assert (after[-1]["completedNodes"], after[-1]["currentNodeName"]) == (after[-1]["totalNodes"], "")
    for shown in (*seen, *after[:-1]):
        assert shown["completedNodes"] != shown["totalNodes"], "a client would think that the task is done"
    last = [shown["currentNodeDetail"][12] for shown in (*seen, *after) if is_task_finishing(shown)]
    assert len(last) > 10, "the final sub-step takes most of the last node's time"
    assert {step["status"] for step in last} == {"RUNNING"}
    done = await lab.reload_task(task)
    assert (done.status, done.completed) == (TaskStatus.SUCCESS, done.total)
    assert {row.end for row in done.steps if (row.node, row.order) == (done.total[-1], 12)} == {done.ended_at}
    assert {row.attempts for row in done.steps} == {1}
    assert lab.world.effects == effects, "no host operation is repeated"
    assert (await lab.service.load_cluster(lab.cluster.id)).busy_with is None
