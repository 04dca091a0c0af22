"""Tests for the final rebalancing at the end of a task."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from shardlift.model import REBALANCE, Strategy, TaskStatus
from shardlift.planning.estimates.eta import eta
from shardlift.server.css.pages import DetailPages
from shardlift.simulator.parts import MIB
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True

_LOOK_S = 30.0


async def detail(lab: Lab) -> dict[str, Any]:
    """Return the latest task as the CSS API reports it."""
    answer = await DetailPages(lab.service).page(lab.cluster.project_id, lab.cluster.id)
    newest: dict[str, Any] = json.loads(answer)["detailList"][0]
    return newest


def ending(shown: dict[str, Any]) -> bool:
    """Return whether the last node has rejoined while the task is still running."""
    states = [step["status"] for step in shown["currentNodeDetail"]]
    last = shown["totalNodes"].split(",")[-1]
    return shown["status"] == "RUNNING" and shown["currentNodeName"] == last and states[11] == "SUCCESS"


async def watched(lab: Lab, until: Callable[[dict[str, Any]], bool] = lambda _shown: False) -> list[dict[str, Any]]:
    """Run the task while polling its details, and return all responses.

    Stop the task's process at the first response for which `until` returns True.
    """
    driving = asyncio.create_task(lab.drive())
    seen = [await detail(lab)]
    while not driving.done() and not until(seen[-1]):
        await asyncio.wait({driving}, timeout=_LOOK_S)
        seen.append(await detail(lab))
    driving.cancel()
    with suppress(asyncio.CancelledError):
        await driving
    return seen


@pytest.mark.lab(indices=6, rejoin_timeout_s=3000)
async def test_a_running_task_always_names_a_node(lab: Lab) -> None:
    """The current node is also reported during the final rebalancing, where a crash must not repeat any work."""
    for index in lab.world.indices.values():
        index.copy_bytes = 5000 * MIB
    task = await lab.submit(Strategy.DRAIN)
    seen = await watched(
        lab, until=lambda shown: ending(shown) and "relocating" in shown["currentNodeDetail"][12]["desc"]
    )
    stopped = await lab.task(task)
    assert stopped.status is TaskStatus.RUNNING
    found = eta(stopped, max(row.begin for row in stopped.steps if row.begin))
    assert found is not None
    assert found.left_s > 0, "the balancing is not done"
    assert REBALANCE not in lab.world.persistent
    effects = list(lab.world.effects)

    after = await watched(lab)
    assert all(ending(shown) for shown in after[:-1])
    assert after[-1]["status"] == "SUCCESS"
    assert (after[-1]["completedNodes"], after[-1]["currentNodeName"]) == (after[-1]["totalNodes"], "")
    for shown in (*seen, *after[:-1]):
        assert shown["completedNodes"] != shown["totalNodes"], "a client would think that the task is done"
    last = [shown["currentNodeDetail"][12] for shown in (*seen, *after) if ending(shown)]
    assert len(last) > 10, "most of the time of the last node"
    assert {step["status"] for step in last} == {"RUNNING"}
    done = await lab.task(task)
    assert (done.status, done.completed) == (TaskStatus.SUCCESS, done.total)
    assert {row.end for row in done.steps if (row.node, row.order) == (done.total[-1], 12)} == {done.ended_at}
    assert {row.attempts for row in done.steps} == {1}
    assert lab.world.effects == effects, "Shardlift does no work on a host again"
    assert (await lab.service.cluster(lab.cluster.id)).busy_with is None
