"""Tests for gates and maintenance windows, which hold a task between nodes and can be changed at any time."""

import asyncio
from datetime import timedelta

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.execution.executor import StepEvent
from shardlift.model import BreachAction, Gates, Policy, StepStatus, Strategy, TaskStatus, WaitAction, WaitKind, Window
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.requests import PolicyChange
from tests.support.clusters.worlds import Observer, SimulationLab, trigger_once
from trials.virtual_time import EPOCH

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
TUESDAY = Policy(windows=(Window.parse("tue 01:00-02:00"),))
NO_WINDOWS, NO_GATES = PolicyChange(windows=()), PolicyChange(gates={})
# A simulated indexing operation takes 1 ms.
CLOSED, OPEN = 0.5, 1.5


def make_gate_policy(limit_ms: float, on_breach: BreachAction, wait_timeout_s: float = 600) -> Policy:
    return Policy(gates=Gates(write_latency_ms=limit_ms, on_breach=on_breach, wait_timeout_s=wait_timeout_s))


def start_writes_at_step(lab: SimulationLab, node: str, order: int) -> Observer:
    """Return an observer that starts client writes when the given sub-step starts."""
    return trigger_once(StepEvent("begun", node, order), lambda: lab.world.set_write_interval(1))


async def test_abort_stops_waiting_for_unresponsive_cluster(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(policy=make_gate_policy(OPEN, BreachAction.WAIT, wait_timeout_s=10_000))
    for node in lab.world.nodes.values():
        lab.world.hang_node(node.name)
    async with lab.run_tasks_in_background() as driving:
        waiting = await lab.wait_until_blocked(task, WaitKind.GATES)
        assert [finding["subject"] for finding in waiting.waits.evidence["findings"]] == ["cluster"]
        assert waiting.waits.reason == wording
        for node in lab.world.nodes.values():
            lab.world.unhang_node(node.name)
        await lab.service.abort(task.id)
        assert (await driving).status is TaskStatus.FAILED
    assert lab.list_affected_nodes("stop") == []


async def test_task_waiting_for_window_only_claims_cluster_and_can_be_aborted(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(policy=TUESDAY)
    await lab.run_tasks()
    assert (list(lab.world.persistent), lab.world.effects) == ([CLAIM_PREFIX + lab.cluster.id], [])
    assert (await lab.reload_task(task)).hold_until == EPOCH + timedelta(hours=23)
    await lab.service.pause(task.id)
    await lab.service.resume(task.id)
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,), "the runner rechecks the maintenance window"
    await lab.run_tasks()
    assert (await lab.reload_task(task)).hold_until == EPOCH + timedelta(hours=23)
    await lab.service.abort(task.id)
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,)
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert (lab.world.persistent, lab.world.effects) == ({}, [])


async def test_concurrent_policy_changes_are_both_applied(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(policy=TUESDAY)
    gates = {"heap_percent": 85.0}
    await asyncio.gather(
        lab.service.set_policy(task.id, NO_WINDOWS), lab.service.set_policy(task.id, PolicyChange(gates=gates))
    )
    assert (await lab.reload_task(task)).policy == Policy(gates=Gates(heap_percent=85.0))


async def test_finished_task_rejects_policy_change(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade()
    with pytest.raises(UsageError) as refused:
        await lab.service.set_policy(task.id, PolicyChange(gates={"load": 3}))
    assert refused.value.field == "gate"
    await lab.service.abort(task.id)
    assert await _assert_policy_change_rejected(lab, task.id) == wording
    await lab.run_tasks()
    assert "FAILED" in await _assert_policy_change_rejected(lab, task.id)
    assert (await lab.reload_task(task)).policy == Policy()


async def _assert_policy_change_rejected(lab: SimulationLab, task_id: str) -> str:
    with pytest.raises(RefusedError) as refused:
        await lab.service.set_policy(task_id, PolicyChange(windows=["00:00-24:00"]))
    assert refused.value.remedy
    return refused.value.message


async def test_breached_gate_fails_task_before_next_node(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=make_gate_policy(CLOSED, BreachAction.FAIL))
    first, second, _ = task.total
    failed = await lab.run_tasks(start_writes_at_step(lab, first, 11))
    row = failed.get_node_steps(second)[0]
    assert (failed.status, row.status, failed.completed) == (TaskStatus.FAILED, StepStatus.FAILED, (first,))
    assert "gate_write_latency" in row.desc
    assert "0.5 ms" in row.desc
    assert row.desc == wording
    assert {finding["rule"] for finding in row.evidence["findings"]} == {"gate_write_latency"}  # type: ignore[attr-defined]
    assert lab.list_affected_nodes("stop") == [first]
    assert (lab.world.persistent, lab.world.transient) == ({}, {})
    await lab.service.retry(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.FAILED, "the gate is still closed"
    # A policy change on a FAILED task applies to its retry, which passes the now open gate.
    await lab.service.set_policy(task.id, PolicyChange(gates={"write_latency_ms": OPEN}))
    await lab.service.retry(task.id)
    await lab.crash_at_event("begun", second, 1)


@pytest.mark.parametrize("action", [BreachAction.PAUSE, BreachAction.WAIT])
async def test_breached_gate_pauses_task_with_reason(lab: SimulationLab, action: BreachAction, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=make_gate_policy(CLOSED, action, wait_timeout_s=120))
    first, second, _ = task.total
    before_s = lab.clock.elapsed_s()
    paused = await lab.run_tasks(start_writes_at_step(lab, first, 12))
    assert (paused.status, paused.paused, paused.at_rest) == (TaskStatus.RUNNING, True, True)
    reason = paused.blocked_by or ""
    assert "gate_write_latency" in reason
    assert f"task resume {task.id}" in reason
    assert (paused.waits.kind, paused.waits.actions) == (WaitKind.PAUSE, (WaitAction.RESUME,))
    assert reason == wording
    if action is BreachAction.WAIT:
        assert lab.clock.elapsed_s() - before_s > 120
    changed = await lab.service.set_policy(task.id, NO_GATES)
    assert (changed.paused, changed.at_rest) == (True, True), "only an operator can resume the task"
    assert f"task resume {task.id}" in (changed.blocked_by or "")
    assert await lab.service.leases.list_claimable() == ()
    await lab.service.resume(task.id)
    await lab.crash_at_event("begun", second, 1)


async def test_task_continues_when_gate_opens_or_is_removed(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(
        Strategy.IN_PLACE, policy=make_gate_policy(CLOSED, BreachAction.WAIT, wait_timeout_s=10_000)
    )
    first, second, _ = task.total

    def start_writes(event: StepEvent) -> None:
        if event in {StepEvent("begun", first, 12), StepEvent("begun", second, 12)}:
            lab.world.set_write_interval(1)

    async with lab.run_tasks_in_background(start_writes) as driving:
        waiting = await lab.wait_until_blocked(task, WaitKind.GATES)
        assert (waiting.paused, waiting.completed) == (False, (first,))
        assert f"task abort {task.id}" in (waiting.blocked_by or "")
        assert f"task policy {task.id} --no-gates" in (waiting.blocked_by or "")
        assert (waiting.waits.kind, waiting.waits.actions) == (
            WaitKind.GATES,
            (WaitAction.REMOVE_GATES, WaitAction.ABORT),
        )
        assert waiting.waits.evidence["findings"][0]["rule"] == "gate_write_latency"
        lab.world.set_write_interval(0)
        await lab.wait_for_completed_nodes(task, 2)
        waiting = await lab.wait_until_blocked(task, WaitKind.GATES)
        assert (waiting.completed, waiting.waits.rules) == ((first, second), ("gate_write_latency",))
        await lab.service.set_policy(task.id, NO_GATES)
        await driving
    assert lab.clock.now() < EPOCH + timedelta(seconds=5000)
    await lab.assert_upgraded(task.id)


async def test_gate_added_during_task_applies_to_next_node(lab: SimulationLab) -> None:
    lab.world.set_write_interval(1)
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first, second, _ = task.total
    started = asyncio.Event()
    async with lab.run_tasks_in_background(trigger_once(StepEvent("begun", first, 4), started.set)) as driving:
        await started.wait()
        change = PolicyChange(gates={"write_latency_ms": CLOSED, "on_breach": "fail"})
        changed = await lab.service.set_policy(task.id, change)
        assert changed.revision > task.revision
        failed = await driving
    assert (failed.status, failed.completed) == (TaskStatus.FAILED, (first,))
    assert "gate_write_latency" in failed.get_node_steps(second)[0].desc


async def test_task_continues_when_maintenance_window_opens(lab: SimulationLab) -> None:
    """The simulated clock starts on Monday at 02:00 UTC."""
    windows = (Window.parse("mon 02:00-02:01"), Window.parse("mon 04:04-04:30 +02:00"))
    task = await lab.submit_upgrade(policy=Policy(windows=windows))
    await lab.clock.sleep(55)
    idle = await lab.run_tasks()
    assert idle.completed, "a node that was started within the window is completed"
    assert len(idle.completed) < 3
    assert (idle.status, idle.at_rest, idle.paused) == (TaskStatus.RUNNING, True, False)
    assert idle.hold_until == EPOCH + timedelta(minutes=4)
    assert "2026-01-05 02:04 UTC" in (idle.blocked_by or "")
    assert (idle.waits.kind, idle.waits.until) == (WaitKind.WINDOW, idle.hold_until)
    assert await lab.service.leases.list_claimable() == ()
    running = asyncio.create_task(lab.make_runner().run())
    async with asyncio.timeout(3600):
        while (await lab.reload_task(task)).status is TaskStatus.RUNNING:
            await lab.clock.sleep(10)
    running.cancel()
    done = await lab.assert_upgraded(task.id)
    for node in done.total[len(idle.completed) :]:
        assert done.get_node_steps(node)[0].begin >= EPOCH + timedelta(minutes=4)  # type: ignore[operator]


async def test_waiting_task_continues_when_window_is_removed(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=TUESDAY)
    idle = await lab.run_tasks()
    assert f"task policy {task.id} --no-windows" in (idle.blocked_by or "")
    assert await lab.service.leases.list_claimable() == ()
    changed = await lab.service.set_policy(task.id, NO_WINDOWS)
    assert (changed.hold_until, changed.waiting_for, changed.blocked_by) == (None, None, None)
    assert await lab.service.leases.list_claimable() == (lab.cluster.id,)
    await lab.crash_at_event("begun", task.total[0], 0)


async def test_window_added_during_task_delays_next_node(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    started = asyncio.Event()
    async with lab.run_tasks_in_background(trigger_once(StepEvent("begun", task.total[0], 4), started.set)) as driving:
        await started.wait()
        await lab.service.set_policy(task.id, PolicyChange(windows=["tue 01:00-02:00"]))
        idle = await driving
    assert (idle.at_rest, idle.completed) == (True, task.total[:1])
    assert idle.hold_until == EPOCH + timedelta(hours=23)


async def test_canary_can_be_disabled_but_not_enabled_during_task(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    same = await lab.service.set_policy(task.id, PolicyChange(canary=True))
    assert (same.revision, same.approved) == (task.revision, False)
    changed = await lab.service.set_policy(task.id, PolicyChange(canary=False))
    assert (changed.policy.canary, changed.approved) == (False, True)
    with pytest.raises(UsageError) as raised:
        await lab.service.set_policy(task.id, PolicyChange(canary=True))
    assert (raised.value.field, raised.value.value) == ("canary", True)
    await lab.crash_at_event("begun", task.total[1], 0)
