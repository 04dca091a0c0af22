"""Tests for storing the task journal, operator requests and upgrade paths on each database, without an upgrade."""

from dataclasses import fields, replace
from datetime import timedelta

import pytest

from shardlift.errors import BusyError, RefusedError
from shardlift.model import (
    Policy,
    StepStatus,
    Strategy,
    SubStep,
    Task,
    TaskKind,
    TaskStatus,
    Wait,
    WaitKind,
    Window,
)
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.model.requests import RULE_FLAGS, UpgradeRequest, build_upgrade_intent
from shardlift.model.time_series import LoadCounters, Point, TimeSeries
from shardlift.store.controls import Approval, ControlStore, OutdatedControlError
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.store.journal import Journal, list_unrestored_settings, load_undo_log
from shardlift.store.time_series import load_series, write_series
from tests.support.clusters.samples import IMAGE, make_cluster
from tests.support.clusters.worlds import NEW, SimulationLab

pytestmark = pytest.mark.databases
VIRTUAL_TIME = True
RUNNING, WAITING, SUCCESS, FAILED = StepStatus.RUNNING, StepStatus.WAITING, StepStatus.SUCCESS, StepStatus.FAILED


async def submit_and_claim_task(lab: SimulationLab) -> tuple[Task, Journal]:
    """Submit a task, claim its cluster lease, and return the task and its journal."""
    task, lease = await lab.submit_upgrade(), await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    return task, Journal(lab.service.store.database, lease)


async def advance_to_step(journal: Journal, task: Task, node: str, order: int, status: StepStatus) -> None:
    """Mark the node's sub-steps before `order` as successful, and give sub-step `order` the given status."""
    now = journal.lease.clock.now()
    for at in range(order + 1):
        await journal.start_step(task.id, node, at, now)
        if at < order or status is not RUNNING:
            ended = SUCCESS if at < order else status
            await journal.end_step(task.id, node, at, status=ended, desc="", evidence={"at": at}, at=now)


async def load_step_statuses(lab: SimulationLab, task: Task, node: str) -> list[StepStatus]:
    return [row.status for row in (await lab.reload_task(task)).get_node_steps(node)]


async def test_sub_step_start_time_survives_crash_but_resets_on_retry(lab: SimulationLab) -> None:
    task, journal = await submit_and_claim_task(lab)
    first = task.total[0]
    await journal.start_step(task.id, first, 0, lab.clock.now())
    await journal.record_progress(task.id, first, 0, {"shards_left": 7})
    before = await lab.reload_task(task)
    assert (before.steps[0].status, before.steps[0].progress, before.steps[0].attempts) == (
        RUNNING,
        {"shards_left": 7},
        1,
    )
    await lab.clock.sleep(60)
    await journal.start_step(task.id, first, 0, lab.clock.now(), inherited_progress={"program": "x"})
    now = await lab.reload_task(task)
    assert (now.steps[0].begin, now.steps[0].progress, now.steps[0].attempts) == (
        before.steps[0].begin,
        {"program": "x"},
        2,
    )
    assert now.revision > before.revision

    await journal.end_step(task.id, first, 0, status=FAILED, desc="no", evidence={"a": 1}, at=lab.clock.now())
    await journal.end_task(task.id, TaskStatus.FAILED, "no", lab.clock.now())
    await lab.clock.sleep(7200)
    assert (await lab.service.retry(task.id)).execute_times == 2
    await journal.start_step(task.id, first, 0, lab.clock.now())
    reloaded = (await lab.reload_task(task)).steps[0]
    assert (reloaded.begin, reloaded.attempts, reloaded.evidence) == (lab.clock.now(), 3, {"a": 1})


@pytest.mark.parametrize(("order", "again"), [(1, range(2)), (6, range(7)), (10, [10])])
async def test_retry_repeats_earlier_steps_only_if_node_is_still_running(
    lab: SimulationLab, order: int, again: list[int]
) -> None:
    """A failure removes the allocation exclusion, so shard copies may have moved back to the node.

    The other nodes in the batch also start over.
    """
    task, journal = await submit_and_claim_task(lab)
    failed, sibling, done = task.total
    await advance_to_step(journal, task, done, 12, SUCCESS)
    await advance_to_step(journal, task, sibling, 3, SUCCESS)
    await advance_to_step(journal, task, failed, order, FAILED)
    await ControlStore(lab.service.store.database).pause(task.id)
    await journal.end_task(task.id, TaskStatus.FAILED, "no", lab.clock.now())
    retried = await lab.service.retry(task.id)
    assert (retried.status, retried.paused, retried.fail_message) == (TaskStatus.RUNNING, True, None)
    assert [at for at, status in enumerate(await load_step_statuses(lab, task, failed)) if status is WAITING] == [
        *again,
        *range(order + 1, 13),
    ]
    assert {*await load_step_statuses(lab, task, sibling)} == {WAITING}
    assert {*await load_step_statuses(lab, task, done)} == {SUCCESS}


async def test_retry_is_rejected_after_newer_task_changed_cluster(lab: SimulationLab, wording) -> None:
    """A script that retries every failed task must not be able to bring back an old version."""
    old, journal = await submit_and_claim_task(lab)
    await journal.end_task(old.id, TaskStatus.FAILED, "no", lab.clock.now())
    newer = await lab.submit_upgrade()
    with pytest.raises(BusyError):
        await lab.service.retry(old.id)
    await journal.end_task(newer.id, TaskStatus.SUCCESS, None, lab.clock.now())
    with pytest.raises(RefusedError) as raised:
        await lab.service.retry(old.id)
    assert raised.value.message == wording
    assert newer.id in raised.value.message
    assert (await lab.reload_task(old)).status is TaskStatus.FAILED


async def test_sub_steps_are_reset_after_manual_start_or_revert(lab: SimulationLab) -> None:
    task, journal = await submit_and_claim_task(lab)
    first = task.total[0]
    await advance_to_step(journal, task, first, 8, RUNNING)
    await journal.reopen_steps(task.id, [first], last=SubStep.NODE_SHUTDOWN)
    assert await load_step_statuses(lab, task, first) == [WAITING] * 7 + [SUCCESS] + [WAITING] * 5
    steps = (await lab.reload_task(task)).get_node_steps(first)
    assert (steps[0].attempts, steps[0].evidence, steps[8].begin is None) == (1, {"at": 0}, False)
    await journal.end_step(task.id, first, 8, status=FAILED, desc="no", evidence={}, at=lab.clock.now())
    await journal.record_node_revert(task.id, first)
    rows = (await lab.reload_task(task)).get_node_steps(first)
    assert [row.order for row in rows if row.status is not WAITING] == [8]
    assert [row.order for row in rows if row.begin is not None] == [8]


async def test_ending_task_also_ends_last_sub_step(lab: SimulationLab) -> None:
    task, journal = await submit_and_claim_task(lab)
    node, last = lab.cluster.nodes[0], task.total[-1]
    await journal.record_node_image(node.id, NEW.id, "zone-d")
    await journal.record_shard_recovery_bytes(task.id, [("a", 5)])
    await journal.start_step(task.id, last, 12, lab.clock.now())
    image = (NEW.id, str(NEW.engine), str(NEW.version))
    await journal.end_task(
        task.id, TaskStatus.SUCCESS, None, lab.clock.now(), cluster_image=image, last_step=(last, {"done": 1})
    )
    done, cluster = await lab.reload_task(task), await lab.service.load_cluster(lab.cluster.id)
    row = done.get_node_steps(last)[12]
    assert (done.status, row.status, row.end, row.evidence) == (TaskStatus.SUCCESS, SUCCESS, done.ended_at, {"done": 1})
    assert (cluster.image_id, cluster.version, cluster.busy_with) == (NEW.id, NEW.version, None)
    assert (cluster.get_node(node.name).image_id, cluster.get_node(node.name).zone) == (NEW.id, "zone-d")
    assert done.bytes_moved == 5


async def test_operator_requests_are_visible_to_running_task(lab: SimulationLab) -> None:
    task, journal = await submit_and_claim_task(lab)
    control = await journal.load_control_state(task.id)
    assert (control.aborting, control.paused, control.approved, control.policy) == (False, False, False, Policy())
    controls, at = ControlStore(lab.service.store.database), lab.clock.now()
    await controls.pause(task.id)
    await controls.change_policy(task.id, (), lambda _: Policy(by_hand=True), at, Approval(task.id))
    control = await journal.load_control_state(task.id)
    assert (control.paused, control.approved, control.policy) == (True, True, Policy(by_hand=True))

    opens = lab.clock.now() + timedelta(hours=1)
    await journal.mark_idle(task.id, Wait(WaitKind.WINDOW, "its window", until=opens), pause=False)
    waiting = await lab.reload_task(task)
    assert (waiting.at_rest, waiting.hold_until) == (True, opens)
    await journal.mark_active(task.id)
    await journal.record_wait(task.id, Wait(WaitKind.OTHER, "a response"))
    now = await lab.reload_task(task)
    assert (now.at_rest, now.hold_until, now.waits.reason) == (False, None, "a response")

    await controls.abort(task.id, TaskStatus.FAILED, "0 of 3", at)
    with pytest.raises(OutdatedControlError):
        await controls.abort(task.id, TaskStatus.FAILED, "0 of 3", at)
    assert (await journal.load_control_state(task.id)).aborting
    with pytest.raises(OutdatedControlError):
        await controls.change_policy(task.id, (), lambda _: Policy(), at)


async def test_undo_log_tracks_each_change_until_reverted(lab: SimulationLab) -> None:
    task, journal = await submit_and_claim_task(lab)
    database = lab.service.store.database
    for key in ("a.first", "b.second"):
        await journal.add_change(task.id, "value", layer="persistent", key=key, before=None, ours="1")
    second, first = await journal.list_unrestored_changes()
    assert (first.key, second.key, first.before, first.ours) == ("a.first", "b.second", None, "1")
    await journal.update_applied_value(first.id, "1,2")
    await journal.update_original_value(first.id, "0")
    await journal.mark_change_restored(second.id, "another client changed it")
    assert [(change.before, change.ours) for change in await journal.list_unrestored_changes()] == [("0", "1,2")]
    assert await list_unrestored_settings(database) == ((lab.cluster.id, task.id, "a.first"),)
    assert [(change.key, reverted) for change, reverted in await load_undo_log(database, task.id)] == [
        ("a.first", False),
        ("b.second", True),
    ]
    assert await journal.list_restored_settings(task.id) == (), "Shardlift left the other client's value in place"
    assert [await journal.has_setting_conflict(task.id, key) for key in ("a.first", "b.second")] == [False, True]
    await journal.mark_change_restored(first.id, "")
    assert await journal.list_restored_settings(task.id) == ("a.first",)
    assert await journal.load_node_addresses() == {node.address for node in lab.cluster.nodes}


async def test_tasks_are_listed_newest_first(lab: SimulationLab) -> None:
    old, journal = await submit_and_claim_task(lab)
    await journal.end_task(old.id, TaskStatus.SUCCESS, None, lab.clock.now())
    await lab.clock.sleep(60)
    since = lab.clock.now()
    new, store, cluster = await lab.submit_upgrade(), lab.service.store, lab.cluster
    total, tasks = await store.list_tasks(cluster.id, TaskKind.UPGRADING)
    assert (total, [task.id for task in tasks]) == (2, [new.id, old.id])
    total, (second,) = await store.list_tasks(cluster.id, start=2, limit=1)
    assert (total, second.id) == (2, old.id)
    revisions = {task.id: task.revision for task in tasks}
    assert await store.load_task_revisions(cluster.project_id, cluster.id, TaskKind.UPGRADING, 1, 10) == (2, revisions)
    assert await store.load_task_revisions("another", cluster.id, TaskKind.UPGRADING, 1, 10) is None
    assert {task.id for task in await store.load_tasks_by_id([old.id, "no such"])} == {old.id}
    assert (await store.load_latest_tasks([cluster.id]))[cluster.id].id == new.id
    assert [task.id for task in await store.list_recent_tasks(since)] == [new.id]
    assert [task.id for task in await store.list_running_tasks(cluster.id)] == [new.id]
    await journal.end_task(new.id, TaskStatus.SUCCESS, None, lab.clock.now())
    assert (await store.load_latest_tasks([cluster.id], brief=True))[cluster.id].steps == ()


async def test_cluster_can_be_replaced_only_while_idle(lab: SimulationLab) -> None:
    store, cluster = lab.service.store, lab.cluster
    moved = replace(cluster, nodes=tuple(replace(node, zone="zone-d") for node in cluster.nodes))
    await store.replace_cluster(moved)
    assert await store.list_zones(cluster.project_id) == {"zone-d"}
    assert await store.load_node_addresses() == {node.address for node in cluster.nodes}
    total, (listed,) = await store.list_clusters(cluster.project_id)
    assert (total, listed.nodes) == (1, moved.nodes)
    assert [name for _, name in await store.list_projects()] == ["lab"]
    await lab.submit_upgrade()
    with pytest.raises(BusyError):
        await store.replace_cluster(cluster)
    assert not await store.is_leased(cluster.id, lab.clock.now())


def make_job(lab: SimulationLab, name: str, hops: int = 1, **more: object) -> Job:
    request = UpgradeRequest(lab.cluster.id, NEW.id)
    job = Job(name * 32, lab.cluster.id, lab.cluster.project_id, JobKind.UPGRADE, request, lab.clock.now())
    return replace(job, images=(NEW.id,) * hops, **more)


async def list_clusters_with_due_jobs(lab: SimulationLab) -> frozenset[str]:
    return (await lab.service.leases.find_work(JobKind)).with_job


async def test_upgrade_path_advances_and_creates_next_task_in_one_transaction(lab: SimulationLab, wording) -> None:
    """The shared transaction prevents two racing processes from starting the same hop twice."""
    first, journal = await submit_and_claim_task(lab)
    at, jobs = lab.clock.now(), JobStore(lab.service.store.database)
    journal = JobJournal(lab.service.store.database, journal.lease)
    await journal.end_task(first.id, TaskStatus.SUCCESS, None, at)
    one, two, three = (replace(first, id=name * 32) for name in "abc")
    job = make_job(lab, "r", hops=3, task_ids=(one.id,))
    await jobs.add(job, first=one)
    with pytest.raises(BusyError) as raised:
        await journal.start_hop(job, two)
    assert raised.value.message == wording(name="task running")
    assert not await list_clusters_with_due_jobs(lab)
    await journal.end_task(one.id, TaskStatus.SUCCESS, None, at)
    with pytest.raises(BusyError) as raised:
        await jobs.add(replace(job, id="s" * 32), first=three)
    assert raised.value.message == wording(name="job running")
    assert await list_clusters_with_due_jobs(lab) == {lab.cluster.id}
    await journal.record_job_wait(job.id, Wait(WaitKind.HOP_BLOCKED, "new indices", until=at + timedelta(hours=1)))
    assert not await list_clusters_with_due_jobs(lab)
    await journal.start_hop(job, two)
    await journal.end_task(two.id, TaskStatus.SUCCESS, None, at)
    with pytest.raises(BusyError) as raised:
        await journal.start_hop(job, three)
    assert raised.value.message == wording(name="hop started")
    now = await jobs.get(job.id)
    assert (now.task_ids, now.waits) == ((one.id, two.id), None)
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 3, "the late process created no task"
    await jobs.abort(job.id, at)
    await journal.end_job(job.id, JobStatus.SUCCESS)
    assert (await jobs.get(job.id)).status is JobStatus.ABORTED
    with pytest.raises(BusyError) as raised:
        await journal.start_hop(now, three)
    assert raised.value.message == wording(name="job ended")


async def test_job_becomes_due_when_its_predecessor_ends(lab: SimulationLab) -> None:
    jobs, other = JobStore(lab.service.store.database), make_cluster(lab.cluster.project_id, IMAGE)
    await lab.service.store.add_cluster(replace(other, nodes=(replace(other.nodes[0], address="192.0.2.1"),)))
    first = make_job(lab, "r")
    await jobs.add(first, make_job(lab, "s", cluster_id=other.id, after=first.id))
    assert await list_clusters_with_due_jobs(lab) == {lab.cluster.id}
    await jobs.abort(first.id, lab.clock.now())
    assert await list_clusters_with_due_jobs(lab) == {other.id}


async def test_job_persists_all_request_options(lab: SimulationLab) -> None:
    policy = Policy(canary=True, windows=(Window.parse("mon 01:00-02:00"),), by_hand=True)
    options = {"agency": "a", "upgrade_type": "cross", "batch_size": 2, "policy": policy, "rehearse": False}
    options |= {"ignore_rules": ("known_faults",), "accepted_findings": ("0123",), "repository": "backups"}
    options |= {"confirmed_indices": ("books",)}
    flags = dict.fromkeys((*RULE_FLAGS, "needs_batches", "snapshot", "reindex", "system_indices"), True)
    request = UpgradeRequest(lab.cluster.id, NEW.id, Strategy.DRAIN, **options, **flags)
    unset = [field.name for field in fields(request) if getattr(request, field.name) == field.default]
    assert unset == ["via"], "give the new option a value; the job's images replace `via`"
    jobs, job = JobStore(lab.service.store.database), make_job(lab, "r", request=request)
    await jobs.add(job)
    assert await jobs.get(job.id) == job
    intent = build_upgrade_intent(lab.cluster, request)
    options = {field.name for field in fields(request)} - {
        "cluster_id",
        "image",
        "upgrade_type",
        "via",
        "reindex",
        "system_indices",
        "confirmed_indices",
    }
    assert {name: getattr(intent, name) for name in options} == {name: getattr(request, name) for name in options}


async def test_writing_time_series_overwrites_old_value_and_skips_missing_task(lab: SimulationLab) -> None:
    database, task = lab.service.store.database, await lab.submit_upgrade()
    series = TimeSeries(LoadCounters(1, 2)).add_point(Point(lab.clock.now(), LoadCounters(3, 4), 2**40))
    for value in (TimeSeries(), series):
        await write_series(database, {task.id: value, "gone": value})
    assert (await load_series(database, task.id), await load_series(database, "gone")) == (series, TimeSeries())
