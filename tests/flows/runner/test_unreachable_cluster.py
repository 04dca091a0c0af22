"""Tests that a process that cannot reach a cluster leaves the task to others, since its own network may be down."""

import pytest

from shardlift.errors import EngineError, ShardliftError
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Strategy, TaskStatus
from tests.support.clusters.worlds import FaultHook, SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
SHARED = pytest.mark.parametrize("shared", [False, True], ids=["one machine", "several machines"])


def make_failing_hook(call: str, error: ShardliftError) -> FaultHook:
    def raise_error(when: str, what: str, _where: str) -> None:
        if when == "before" and what.startswith(call):
            raise error

    return raise_error


@SHARED
@pytest.mark.parametrize(
    ("call", "error"),
    [
        ("", EngineError("no node could answer")),
        ("host.backup", HostUnreachableError("lost the connection to the host")),
    ],
    ids=["cluster", "host"],
)
async def test_another_process_takes_over_task_on_unreachable_cluster(
    lab: SimulationLab, call: str, error: ShardliftError, shared: bool
) -> None:
    lab.service.store.database.shared = shared
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.fault = make_failing_hook(call, error)
    tried = await lab.run_tasks()
    if not shared:
        assert tried.status is TaskStatus.FAILED, "there is no other process"
        return
    assert tried.status is TaskStatus.RUNNING
    assert error.message in (tried.blocked_by or "")
    lab.fault = lambda *_point: None
    await lab.crash_at_event("journaled", task.total[0], 12)  # with a new runner


@SHARED
async def test_task_fails_if_no_process_can_reach_cluster(lab: SimulationLab, shared: bool) -> None:
    lab.service.store.database.shared = shared
    task = await lab.submit_upgrade()
    lab.fault = make_failing_hook("", EngineError("no node could answer"))
    runner, start_s = lab.make_runner(), lab.clock.elapsed_s()
    for _ in range(20):
        await runner.finish_pending_work()
        if (await lab.reload_task(task)).status is not TaskStatus.RUNNING:
            break
        await lab.clock.sleep(30)
    assert (await lab.reload_task(task)).status is TaskStatus.FAILED
    assert (lab.clock.elapsed_s() - start_s >= 120) is shared


async def test_slow_host_reboot_only_delays_upgrade(lab: SimulationLab) -> None:
    """The task must keep waiting, because it has stopped the host's engine and nothing else would start it."""
    task, start_s = await lab.submit_upgrade(), lab.clock.elapsed_s()
    error = HostUnreachableError("no route to host")

    def simulate_reboot(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "host.switch") and lab.clock.elapsed_s() - start_s < 600:
            raise error

    lab.fault, runner = simulate_reboot, lab.make_runner()
    while (await lab.reload_task(task)).status is TaskStatus.RUNNING:
        await runner.finish_pending_work()
        await lab.clock.sleep(60)
    await lab.assert_upgraded(task.id)


async def test_abort_waits_for_unreachable_host_with_stopped_engine(lab: SimulationLab) -> None:
    """The abort waits because nothing else would start the engine again.

    Before the engine stops, an abort ends the task immediately.
    """
    task = await lab.submit_upgrade()
    first = task.plan.nodes[0].name
    lab.fault = make_failing_hook("host.switch", HostUnreachableError("no route to host"))
    assert (await lab.run_tasks()).status is TaskStatus.RUNNING
    await lab.service.abort(task.id)
    assert (await lab.run_tasks()).status is TaskStatus.RUNNING
    lab.fault = lambda *_point: None
    ended = await lab.run_tasks()
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, (first,))
    assert lab.world.nodes[first].up
