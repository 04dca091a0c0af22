"""Tests that a failed task reports the cause, reverts all settings, and can be retried or aborted."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import suppress

import pytest

from shardlift.errors import BusyError, DriverError, EngineError, RefusedError, UsageError
from shardlift.execution.context import Outcome, StepContext
from shardlift.execution.executor import Event
from shardlift.model import EXCLUDE_ID, REBALANCE, StepStatus, Strategy, SubStep, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.store.database import StoreError
from tests.support.clusters.mutations import step
from tests.support.clusters.worlds import NEW, OLD, Crash, Lab, once

VIRTUAL_TIME = True


async def test_the_next_process_completes_a_failure(lab: Lab) -> None:
    task = await lab.submit()
    lab.world.nodes[task.total[0]].starts = False

    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "put_setting") and lab.effects_of("start"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        assert (await lab.drive()).status is TaskStatus.RUNNING
    lab.fault = lambda *_point: None
    assert (await lab.drive()).status is TaskStatus.FAILED
    assert lab.settings == ({}, {}, set())
    assert lab.effects_of("start").count(task.total[0]) == 1


async def test_a_cluster_has_one_running_task(lab: Lab) -> None:
    await lab.submit()
    with pytest.raises(BusyError):
        await lab.submit()
    with pytest.raises(BusyError):
        await lab.service.delete_cluster(lab.cluster.id)


async def test_five_concurrent_requests_make_one_task(lab: Lab) -> None:
    results = await asyncio.gather(*(lab.submit() for _ in range(5)), return_exceptions=True)
    assert sum(not isinstance(result, BaseException) for result in results) == 1
    assert all(isinstance(result, BusyError) for result in results if isinstance(result, BaseException))
    assert (await lab.service.tasks(lab.cluster.id)).total == 1


@pytest.mark.lab(replicas=0)
async def test_a_refused_upgrade_changes_nothing(lab: Lab) -> None:
    with pytest.raises(RefusedError) as refused:
        await lab.submit(Strategy.IN_PLACE)
    assert {finding.rule for finding in refused.value.findings} == {"last_started_copy"}
    assert all(finding.remedy and finding.evidence for finding in refused.value.findings)
    with pytest.raises(RefusedError) as refused:
        await lab.service.upgrade(UpgradeRequest(lab.cluster.id, OLD.id))
    assert "target_differs" in {finding.rule for finding in refused.value.findings}
    with pytest.raises(UsageError, match="cross"):
        await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id, upgrade_type="same"))
    lab.world.stop(list(lab.world.nodes.values())[-1])
    with pytest.raises(RefusedError) as refused:
        await lab.submit()
    assert "cluster_healthy" in {finding.rule for finding in refused.value.findings}
    assert (await lab.service.tasks(lab.cluster.id)).total == 0
    assert lab.world.effects == []
    assert lab.settings == ({}, {}, set())


async def test_an_engine_that_does_not_start_fails_the_task_until_the_retry(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    second = lab.world.nodes[task.total[1]]
    second.starts = False
    failed = await lab.drive()
    assert failed.status is TaskStatus.FAILED
    row = failed.steps_of(second.name)[10]
    assert row.status is StepStatus.FAILED
    assert "exited before it responded" in row.desc
    assert "try again" in row.desc, "desc has the remedy"
    assert row.evidence["log"] == ["Unrecognized VM option 'Nonsense'"]
    assert failed.current == (second.name,)
    assert "sub-step 10 (Node start)" in (failed.fail_message or "")
    assert lab.settings == ({}, {}, set()), "the failed task restored the settings"
    second.starts = True
    assert (await lab.service.retry(task.id)).execute_times == 2
    again = await lab.service.retry(task.id)
    assert again.execute_times == 2, "a second request changes nothing"
    await lab.drive()
    await lab.assert_success(task.id)
    assert lab.effects_of("stop").count(second.name) == 1, "the retry continues at the failed sub-step"


async def test_the_task_fails_if_another_node_dies(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first, other = task.total[0], task.total[1]
    failed = await lab.drive(once(Event("acted", first, 10), lambda: lab.world.stop(lab.world.nodes[other])))
    assert failed.status is TaskStatus.FAILED
    row = failed.steps_of(first)[11]
    assert (row.status, row.evidence["missing"]) == (StepStatus.FAILED, [other])


@pytest.mark.parametrize(("order", "done"), [(3, 0), (8, 1)])
async def test_an_abort_first_finishes_a_stopped_node(lab: Lab, order: int, done: int) -> None:
    """A node that has not been stopped yet is left unchanged."""
    task = await lab.submit(Strategy.IN_PLACE)
    wanted = asyncio.Event()
    async with lab.driven(once(Event("begun", task.total[0], order), wanted.set)) as driving:
        await wanted.wait()
        await lab.service.abort(task.id)
        ended = await driving
    assert ended.status is (TaskStatus.PARTIAL_FAILED if done else TaskStatus.FAILED)
    assert "aborted on request" in (ended.fail_message or "")
    assert (ended.current, ended.completed) == ((), task.total[:done])
    assert {row.status for name in task.total[done:] for row in ended.steps_of(name)} == {StepStatus.WAITING}
    assert all(one.up for one in lab.world.nodes.values()), "all nodes run"
    assert lab.settings == ({}, {}, set())
    with pytest.raises(RefusedError):
        await lab.service.retry(task.id)


async def test_an_abort_first_finishes_a_node_that_a_crash_left_stopped(lab: Lab) -> None:
    """The crash happens before the shutdown is recorded in the journal."""
    task = await lab.submit()
    first = task.total[0]
    await lab.crash_at("acted", first, 6)
    assert not lab.world.nodes[first].up
    await lab.service.abort(task.id)
    ended = await lab.drive()
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, (first,))
    assert all(node.up for node in lab.world.nodes.values())
    assert lab.settings == ({}, {}, set())


async def test_an_aborted_failed_task_leaves_the_other_nodes_to_a_new_task(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    first, second, _ = task.total
    node = lab.world.nodes[second]
    node.starts = False
    why = (await lab.drive()).fail_message or ""
    aborted = await lab.service.abort(task.id)
    assert aborted.status is TaskStatus.PARTIAL_FAILED
    assert (aborted.fail_message or "").startswith(why)
    assert f"1 of 3 nodes run opensearch:3.4.0 ({first})" in (aborted.fail_message or "")
    assert (await lab.service.abort(task.id)).status is TaskStatus.PARTIAL_FAILED, "a second request changes nothing"
    with pytest.raises(RefusedError):
        await lab.service.retry(task.id)
    node.starts = True
    lab.world.start(node)
    await lab.clock.sleep(60)
    rest = await lab.submit(Strategy.IN_PLACE)
    assert {*rest.total} == {*task.total[1:]}


async def test_a_failure_after_an_abort_keeps_the_account_of_the_nodes(lab: Lab) -> None:
    task = await lab.submit(Strategy.IN_PLACE)
    second = lab.world.nodes[task.total[1]]
    wanted = asyncio.Event()
    async with lab.driven(once(Event("begun", second.name, 8), wanted.set)) as driving:
        await wanted.wait()
        second.starts = False
        await lab.service.abort(task.id)
        ended = await driving
    assert (ended.status, ended.shown_node) == (TaskStatus.PARTIAL_FAILED, second.name)
    assert "1 of 3 nodes run" in (ended.fail_message or "")


async def test_shardlift_keeps_the_settings_of_others(lab: Lab) -> None:
    """Another client changes one of the settings during the task.

    `tests/unit/execution/test_undo_log.py` covers all cases.
    """
    rate = "indices.recovery.max_bytes_per_sec"
    lab.world.transient[REBALANCE] = "replicas"
    lab.world.persistent |= {EXCLUDE_ID: "gone-node", rate: "80mb"}
    task = await lab.submit()
    excluded: list[str] = []
    rebalance: set[str] = set()

    def observer(event: Event) -> None:
        excluded.append(lab.world.persistent.get(EXCLUDE_ID, ""))
        if event == Event("journaled", task.total[0], 12):
            lab.world.transient[REBALANCE] = "primaries"
        if event.order == 5:
            rebalance.add(lab.world.transient[REBALANCE])

    assert (await lab.drive(observer)).status is TaskStatus.SUCCESS
    assert rebalance == {"none"}, "Shardlift sets it again for each node"
    assert lab.world.transient == {REBALANCE: "primaries"}
    assert lab.world.persistent == {EXCLUDE_ID: "gone-node", rate: "80mb"}
    assert all(value.split(",")[0] == "gone-node" for value in excluded)
    assert any(value.count(",") == 1 for value in excluded), "the exclusion had both nodes"


async def test_a_full_disk_does_not_fail_the_task(lab: Lab) -> None:
    """The task stays unchanged while database writes fail, so the next process can resume it as after a crash."""
    task = await lab.submit()
    database = lab.service.store.database
    real, full = database.write, False

    def fill() -> None:
        nonlocal full
        full = True

    def write_or_full(**more: bool):
        if full:
            raise StoreError("the database refused: database or disk is full", remedy="free space")
        return real(**more)

    database.write = write_or_full  # type: ignore[method-assign]
    rests = await lab.drive(once(Event("begun", task.total[0], 3), fill))
    assert rests.status is TaskStatus.RUNNING
    assert rests.steps_of(task.total[0])[3].status is StepStatus.RUNNING


async def test_a_locked_database_refuses_the_request_and_loses_nothing(lab: Lab) -> None:
    task = await lab.submit()
    path = lab.service.settings.database_path
    # Another process locks the file for longer than the timeout.
    blocker = sqlite3.connect(path, isolation_level=None)
    blocker.execute("BEGIN IMMEDIATE")
    with pytest.raises(StoreError, match="locked") as refused:
        await lab.service.abort(task.id)
    assert refused.value.remedy
    blocker.execute("ROLLBACK")
    blocker.close()
    assert await lab.task(task) == task
    assert sqlite3.connect(path).execute("PRAGMA integrity_check").fetchone() == ("ok",)


async def test_a_task_that_cannot_begin_names_its_first_node(lab: Lab) -> None:
    """Clients expect a FAILED task to have a current node and a start time for the failed sub-step."""
    await lab.submit()

    async def full(_image: object) -> None:
        raise DriverError("no space left for the image")

    lab.service.backend.driver("sim").prepare = full  # type: ignore[method-assign]
    failed = await lab.drive()
    assert (failed.status, failed.current) == (TaskStatus.FAILED, failed.total[:1])
    row = next(row for row in failed.steps if row.status is StepStatus.FAILED)
    assert (row.node, row.order, row.attempts) == (failed.total[0], 0, 1)
    assert row.begin is not None


@pytest.mark.parametrize(("work_s", "ends"), [(700, StepStatus.SUCCESS), (1, StepStatus.FAILED)])
async def test_rare_errors_do_not_end_work_that_takes_hours(lab: Lab, work_s: float, ends: StepStatus) -> None:
    task, errors = await lab.submit(), 0

    async def evacuate(_ctx: StepContext) -> Outcome:
        nonlocal errors
        await lab.clock.sleep(work_s)
        errors += 1
        if errors < 10:
            raise EngineError("no node could answer: no elected master", status=503)
        return Outcome("Done.")

    with step(SubStep.DATA_MIGRATION, evacuate), suppress(Crash):
        await lab.drive(once(Event("begun", task.total[0], SubStep.SAFETY_CHECK), Crash()))
    assert (await lab.task(task)).steps[0].status is ends
    assert errors == (10 if ends is StepStatus.SUCCESS else 5)
