"""Only one record of a cluster runs a task on it, whichever state directory has that record."""

import asyncio
from dataclasses import replace

import pytest

from shardlift.errors import BusyError, DriverError, EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import Strategy, SubStep, TaskStatus
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.requests import RestartRequest, UpgradeRequest
from tests.support.clusters.worlds import NEW, make_cluster, open_lab, trigger_once
from tests.support.tasks.full_restarts import MASTER, submit_full_restart_upgrade

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow
FOREIGN = {f"{CLAIM_PREFIX}other": "books in state directory 0123456789ab"}


async def add_duplicate(lab):
    cluster = replace(make_cluster(lab.cluster.project_id, 3, ("zone-a",)), name="twin")
    cluster = replace(cluster, nodes=tuple(replace(node, rest_url=node.url) for node in cluster.nodes))  # as if adopted
    await lab.service.store.add_cluster(cluster)
    return replace(lab, cluster=cluster)


async def test_second_record_is_busy_until_first_task_ends(lab):
    twin = await add_duplicate(lab)
    task = await lab.submit_upgrade()
    for request in (twin.submit_upgrade(), twin.service.check(UpgradeRequest(twin.cluster.id, NEW.id))):
        with pytest.raises(BusyError, match="also registered as lab-1"):
            await request
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await twin.finish_upgrade(await twin.submit_upgrade())


async def test_exactly_one_of_two_simultaneous_state_dirs_starts(lab, tmp_path):
    async with lab.use_state_dir(tmp_path) as elsewhere:
        await elsewhere.service.store.add_project(lab.cluster.project_id, "lab", lab.clock.now())
        twin = await add_duplicate(elsewhere)
        results = await asyncio.gather(lab.submit_upgrade(), twin.submit_upgrade(), return_exceptions=True)
    assert sorted(type(result).__name__ for result in results) == ["BusyError", "Task"]
    assert len(lab.world.persistent) == 1


@pytest.mark.parametrize("owner", ["same record", "idle record", "forgotten record"])
async def test_restored_claim_does_not_lock_out_its_state_dir(lab, owner):
    first = lab if owner == "same record" else await add_duplicate(lab)
    task = await first.submit_upgrade()
    saved = dict(lab.world.persistent)
    await lab.service.abort(task.id)
    await first.run_tasks()
    if owner == "forgotten record":
        await lab.service.store.remove_cluster(first.cluster.id)
    lab.world.persistent |= saved
    await lab.finish_upgrade(await lab.submit_upgrade())


async def test_task_that_lost_its_claim_brings_its_node_back_and_stops_no_other(lab):
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.crash_at_event("begun", task.total[0], SubStep.NODE_START)
    lab.remove_claim()
    lab.world.persistent |= FOREIGN
    failed = await lab.run_tasks()
    assert (failed.status, failed.completed, lab.world.persistent) == (TaskStatus.FAILED, task.total[:1], FOREIGN)
    await lab.clock.sleep(30 * 86400)
    with pytest.raises(BusyError, match="another Shardlift installation"):
        await lab.service.retry(task.id)
    lab.world.persistent.clear()
    await lab.finish_upgrade(await lab.service.retry(task.id))


async def test_task_without_claim_makes_one_when_it_resumes(lab):
    task = await lab.submit_upgrade()
    lab.remove_claim()
    await lab.crash_at_event("begun", task.total[0], SubStep.DATA_MIGRATION)
    assert CLAIM_PREFIX + lab.cluster.id in lab.world.persistent


async def test_unwritable_claim_does_not_block_repair(lab):
    def reject_claim(_when, _call, where):
        if CLAIM_PREFIX in where:
            raise EngineError("no node responded")

    *_, down = lab.world.nodes
    lab.world.stop(lab.world.nodes[down])
    lab.fault = reject_claim
    await lab.service.start_move(RestartRequest(lab.cluster.id, "node", down))
    await lab.assert_success((await lab.run_tasks()).id)


async def test_retry_needs_no_claim_if_failed_shutdown_left_cluster_down(fast_home):
    def fail_start(_when, call, _where):
        if call == "host.start":
            raise DriverError("the service manager is broken")

    async with open_lab(fast_home, nodes=1, replicas=0) as lab:
        task = await submit_full_restart_upgrade(lab)
        lab.fault = fail_start
        await lab.run_tasks(
            trigger_once(StepEvent("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER))
        )
        assert not lab.world.nodes[MASTER].is_active_member

        lab.fault = lambda *_call: None
        lab.world.repair()
        await lab.service.retry(task.id)

        await lab.assert_success((await lab.run_tasks()).id)
