"""Tests that a process that cannot reach a cluster leaves the task to others, since its own network may be down."""

from __future__ import annotations

import pytest

from shardlift.errors import EngineError, ShardliftError
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Strategy, TaskStatus
from tests.support.clusters.worlds import Fault, Lab

VIRTUAL_TIME = True
SHARED = pytest.mark.parametrize("shared", [False, True], ids=["one machine", "several machines"])


def silent(call: str, error: ShardliftError) -> Fault:
    def fault(when: str, what: str, _where: str) -> None:
        if when == "before" and what.startswith(call):
            raise error

    return fault


@SHARED
@pytest.mark.parametrize(
    ("call", "error"),
    [
        ("", EngineError("no node could answer")),
        ("host.backup", HostUnreachableError("lost the connection to the host")),
    ],
    ids=["cluster", "host"],
)
async def test_another_process_continues_what_this_one_cannot_reach(
    lab: Lab, call: str, error: ShardliftError, shared: bool
) -> None:
    lab.service.store.database.shared = shared
    task = await lab.submit(Strategy.IN_PLACE)
    lab.fault = silent(call, error)
    tried = await lab.drive()
    if not shared:
        assert tried.status is TaskStatus.FAILED, "there is no other process"
        return
    assert tried.status is TaskStatus.RUNNING
    assert error.message in (tried.blocked_by or "")
    lab.fault = lambda *_point: None
    await lab.crash_at("journaled", task.total[0], 12)  # with a new runner


@SHARED
async def test_a_cluster_that_answers_nobody_fails_its_task(lab: Lab, shared: bool) -> None:
    lab.service.store.database.shared = shared
    task = await lab.submit()
    lab.fault = silent("", EngineError("no node could answer"))
    runner, begun_s = lab.runner(), lab.clock.elapsed_s()
    for _ in range(20):
        await runner.finish()
        if (await lab.task(task)).status is not TaskStatus.RUNNING:
            break
        await lab.clock.sleep(30)
    assert (await lab.task(task)).status is TaskStatus.FAILED
    assert (lab.clock.elapsed_s() - begun_s >= 120) is shared


async def test_a_host_that_reboots_for_minutes_only_delays_the_upgrade(lab: Lab) -> None:
    """The task must keep waiting, because it has stopped the host's engine and nothing else would start it."""
    task, begun_s = await lab.submit(), lab.clock.elapsed_s()
    error = HostUnreachableError("no route to host")

    def reboots(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.switch") and lab.clock.elapsed_s() - begun_s < 600:
            raise error

    lab.fault, runner = reboots, lab.runner()
    while (await lab.task(task)).status is TaskStatus.RUNNING:
        await runner.finish()
        await lab.clock.sleep(60)
    await lab.assert_upgraded(task.id)


async def test_an_abort_waits_for_a_host_whose_engine_is_stopped(lab: Lab) -> None:
    """The abort waits because nothing else would start the engine again.

    Before the engine stops, an abort ends the task immediately.
    """
    task = await lab.submit()
    first = task.plan.nodes[0].name
    lab.fault = silent("host.switch", HostUnreachableError("no route to host"))
    assert (await lab.drive()).status is TaskStatus.RUNNING
    await lab.service.abort(task.id)
    assert (await lab.drive()).status is TaskStatus.RUNNING
    lab.fault = lambda *_point: None
    ended = await lab.drive()
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, (first,))
    assert lab.world.nodes[first].up
