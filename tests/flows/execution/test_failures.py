"""Tests that a failed task reports the cause, reverts all settings, and can be retried or aborted."""

import asyncio
import sqlite3
from contextlib import suppress

import pytest

from shardlift.errors import BusyError, DriverError, EngineError, RefusedError, UsageError
from shardlift.execution.context import StepContext, StepResult
from shardlift.execution.executor import StepEvent
from shardlift.model import EXCLUDE_ID, REBALANCE, StepStatus, Strategy, SubStep, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.store.database import StoreError
from tests.support.clusters.mutations import patch_step
from tests.support.clusters.worlds import NEW, OLD, Crash, SimulationLab, trigger_once

VIRTUAL_TIME = True


async def test_failure_cleanup_resumes_after_crash(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    lab.world.nodes[task.total[0]].starts = False

    def crash(when: str, what: str, _where: str) -> None:
        if (when, what) == ("before", "put_setting") and lab.list_affected_nodes("start"):
            raise Crash

    lab.fault = crash
    with pytest.raises(Crash):
        assert (await lab.run_tasks()).status is TaskStatus.RUNNING
    lab.fault = lambda *_point: None
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    assert lab.settings == ({}, {}, set())
    assert lab.list_affected_nodes("start").count(task.total[0]) == 1


async def test_cluster_allows_only_one_running_task(lab: SimulationLab) -> None:
    await lab.submit_upgrade()
    with pytest.raises(BusyError):
        await lab.submit_upgrade()
    with pytest.raises(BusyError):
        await lab.service.delete_cluster(lab.cluster.id)


async def test_concurrent_requests_create_only_one_task(lab: SimulationLab) -> None:
    results = await asyncio.gather(*(lab.submit_upgrade() for _ in range(5)), return_exceptions=True)
    assert sum(not isinstance(result, BaseException) for result in results) == 1
    assert all(isinstance(result, BusyError) for result in results if isinstance(result, BaseException))
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 1


@pytest.mark.lab(replicas=0)
async def test_rejected_upgrade_request_changes_nothing(lab: SimulationLab) -> None:
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade(Strategy.IN_PLACE)
    assert {finding.rule for finding in refused.value.findings} == {"last_started_copy"}
    assert all(finding.remedy and finding.evidence for finding in refused.value.findings)
    with pytest.raises(RefusedError) as refused:
        await lab.service.upgrade(UpgradeRequest(lab.cluster.id, OLD.id))
    assert "target_differs" in {finding.rule for finding in refused.value.findings}
    with pytest.raises(UsageError) as raised:
        await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id, upgrade_type="same"))
    assert (raised.value.field, raised.value.value) == ("upgrade_type", "same")
    assert "cross" in raised.value.message
    lab.world.stop(list(lab.world.nodes.values())[-1])
    with pytest.raises(RefusedError) as refused:
        await lab.submit_upgrade()
    assert "cluster_healthy" in {finding.rule for finding in refused.value.findings}
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 0
    assert lab.world.effects == []
    assert lab.settings == ({}, {}, set())


@pytest.mark.slow
async def test_node_start_failure_fails_task_and_retry_resumes_it(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    second = lab.world.nodes[task.total[1]]
    second.starts = False
    failed = await lab.run_tasks()
    assert failed.status is TaskStatus.FAILED
    row = failed.get_node_steps(second.name)[10]
    assert row.status is StepStatus.FAILED
    assert row.evidence["remedy"] in row.desc
    assert row.evidence["log"] == ["Unrecognized VM option 'Nonsense'"]
    assert failed.current == (second.name,)
    assert row.evidence["error"] in row.desc
    assert failed.fail_message == wording
    assert lab.settings == ({}, {}, set()), "the failed task restored the settings"
    second.starts = True
    assert (await lab.service.retry(task.id)).execute_times == 2
    retried = await lab.service.retry(task.id)
    assert retried.execute_times == 2, "a second request changes nothing"
    await lab.run_tasks()
    await lab.assert_success(task.id)
    assert lab.list_affected_nodes("stop").count(second.name) == 1, "the retry continues at the failed sub-step"


@pytest.mark.slow
async def test_task_fails_if_another_node_dies(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first, other = task.total[0], task.total[1]
    failed = await lab.run_tasks(
        trigger_once(StepEvent("acted", first, 10), lambda: lab.world.stop(lab.world.nodes[other]))
    )
    assert failed.status is TaskStatus.FAILED
    row = failed.get_node_steps(first)[11]
    assert (row.status, row.evidence["missing"]) == (StepStatus.FAILED, [other])


@pytest.mark.parametrize(("order", "done"), [(3, 0), (8, 1)])
async def test_abort_finishes_upgrading_stopped_node(lab: SimulationLab, order: int, done: int, wording) -> None:
    """A node that has not been stopped yet is left unchanged."""
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    reached = asyncio.Event()
    async with lab.run_tasks_in_background(
        trigger_once(StepEvent("begun", task.total[0], order), reached.set)
    ) as driving:
        await reached.wait()
        await lab.service.abort(task.id)
        ended = await driving
    assert ended.status is (TaskStatus.PARTIAL_FAILED if done else TaskStatus.FAILED)
    assert ended.fail_message == wording
    assert (ended.current, ended.completed) == ((), task.total[:done])
    assert {row.status for name in task.total[done:] for row in ended.get_node_steps(name)} == {StepStatus.WAITING}
    assert all(node.up for node in lab.world.nodes.values()), "all nodes are running"
    assert lab.settings == ({}, {}, set())
    with pytest.raises(RefusedError):
        await lab.service.retry(task.id)


async def test_abort_finishes_upgrading_node_stopped_before_crash(lab: SimulationLab) -> None:
    """The crash happens before the shutdown is recorded in the journal."""
    task = await lab.submit_upgrade()
    first = task.total[0]
    await lab.crash_at_event("acted", first, 6)
    assert not lab.world.nodes[first].up
    await lab.service.abort(task.id)
    ended = await lab.run_tasks()
    assert (ended.status, ended.completed) == (TaskStatus.PARTIAL_FAILED, (first,))
    assert all(node.up for node in lab.world.nodes.values())
    assert lab.settings == ({}, {}, set())


@pytest.mark.slow
async def test_new_task_covers_remaining_nodes_after_abort(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    first, second, _ = task.total
    node = lab.world.nodes[second]
    node.starts = False
    reason = (await lab.run_tasks()).fail_message or ""
    aborted = await lab.service.abort(task.id)
    assert aborted.status is TaskStatus.PARTIAL_FAILED
    assert (aborted.fail_message or "").startswith(reason)
    outcome = aborted.fail_message.removeprefix(reason)
    assert f"opensearch:3.4.0 ({first})" in outcome
    assert outcome == wording
    assert (await lab.service.abort(task.id)).status is TaskStatus.PARTIAL_FAILED, "a second request changes nothing"
    with pytest.raises(RefusedError):
        await lab.service.retry(task.id)
    node.starts = True
    lab.world.start(node)
    await lab.clock.sleep(60)
    rest = await lab.submit_upgrade(Strategy.IN_PLACE)
    assert {*rest.total} == {*task.total[1:]}


@pytest.mark.slow
async def test_failure_during_abort_still_reports_upgraded_nodes(lab: SimulationLab, wording) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    second = lab.world.nodes[task.total[1]]
    reached = asyncio.Event()
    async with lab.run_tasks_in_background(trigger_once(StepEvent("begun", second.name, 8), reached.set)) as driving:
        await reached.wait()
        second.starts = False
        await lab.service.abort(task.id)
        ended = await driving
    assert (ended.status, ended.displayed_node) == (TaskStatus.PARTIAL_FAILED, second.name)
    assert task.total[0] in ended.fail_message
    assert ended.fail_message == wording


@pytest.mark.slow
async def test_task_preserves_settings_of_other_clients(lab: SimulationLab) -> None:
    """Another client changes one of the settings during the task.

    `tests/unit/execution/test_undo_log.py` covers all cases.
    """
    rate = "indices.recovery.max_bytes_per_sec"
    lab.world.transient[REBALANCE] = "replicas"
    lab.world.persistent |= {EXCLUDE_ID: "gone-node", rate: "80mb"}
    task = await lab.submit_upgrade()
    excluded: list[str] = []
    rebalance: set[str] = set()

    def observe_and_change_settings(event: StepEvent) -> None:
        excluded.append(lab.world.persistent.get(EXCLUDE_ID, ""))
        if event == StepEvent("journaled", task.total[0], 12):
            lab.world.transient[REBALANCE] = "primaries"
        if event.order == 5:
            rebalance.add(lab.world.transient[REBALANCE])

    assert (await lab.run_tasks(observe_and_change_settings)).status is TaskStatus.SUCCESS
    assert rebalance == {"none"}, "Shardlift sets it again for each node"
    assert lab.world.transient == {REBALANCE: "primaries"}
    assert lab.world.persistent == {EXCLUDE_ID: "gone-node", rate: "80mb"}
    assert all(value.split(",")[0] == "gone-node" for value in excluded)
    assert any(value.count(",") == 1 for value in excluded), "the exclusion listed both nodes"


async def test_full_database_disk_does_not_fail_task(lab: SimulationLab) -> None:
    """The task stays unchanged while database writes fail, so the next process can resume it as after a crash."""
    task = await lab.submit_upgrade()
    database = lab.service.store.database
    real, full = database.write, False

    def fill_disk() -> None:
        nonlocal full
        full = True

    def write_unless_full(**more: bool):
        if full:
            raise StoreError("the database refused: database or disk is full", remedy="free space")
        return real(**more)

    database.write = write_unless_full  # type: ignore[method-assign]
    stalled = await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], 3), fill_disk))
    assert stalled.status is TaskStatus.RUNNING
    assert stalled.get_node_steps(task.total[0])[3].status is StepStatus.RUNNING


async def test_request_fails_cleanly_when_database_is_locked(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade()
    path = lab.service.settings.database_path
    # Another process locks the file for longer than the timeout.
    blocker = sqlite3.connect(path, isolation_level=None)
    blocker.execute("BEGIN IMMEDIATE")
    with pytest.raises(StoreError, match="locked") as refused:
        await lab.service.abort(task.id)
    assert refused.value.remedy
    blocker.execute("ROLLBACK")
    blocker.close()
    assert await lab.reload_task(task) == task
    assert sqlite3.connect(path).execute("PRAGMA integrity_check").fetchone() == ("ok",)


async def test_task_that_fails_to_start_reports_its_first_node(lab: SimulationLab) -> None:
    """Clients expect a FAILED task to have a current node and a start time for the failed sub-step."""
    await lab.submit_upgrade()

    async def raise_disk_full(_image: object) -> None:
        raise DriverError("no space left for the image")

    lab.service.backend.get_driver("sim").prepare_image = raise_disk_full  # type: ignore[method-assign]
    failed = await lab.run_tasks()
    assert (failed.status, failed.current) == (TaskStatus.FAILED, failed.total[:1])
    row = next(row for row in failed.steps if row.status is StepStatus.FAILED)
    assert (row.node, row.order, row.attempts) == (failed.total[0], 0, 1)
    assert row.begin is not None


@pytest.mark.parametrize(("work_s", "ends"), [(700, StepStatus.SUCCESS), (1, StepStatus.FAILED)])
async def test_infrequent_errors_do_not_fail_long_running_step(
    lab: SimulationLab, work_s: float, ends: StepStatus
) -> None:
    task, errors = await lab.submit_upgrade(), 0

    async def evacuate(_ctx: StepContext) -> StepResult:
        nonlocal errors
        await lab.clock.sleep(work_s)
        errors += 1
        if errors < 10:
            raise EngineError("no node could answer: no elected master", status=503)
        return StepResult("Done.")

    with patch_step(SubStep.DATA_MIGRATION, evacuate), suppress(Crash):
        await lab.run_tasks(trigger_once(StepEvent("begun", task.total[0], SubStep.SAFETY_CHECK), Crash()))
    assert (await lab.reload_task(task)).steps[0].status is ends
    assert errors == (10 if ends is StepStatus.SUCCESS else 5)
