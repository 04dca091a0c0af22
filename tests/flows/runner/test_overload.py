"""Tests that a process with late lease renewals starts no new tasks, but continues those already started."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from uuid import uuid4

import pytest

from shardlift.background.loops import Loops, run_loops
from shardlift.model import Policy, Task, TaskKind, Wait, WaitKind
from shardlift.store.journal import Journal
from shardlift.store.leases import Lease, Leases
from tests.support.clusters.worlds import SimulationLab, make_cluster
from tests.support.tasks.manual_upgrades import wait_for_stop_prompt

pytestmark = [pytest.mark.slow, pytest.mark.databases, pytest.mark.lab(cluster_lease_s=8, cluster_lease_renew_s=2)]

VIRTUAL_TIME = True


class SlowLeases(Leases):
    """A lease manager that records which clusters the runner tries to lease, and grants only the simulated one."""

    def __init__(self, lab: SimulationLab) -> None:
        super().__init__(lab.service.store.database, lab.clock, "slow", 8)
        self.simulated = lab.cluster.id
        self.requested: set[str] = set()
        self.delay_s = 0.0

    async def claim_all(self, cluster_ids: Sequence[str]) -> list[Lease]:
        self.requested.update(cluster_ids)
        return await super().claim_all([cluster_id for cluster_id in cluster_ids if cluster_id == self.simulated])

    async def renew(self, *leases: Lease) -> None:
        await asyncio.sleep(self.delay_s)
        await super().renew(*leases)


async def add_task(
    lab: SimulationLab, model: Task, kind: TaskKind = TaskKind.UPGRADING, *, started: bool = False
) -> str:
    """Store an unclaimed task on a new cluster, and return the cluster's ID.

    If `started` is set, the task is waiting between two nodes.
    """
    cluster = make_cluster(lab.cluster.project_id, 3, ("zone-a",), f"other-{uuid4().hex[:8]}")
    cluster = replace(cluster, nodes=tuple(replace(node, address=node.name) for node in cluster.nodes))
    task = replace(model, id=str(uuid4()), cluster_id=cluster.id, kind=kind)
    await lab.service.store.add_cluster(cluster)
    await lab.service.store.add_task(task)
    if started:
        async with lab.service.leases.hold(cluster.id) as lease:
            journal = Journal(lab.service.store.database, lease)
            await journal.start_step(task.id, task.total[0], 0, lab.clock.now())
            await journal.mark_idle(task.id, Wait(WaitKind.WINDOW, "its window", until=lab.clock.now()), pause=False)
    return cluster.id


@pytest.mark.long_cases("postgresql")
async def test_overload_postpones_only_unstarted_tasks(lab: SimulationLab) -> None:
    task, leases = await lab.submit_upgrade(policy=Policy(by_hand=True)), SlowLeases(lab)
    async with run_loops(lab.service, replace(lab.make_runner(), leases=leases), Loops.RUNNER):
        await wait_for_stop_prompt(lab, task, task.total[0])
        leases.delay_s = 6
        await asyncio.sleep(10)
        new = await add_task(lab, task)
        continued = {await add_task(lab, task, started=True), await add_task(lab, task, TaskKind.ROLLING_BACK)}
        await asyncio.sleep(60)
        assert leases.requested == {lab.cluster.id, *continued}
        leases.delay_s = 0
        await asyncio.sleep(90)
        assert new in leases.requested
    assert max(step.attempts for step in (await lab.reload_task(task)).steps) == 1
