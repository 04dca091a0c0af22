"""Simulated upgrades that wait at the canary, and the expected state after a rejection."""

from __future__ import annotations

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
)
from tests.support.clusters.worlds import OLD, Lab

CANARY = Policy(canary=True)
HOOK = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))


async def until_it_waits(lab: Lab, task: Task) -> Task:
    """Run the task until its canary is waiting for approval, and then stop the runner."""
    async with lab.driven():
        task = await lab.until_blocked(task, "approval")
    await lab.service.leases.reap("test:")
    assert task.status is TaskStatus.RUNNING, task.fail_message
    return task


async def waiting(lab: Lab, strategy: Strategy = Strategy.IN_PLACE) -> Task:
    return await until_it_waits(lab, await lab.submit(strategy, policy=CANARY))


async def assert_taken_back(lab: Lab, upgrade: Task, old: Image = OLD) -> Task:
    """Assert the postconditions of a canary rejection, regardless of crashes, and return the rejection task."""
    rejection, ended = await lab.assert_success(upgrade.rejection_id), await lab.task(upgrade)
    assert (rejection.kind, rejection.total) == (TaskKind.REJECTING, upgrade.total[:1])
    assert (ended.status, ended.rejected, ended.completed) == (TaskStatus.FAILED, True, ())
    assert StepStatus.RUNNING not in {row.status for row in ended.steps}
    assert {(node.engine, node.version, node.up) for node in lab.world.nodes.values()} == {
        (old.engine, old.version, True)
    }
    cluster = await lab.service.cluster(lab.cluster.id)
    assert {cluster.image_id, *(node.image_id for node in cluster.nodes)} == {old.id}
    assert not any(disk for node in lab.world.nodes.values() for disk in node.set_aside.values())
    assert (lab.world.without_clients, await lab.service.leases.claimable()) == (set(), ())
    return rejection


def is_kept_out(lab: Lab, canary: str) -> bool:
    lab.world.advance()
    return lab.world.persistent.get(EXCLUDE_NAME) == canary and not lab.world.placed_on(canary)
