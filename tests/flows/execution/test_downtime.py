"""Tests for full-cluster restarts, with and without an upgrade, including node failures."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.errors import DriverError, RefusedError
from shardlift.execution.executor import Event
from shardlift.model import (
    Policy,
    StepStatus,
    SubStep,
    TaskKind,
    TaskStatus,
    WaitKind,
)
from shardlift.model.downtime import back_at, down_since, downtime_s
from shardlift.model.requests import RestartRequest
from shardlift.store.codec import plan_from, plan_to_json
from shardlift.store.store import set_policy
from shardlift.summary import standings
from shardlift.summary.facts import users
from tests.support.clusters.worlds import NEW, Lab, once, open_lab
from tests.support.tasks.full_restarts import DATA, DOWNTIME, HOOK, MASTER, assert_as_before, keeping, submit
from tests.support.tasks.manual_upgrades import Person

VIRTUAL_TIME = True


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[Lab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as made:
        await made.service.set_hook(made.cluster.id, HOOK)
        yield made


async def test_all_is_kept_before_a_node_changes_and_all_have_changed_before_one_starts(lab: Lab) -> None:
    task = await lab.finish(await submit(lab))
    order = [what for what, _ in lab.world.effects if what in {"keep release", "keep data", "switch", "start"}]
    assert order == ["keep release"] * 2 + ["keep data"] * 2 + ["switch"] * 2 + ["start"] * 2
    assert (lab.effects_of("stop"), lab.world.without_clients) == ([DATA, MASTER], set())
    kept = (await lab.service.cluster(lab.cluster.id)).kept
    stop = task.steps_of(DATA)[SubStep.NODE_SHUTDOWN]
    assert (kept.task_id, kept.release, kept.since) == (task.id, "opensearch:2.19.4", stop.begin)
    assert (kept.size_bytes > 0, keeping(lab)) == (True, {MASTER, DATA})
    assert not await lab.service.leases.claimable(), "kept files are no work for the runner"


async def test_one_node_is_upgraded_although_its_replicas_have_no_place(fast_home: Path) -> None:
    async with open_lab(fast_home, nodes=1, replicas=0) as lab:
        lab.world.put_index_setting("index-0", "index.number_of_replicas", "1")
        task = await lab.finish(await submit(lab))
        assert task.steps[SubStep.CLUSTER_REJOIN].evidence["status"] == "yellow"


async def test_an_upgrade_that_relies_on_a_snapshot_warns_that_it_has_no_rollback(lab: Lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "before")
    await lab.clock.sleep(600)
    lab.world.nodes[DATA].keep_problem = "a file system is mounted at /data/nodes"
    (warning,) = (await submit(lab)).warnings
    assert "mounted at /data/nodes" in warning


async def test_a_worker_of_an_earlier_release_finds_no_batches_to_roll(lab: Lab) -> None:
    """A worker of an earlier release must not find batches that it would run as a rolling upgrade."""
    plan = (await submit(lab)).plan
    assert "batches" not in plan_to_json(plan)
    assert plan_from(plan_to_json(plan)) == plan


async def test_a_restart_keeps_nothing_and_a_crash_after_a_start_stops_no_node_again(lab: Lab) -> None:
    task = await lab.service.move(RestartRequest(lab.cluster.id, policy=DOWNTIME))
    await lab.crash_at("journaled", MASTER, SubStep.NODE_START)
    await lab.drive()
    await lab.assert_success(task.id)
    assert lab.effects_of("stop") == [DATA, MASTER]
    await assert_as_before(lab)


async def test_a_full_disk_starts_all_nodes_again_and_a_retry_keeps_all_anew(lab: Lab) -> None:
    task = await submit(lab)
    failed = await lab.drive(once(Event("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER)))
    assert failed.status is TaskStatus.FAILED
    assert "No space left on device" in failed.fail_message
    assert "all nodes are running again unchanged" in failed.fail_message
    await assert_as_before(lab)
    lab.world.repair()
    await lab.service.retry(task.id)
    await lab.drive()
    await lab.assert_success(task.id)
    assert keeping(lab) == {MASTER, DATA}


@pytest.mark.parametrize("retried", [False, True])
async def test_the_others_do_not_stop_if_a_node_has_died_since_the_check(lab: Lab, retried: bool) -> None:
    task = await submit(lab)
    if retried:
        await lab.drive(once(Event("begun", MASTER, SubStep.NODE_SHUTDOWN), DriverError("its disk is full")))
        lab.world.kill_node(DATA)
        await lab.service.retry(task.id)
    stops = lab.effects_of("stop")
    dies = once(Event("acted", MASTER, SubStep.CONFIGURATION_BACKUP), lambda: retried or lab.world.kill_node(DATA))
    assert (await lab.drive(dies)).status is TaskStatus.FAILED
    assert lab.effects_of("stop") == stops


@pytest.mark.parametrize("how", ["the installation fails", "the master does not start"])
async def test_all_nodes_return_by_themselves_while_no_write_can_be_lost(lab: Lab, how: str) -> None:
    task = await submit(lab)
    if how == "the installation fails":
        back = await lab.drive(once(Event("begun", MASTER, SubStep.NODE_REPLACEMENT), DriverError("dpkg failed")))
    else:
        lab.world.nodes[MASTER].fails_with = NEW.id
        back = await lab.drive()
    assert (back.kind, back.status, back.plan.automatic) == (TaskKind.ROLLING_BACK, TaskStatus.SUCCESS, True)
    upgrade = await lab.task(task)
    assert upgrade.status is TaskStatus.FAILED
    assert downtime_s(back, upgrade) == (back_at(back) - down_since(upgrade)).total_seconds()
    assert lab.world.undone_writes == 0
    await assert_as_before(lab)
    with pytest.raises(RefusedError):
        await lab.service.retry(task.id)


async def test_an_installation_that_changed_nothing_only_starts_the_node_again(fast_home: Path) -> None:
    async with open_lab(fast_home, nodes=1, replicas=0) as lab:
        task = await submit(lab)
        failed = await lab.drive(once(Event("begun", MASTER, SubStep.NODE_REPLACEMENT), DriverError("dpkg is locked")))
        assert (failed.id, failed.status) == (task.id, TaskStatus.FAILED)
        await assert_as_before(lab)
        lab.world.write()
        lab.world.nodes[MASTER].fails_with = NEW.id
        await lab.service.retry(task.id)
        assert (await lab.drive()).plan.automatic, "the retry has new rollback data"
        assert lab.world.undone_writes == 0
        await assert_as_before(lab)


async def test_once_the_new_version_has_a_master_only_an_operator_decides(lab: Lab) -> None:
    lab.world.nodes[DATA].fails_with = NEW.id
    task = await submit(lab)
    failed = await lab.drive()
    assert "`shardlift task rollback lab-1`" in failed.fail_message
    assert (lab.versions(), keeping(lab), lab.world.nodes[MASTER].working) == ({"3.4.0"}, {MASTER, DATA}, True)
    lab.world.repair()
    await lab.service.retry(task.id)
    await lab.drive()
    await lab.assert_success(task.id)


async def test_an_abort_before_the_stop_frees_the_files_and_one_after_it_finishes_the_upgrade(lab: Lab) -> None:
    task = await submit(lab)
    await lab.crash_at("journaled", MASTER, SubStep.ALLOCATION_HOLD)
    await lab.service.abort(task.id)
    assert ((await lab.drive()).status, lab.effects_of("stop")) == (TaskStatus.FAILED, [])
    await assert_as_before(lab)
    task = await submit(lab)
    await lab.crash_at("journaled", DATA, SubStep.NODE_SHUTDOWN)
    await lab.service.abort(task.id)
    await lab.drive()
    await lab.assert_success(task.id)


async def test_a_node_that_someone_starts_is_kept_again_with_its_writes(lab: Lab) -> None:
    task = await submit(lab)
    await lab.crash_at("journaled", MASTER, SubStep.NODE_SHUTDOWN)
    for name in task.total:
        await Person(lab).start(name)
    await lab.clock.sleep(120)
    lab.world.write()
    lab.world.nodes[MASTER].fails_with = NEW.id
    assert (await lab.drive()).plan.automatic
    assert lab.world.undone_writes == 0
    await assert_as_before(lab)


async def test_a_person_stops_all_nodes_and_starts_them_with_the_new_version(lab: Lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "before")
    await lab.clock.sleep(600)
    task, person = await submit(lab, Policy(downtime=True, by_hand=True)), Person(lab)
    async with lab.driven() as driving:
        for name in (DATA, MASTER):
            waits = (await lab.until_blocked(task, f"you: on {name}")).waits
            assert waits.kind is WaitKind.HOST
            await person.stop(name)
        await lab.clock.sleep(320)  # longer than any timeout
        for name in (MASTER, DATA):
            await person.upgrade(name)
        await driving
    await lab.assert_upgraded(task.id)
    assert ((await lab.service.cluster(lab.cluster.id)).kept, keeping(lab)) == (None, set())


async def test_a_program_stops_all_nodes_before_it_starts_one(lab: Lab, tmp_path: Path) -> None:
    """The host command only logs its actions, and the test applies them to the simulated hosts."""
    task = await lab.service.move(RestartRequest(lab.cluster.id, policy=Policy(downtime=True, by_hand=True)))
    calls, person, lines = tmp_path / "calls", Person(lab), []
    program = Policy(
        downtime=True, host_command=("/bin/sh", "-c", f'echo "$SHARDLIFT_ACTION $SHARDLIFT_NODE" >>{calls}')
    )
    await set_policy(lab.service.store.database, task.id, lambda _policy: program, approved=False)
    calls.touch()
    async with lab.driven() as driving:
        while not driving.done():
            for line in calls.read_text().splitlines()[len(lines) :]:
                action, name = line.split()
                await getattr(person, action)(name)
                lines.append(line)
            await lab.clock.sleep(1)
    await lab.assert_success(task.id)
    assert (lines[:2], sorted(lines[2:])) == ([f"stop {DATA}", f"stop {MASTER}"], [f"start {MASTER}", f"start {DATA}"])


async def test_a_node_that_returns_without_its_data_is_reported_immediately(lab: Lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "before")
    await lab.clock.sleep(600)
    task, person = await submit(lab, Policy(downtime=True, by_hand=True)), Person(lab)
    async with lab.driven():
        for name in (DATA, MASTER):
            await lab.until_blocked(task, f"you: on {name}")
            await person.stop(name)
        lab.world.nodes[DATA].stray = True
        await person.upgrade(DATA)
        await lab.until_blocked(task, "started without its data")
        standing = await standings.of_cluster(lab.service, await lab.service.cluster(lab.cluster.id))
        assert "their writes to it will be lost" in users(standing).why


async def test_a_stray_node_fails_the_rejoin_without_waiting_for_the_timeout(lab: Lab) -> None:
    task = await submit(lab)
    lab.world.nodes[DATA].stray = True
    await lab.drive()
    row = next(row for row in (await lab.task(task)).steps if row.status is StepStatus.FAILED)
    assert "started without its data" in row.desc
    assert "did not join" not in row.desc
