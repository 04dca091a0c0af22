"""Tests for gates and maintenance windows, which hold a task between nodes and can be changed at any time."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.execution.executor import Event
from shardlift.model import Gates, OnBreach, Policy, StepStatus, Strategy, TaskStatus, WaitAction, WaitKind, Window
from shardlift.model.requests import PolicyChange
from tests.support.clusters.worlds import Lab, Observer, once
from trials.time import EPOCH

VIRTUAL_TIME = True
TUESDAY = Policy(windows=(Window.parse("tue 01:00-02:00"),))
NO_WINDOWS, NO_GATES = PolicyChange(windows=()), PolicyChange(gates={})
# A simulated indexing operation takes 1 ms.
CLOSED, OPEN = 0.5, 1.5


def policy(limit_ms: float, way: OnBreach, wait_timeout_s: float = 600) -> Policy:
    return Policy(gates=Gates(write_latency_ms=limit_ms, on_breach=way, wait_timeout_s=wait_timeout_s))


def write_from(lab: Lab, node: str, order: int) -> Observer:
    """Return an observer that starts client writes when the given sub-step starts."""
    return once(Event("begun", node, order), lambda: lab.world.write_every(1))


async def test_an_abort_ends_the_wait_for_a_cluster_that_does_not_answer(lab: Lab) -> None:
    task = await lab.submit(policy=policy(OPEN, OnBreach.WAIT, wait_timeout_s=10_000))
    for node in lab.world.nodes.values():
        lab.world.hang_node(node.name)
    async with lab.driven() as driving:
        await lab.until_blocked(task, "unknown")
        for node in lab.world.nodes.values():
            lab.world.unhang_node(node.name)
        await lab.service.abort(task.id)
        assert (await driving).status is TaskStatus.FAILED
    assert lab.effects_of("stop") == []


async def test_a_task_changes_nothing_before_its_window_and_can_end(lab: Lab) -> None:
    task = await lab.submit(policy=TUESDAY)
    await lab.drive()
    assert (lab.world.persistent, lab.world.effects) == ({}, [])
    assert (await lab.task(task)).hold_until == EPOCH + timedelta(hours=23)
    await lab.service.pause(task.id)
    await lab.service.resume(task.id)
    assert await lab.service.leases.claimable() == (lab.cluster.id,), "the runner looks at its window again"
    await lab.drive()
    assert (await lab.task(task)).hold_until == EPOCH + timedelta(hours=23)
    await lab.service.abort(task.id)
    assert await lab.service.leases.claimable() == (lab.cluster.id,)
    assert (await lab.drive()).status is TaskStatus.FAILED


async def test_concurrent_changes_both_count(lab: Lab) -> None:
    task = await lab.submit(policy=TUESDAY)
    gates = {"heap_percent": 85.0}
    await asyncio.gather(
        lab.service.set_policy(task.id, NO_WINDOWS), lab.service.set_policy(task.id, PolicyChange(gates=gates))
    )
    assert (await lab.task(task)).policy == Policy(gates=Gates(heap_percent=85.0))


async def test_an_ended_task_refuses_a_new_policy(lab: Lab) -> None:
    task = await lab.submit()
    with pytest.raises(UsageError) as refused:
        await lab.service.set_policy(task.id, PolicyChange(gates={"load": 3}))
    assert refused.value.field == "gate"
    await lab.service.abort(task.id)
    await _refused(lab, task.id, "being aborted")
    await lab.drive()
    await _refused(lab, task.id, "FAILED")
    assert (await lab.task(task)).policy == Policy()


async def _refused(lab: Lab, task_id: str, state: str) -> None:
    with pytest.raises(RefusedError, match=state) as refused:
        await lab.service.set_policy(task_id, PolicyChange(windows=["00:00-24:00"]))
    assert refused.value.remedy


async def test_a_closed_gate_fails_the_next_node_until_it_opens(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=policy(CLOSED, OnBreach.FAIL))
    first, second, _ = task.total
    failed = await lab.drive(write_from(lab, first, 11))
    row = failed.steps_of(second)[0]
    assert (failed.status, row.status, failed.completed) == (TaskStatus.FAILED, StepStatus.FAILED, (first,))
    assert "gate_write_latency" in row.desc
    assert "1 ms, the limit is 0.5 ms" in row.desc
    assert {finding["rule"] for finding in row.evidence["findings"]} == {"gate_write_latency"}  # type: ignore[attr-defined]
    assert lab.effects_of("stop") == [first]
    assert (lab.world.persistent, lab.world.transient) == ({}, {})
    await lab.service.retry(task.id)
    assert (await lab.drive()).status is TaskStatus.FAILED, "the gate is still closed"
    # A policy change on a FAILED task applies to its retry, which passes the now open gate.
    await lab.service.set_policy(task.id, PolicyChange(gates={"write_latency_ms": OPEN}))
    await lab.service.retry(task.id)
    await lab.crash_at("begun", second, 1)


@pytest.mark.parametrize("way", [OnBreach.PAUSE, OnBreach.WAIT])
async def test_a_closed_gate_pauses_the_task_with_a_reason(lab: Lab, way: OnBreach) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=policy(CLOSED, way, wait_timeout_s=120))
    first, second, _ = task.total
    before_s = lab.clock.elapsed_s()
    paused = await lab.drive(write_from(lab, first, 12))
    assert (paused.status, paused.paused, paused.at_rest) == (TaskStatus.RUNNING, True, True)
    reason = paused.blocked_by or ""
    assert "gate_write_latency" in reason
    assert f"task resume {task.id}" in reason
    assert (paused.waits.kind, paused.waits.actions) == (WaitKind.PAUSE, (WaitAction.RESUME,))
    assert ("closed for 1" in reason) is (way is OnBreach.WAIT)
    if way is OnBreach.WAIT:
        assert lab.clock.elapsed_s() - before_s > 120
    changed = await lab.service.set_policy(task.id, NO_GATES)
    assert (changed.paused, changed.at_rest) == (True, True), "only a person ends a pause"
    assert f"task resume {task.id}" in (changed.blocked_by or "")
    assert await lab.service.leases.claimable() == ()
    await lab.service.resume(task.id)
    await lab.crash_at("begun", second, 1)


async def test_the_task_continues_when_its_gate_opens_or_goes(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=policy(CLOSED, OnBreach.WAIT, wait_timeout_s=10_000))
    first, second, _ = task.total

    def write(event: Event) -> None:
        if event in {Event("begun", first, 12), Event("begun", second, 12)}:
            lab.world.write_every(1)

    async with lab.driven(write) as driving:
        waits = await lab.until_blocked(task, "gate_write_latency")
        assert (waits.paused, waits.completed) == (False, (first,))
        assert f"task abort {task.id}" in (waits.blocked_by or "")
        assert f"task policy {task.id} --no-gates" in (waits.blocked_by or "")
        assert (waits.waits.kind, waits.waits.actions) == (WaitKind.GATES, (WaitAction.REMOVE_GATES, WaitAction.ABORT))
        assert waits.waits.evidence["findings"][0]["rule"] == "gate_write_latency"
        lab.world.write_every(0)
        await lab.until_completed(task, 2)
        waits = await lab.until_blocked(task, "gate_write_latency")
        assert waits.completed == (first, second)
        await lab.service.set_policy(task.id, NO_GATES)
        await driving
    assert lab.clock.now() < EPOCH + timedelta(seconds=5000)
    await lab.assert_upgraded(task.id)


async def test_a_new_gate_holds_before_the_next_node(lab: Lab) -> None:
    lab.world.write_every(1)
    task = await lab.submit(Strategy.IN_PLACE)
    first, second, _ = task.total
    begun = asyncio.Event()
    async with lab.driven(once(Event("begun", first, 4), begun.set)) as driving:
        await begun.wait()
        change = PolicyChange(gates={"write_latency_ms": CLOSED, "on_breach": "fail"})
        changed = await lab.service.set_policy(task.id, change)
        assert changed.revision > task.revision
        failed = await driving
    assert (failed.status, failed.completed) == (TaskStatus.FAILED, (first,))
    assert "gate_write_latency" in failed.steps_of(second)[0].desc


async def test_a_task_continues_when_its_window_opens(lab: Lab) -> None:
    """The simulated clock starts on Monday at 02:00 UTC."""
    windows = (Window.parse("mon 02:00-02:01"), Window.parse("mon 04:04-04:30 +02:00"))
    task = await lab.submit(policy=Policy(windows=windows))
    await lab.clock.sleep(55)
    rests = await lab.drive()
    assert rests.completed, "a node that began in the window ends after it"
    assert len(rests.completed) < 3
    assert (rests.status, rests.at_rest, rests.paused) == (TaskStatus.RUNNING, True, False)
    assert rests.hold_until == EPOCH + timedelta(minutes=4)
    assert "opens at 2026-01-05 02:04 UTC" in (rests.blocked_by or "")
    assert (rests.waits.kind, rests.waits.until) == (WaitKind.WINDOW, rests.hold_until)
    assert await lab.service.leases.claimable() == ()
    running = asyncio.create_task(lab.runner().run())
    async with asyncio.timeout(3600):
        while (await lab.task(task)).status is TaskStatus.RUNNING:
            await lab.clock.sleep(10)
    running.cancel()
    done = await lab.assert_upgraded(task.id)
    for node in done.total[len(rests.completed) :]:
        assert done.steps_of(node)[0].begin >= EPOCH + timedelta(minutes=4)  # type: ignore[operator]


async def test_a_waiting_task_continues_without_its_window(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=TUESDAY)
    rests = await lab.drive()
    assert f"task policy {task.id} --no-windows" in (rests.blocked_by or "")
    assert await lab.service.leases.claimable() == ()
    changed = await lab.service.set_policy(task.id, NO_WINDOWS)
    assert (changed.hold_until, changed.waiting_for, changed.blocked_by) == (None, None, None)
    assert await lab.service.leases.claimable() == (lab.cluster.id,)
    await lab.crash_at("begun", task.total[0], 0)


async def test_a_new_window_holds_the_next_node(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    begun = asyncio.Event()
    async with lab.driven(once(Event("begun", task.total[0], 4), begun.set)) as driving:
        await begun.wait()
        await lab.service.set_policy(task.id, PolicyChange(windows=["tue 01:00-02:00"]))
        rests = await driving
    assert (rests.at_rest, rests.completed) == (True, task.total[:1])
    assert rests.hold_until == EPOCH + timedelta(hours=23)


async def test_a_task_can_lose_its_canary_but_not_get_one(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE, policy=Policy(canary=True))
    same = await lab.service.set_policy(task.id, PolicyChange(canary=True))
    assert (same.revision, same.approved) == (task.revision, False)
    changed = await lab.service.set_policy(task.id, PolicyChange(canary=False))
    assert (changed.policy.canary, changed.approved) == (False, True)
    with pytest.raises(UsageError, match="without a canary"):
        await lab.service.set_policy(task.id, PolicyChange(canary=True))
    await lab.crash_at("begun", task.total[1], 0)
