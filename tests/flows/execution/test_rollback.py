"""Tests for rolling back and finalizing an upgrade that has rollback data."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.access.rights import Level, calling
from shardlift.errors import BusyError, DriverError, EngineError, NotPermittedError, RefusedError
from shardlift.execution.executor import Event
from shardlift.model import SubStep, Task, TaskStatus
from shardlift.model.requests import RestartRequest
from shardlift.simulator.parts import MIB, IndexSpec
from tests.support.clusters.worlds import NEW, Lab, once, open_lab
from tests.support.tasks.full_restarts import DATA, DOWNTIME, HOOK, MASTER, assert_as_before, keeping, submit
from tests.support.tasks.manual_upgrades import Person

VIRTUAL_TIME = True


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[Lab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as made:
        await made.service.set_hook(made.cluster.id, HOOK)
        yield made


@pytest.fixture
async def upgrade(lab: Lab) -> Task:
    return await lab.finish(await submit(lab))


async def assert_rolled_back(lab: Lab, back: Task) -> None:
    await lab.drive()
    await lab.assert_success(back.id)
    await assert_as_before(lab)


async def test_a_rollback_brings_back_the_data_of_the_stop_and_cannot_be_repeated(lab: Lab, upgrade: Task) -> None:
    lab.world.create_index(IndexSpec("later", 1, 1, MIB))
    lab.world.delete_index("index-0")
    restart = await lab.service.move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    with pytest.raises(BusyError):
        await lab.service.way_back.rollback(upgrade)
    await lab.drive()
    await assert_rolled_back(lab, await lab.service.way_back.rollback(restart))
    assert (sorted(lab.world.indices), lab.world.undone_writes > 0) == (["index-0", "index-1"], True)
    with pytest.raises(RefusedError, match="has already been rolled back"):
        await lab.service.way_back.rollback(upgrade)


async def test_a_repository_works_after_a_snapshot_of_the_new_version(lab: Lab, upgrade: Task) -> None:
    await lab.service.snapshots.create(lab.cluster, "after")
    await lab.clock.sleep(600)
    back = await lab.service.way_back.rollback(upgrade)
    await lab.crash_everywhere(back.id)
    await assert_rolled_back(lab, back)
    assert not lab.world.repository_disabled


async def test_the_task_names_a_repository_that_its_login_may_not_repair(lab: Lab, upgrade: Task) -> None:
    await lab.service.snapshots.create(lab.cluster, "after")
    await lab.clock.sleep(600)

    def forbidden(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "register_again"):
            raise EngineError("no permissions for [cluster:admin/repository/put]", status=403)

    lab.fault = forbidden
    begun = await lab.service.way_back.rollback(upgrade)
    await lab.drive()
    back = await lab.service.store.task(begun.id)
    assert back.status is TaskStatus.SUCCESS
    assert "and register it again: no permissions" in str(back.fail_message)


async def test_a_busy_cluster_is_asked_again_for_its_repositories(lab: Lab, upgrade: Task) -> None:
    await lab.service.snapshots.create(lab.cluster, "after")
    await lab.clock.sleep(600)
    back, errors = await lab.service.way_back.rollback(upgrade), [EngineError("too many requests", status=429)]

    def busy(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "register_again") and errors:
            raise errors.pop()

    lab.fault = busy
    await assert_rolled_back(lab, back)
    assert (errors, lab.world.repository_disabled) == ([], False)


async def test_a_cluster_that_does_not_answer_rolls_back(lab: Lab, upgrade: Task) -> None:
    for name in upgrade.total:
        lab.world.kill_node(name)
    with pytest.raises(RefusedError, match="may still need its rollback data: it is not responding"):
        await lab.service.way_back.finalize(upgrade)
    await assert_rolled_back(lab, await lab.service.way_back.rollback(upgrade))


@pytest.mark.parametrize("trouble", ["has changed", "is not responding"])
async def test_no_node_stops_unless_all_can_return(lab: Lab, upgrade: Task, trouble: str) -> None:
    lab.world.nodes[DATA].kept[upgrade.id].damaged = trouble == "has changed"
    lab.world.nodes[DATA].reachable = trouble != "is not responding"
    with pytest.raises(RefusedError, match=f"cannot be rolled back: .*{DATA} {trouble}"):
        await lab.service.way_back.rollback(upgrade)
    assert (await lab.service.tasks(lab.cluster.id)).total == 1


async def test_no_node_starts_before_all_have_returned(lab: Lab, upgrade: Task) -> None:
    back = await lab.service.way_back.rollback(upgrade)
    await lab.drive(once(Event("begun", DATA, SubStep.NODE_REPLACEMENT), DriverError("its disk is read-only")))
    assert (await lab.task(back)).status is TaskStatus.FAILED
    assert [node.pid for node in lab.world.nodes.values()] == [None, None]
    with calling(Level.PROJECT), pytest.raises(NotPermittedError):
        await lab.service.retry(back.id)
    await Person(lab).start(MASTER)  # already restored, it now accepts writes that the other node lacks
    await lab.clock.sleep(120)
    lab.world.write()
    await lab.service.retry(back.id)
    await assert_rolled_back(lab, back)
    assert sorted(lab.effects_of("return")) == [MASTER, MASTER, DATA]


async def test_a_rollback_that_fails_starts_no_node_of_an_earlier_half_rollback(lab: Lab, upgrade: Task) -> None:
    for step in (SubStep.NODE_REPLACEMENT, SubStep.NODE_SHUTDOWN):
        back = await lab.service.way_back.rollback(upgrade)
        await lab.drive(once(Event("begun", DATA, step), DriverError("its disk is read-only")))
        assert (await lab.task(back)).status is TaskStatus.FAILED
        assert [node.pid for node in lab.world.nodes.values()] == [None, None]


async def test_only_an_administrator_rolls_back(lab: Lab, upgrade: Task) -> None:
    with calling(Level.PROJECT), pytest.raises(NotPermittedError, match="only an administrator"):
        await lab.service.way_back.rollback(upgrade)


async def test_an_automatic_rollback_stops_if_someone_has_started_a_node(lab: Lab) -> None:
    lab.world.nodes[MASTER].fails_with = NEW.id
    task = await submit(lab)
    await lab.crash_at("journaled", MASTER, SubStep.NODE_REPLACEMENT)
    await lab.crash_at("begun", DATA, SubStep.DATA_MIGRATION)
    lab.world.repair()
    for name in task.total:
        await Person(lab).start(name)
    await lab.clock.sleep(120)
    failed = await lab.drive()
    assert "may have accepted writes" in failed.fail_message
    assert (lab.versions(), lab.world.undone_writes) == ({"3.4.0"}, 0)
    await assert_rolled_back(lab, await lab.service.way_back.rollback(failed))


async def test_finalize_frees_the_files_also_of_a_host_that_comes_back_later(lab: Lab, upgrade: Task) -> None:
    lab.world.nodes[DATA].reachable = False
    (left,) = (await lab.service.way_back.finalize(upgrade)).left
    assert (DATA in left, keeping(lab)) == (True, {DATA})
    with pytest.raises(RefusedError, match="finalize` deleted it"):
        await lab.service.way_back.rollback(upgrade)
    lab.world.repair()
    await lab.drive()
    assert (keeping(lab), lab.versions()) == (set(), {"3.4.0"})
    assert not await lab.service.leases.claimable()


async def test_a_host_that_is_lost_in_the_upgrade_keeps_finalize_from_freeing_anything(lab: Lab) -> None:
    task = await submit(lab)
    await lab.crash_at("begun", DATA, SubStep.CLUSTER_REJOIN)
    await lab.clock.sleep(120)
    lab.world.write()
    lab.world.kill_node(DATA)
    lab.world.nodes[DATA].reachable = False
    assert (await lab.drive()).status is TaskStatus.FAILED
    await lab.service.abort(task.id)
    with pytest.raises(RefusedError, match=f"has not finished, and {DATA} is not in the cluster") as refusal:
        await lab.service.way_back.finalize(task)
    assert ("permanently lost" in refusal.value.remedy, keeping(lab)) == (True, {MASTER, DATA})


async def test_a_rolling_upgrade_keeps_nothing(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        task = await lab.submit()
        await lab.crash_at("journaled", task.total[0], SubStep.NODE_REPLACEMENT)
        with pytest.raises(RefusedError, match="a rolling upgrade saves none"):
            await lab.service.way_back.rollback(task)
        assert keeping(lab) == set()
