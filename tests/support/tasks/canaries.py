"""Simulated upgrades that wait at the canary, and the expected state after a rejection."""

from shardlift.model import (
    EXCLUDE_NAME,
    HookKind,
    Image,
    Policy,
    StepStatus,
    Strategy,
    Task,
    TaskKind,
    TaskStatus,
    TrafficHook,
    WaitKind,
)
from tests.support.clusters.worlds import OLD, SimulationLab

CANARY = Policy(canary=True)
HOOK = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))


async def run_until_approval_needed(lab: SimulationLab, task: Task) -> Task:
    """Run the task until its canary is waiting for approval, and then stop the runner."""
    async with lab.run_tasks_in_background():
        task = await lab.wait_until_blocked(task, WaitKind.APPROVAL)
    await lab.service.leases.release_stale_leases("test:")
    return task


async def start_canary_upgrade(lab: SimulationLab, strategy: Strategy = Strategy.IN_PLACE, **options) -> Task:
    return await run_until_approval_needed(lab, await lab.submit_upgrade(strategy, policy=CANARY, **options))


async def abort_and_keep_canary(lab: SimulationLab, upgrade: Task) -> Task:
    """End the upgrade with only its canary on the new version, and return the task."""
    for action in (lab.service.pause, lab.service.approve, lab.service.abort):
        await action(upgrade.id)
    return await lab.run_tasks()


async def assert_canary_reverted(lab: SimulationLab, upgrade: Task, old: Image = OLD) -> Task:
    """Assert the postconditions of a canary rejection, regardless of crashes, and return the rejection task."""
    rejection, ended = await lab.assert_success(upgrade.rejection_id), await lab.reload_task(upgrade)
    assert (rejection.kind, rejection.total) == (TaskKind.REJECTING, upgrade.total[:1])
    assert (ended.status, ended.rejected, ended.completed) == (TaskStatus.FAILED, True, ())
    assert StepStatus.RUNNING not in {row.status for row in ended.steps}
    assert {(node.engine, node.version, node.up) for node in lab.world.nodes.values()} == {
        (old.engine, old.version, True)
    }
    cluster = await lab.service.load_cluster(lab.cluster.id)
    assert {cluster.image_id, *(node.image_id for node in cluster.nodes)} == {old.id}
    assert not any(disk for node in lab.world.nodes.values() for disk in node.set_aside.values())
    assert (lab.world.without_clients, await lab.service.leases.list_claimable()) == (set(), ())
    return rejection


def is_canary_excluded(lab: SimulationLab, canary: str) -> bool:
    lab.world.advance()
    return lab.world.persistent.get(EXCLUDE_NAME) == canary and not lab.world.get_allocated_copies(canary)
