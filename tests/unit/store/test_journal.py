"""Tests for storing the task journal, operator requests and upgrade paths on each database, without an upgrade."""

from __future__ import annotations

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
from shardlift.model.requests import RULE_FLAGS, UpgradeRequest, upgrade_intent
from shardlift.model.time_series import Point, Served, TimeSeries
from shardlift.store.jobs import JobJournal, JobStore
from shardlift.store.journal import Journal, changes_of, held_settings
from shardlift.store.store import set_policy
from shardlift.store.time_series import series_of, write_series
from tests.support.clusters.samples import IMAGE, make_cluster
from tests.support.clusters.worlds import NEW, Lab

pytestmark = pytest.mark.databases
VIRTUAL_TIME = True
RUNNING, WAITING, SUCCESS, FAILED = StepStatus.RUNNING, StepStatus.WAITING, StepStatus.SUCCESS, StepStatus.FAILED


async def begun(lab: Lab) -> tuple[Task, Journal]:
    """Submit a task, claim its cluster lease, and return the task and its journal."""
    task, lease = await lab.submit(), await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    return task, Journal(lab.service.store.database, lease)


async def reach(journal: Journal, task: Task, node: str, order: int, status: StepStatus) -> None:
    """Mark the node's sub-steps before `order` as successful, and give sub-step `order` the given status."""
    now = journal.lease.clock.now()
    for at in range(order + 1):
        await journal.begin_step(task.id, node, at, now)
        if at < order or status is not RUNNING:
            ended = SUCCESS if at < order else status
            await journal.end_step(task.id, node, at, status=ended, desc="", evidence={"at": at}, at=now)


async def statuses(lab: Lab, task: Task, node: str) -> list[StepStatus]:
    return [row.status for row in (await lab.task(task)).steps_of(node)]


async def test_a_sub_step_keeps_its_begin_in_a_crash_and_gets_a_new_one_with_a_retry(lab: Lab) -> None:
    task, journal = await begun(lab)
    first = task.total[0]
    await journal.begin_step(task.id, first, 0, lab.clock.now())
    await journal.progress(task.id, first, 0, {"shards_left": 7})
    before = await lab.task(task)
    assert (before.steps[0].status, before.steps[0].progress, before.steps[0].attempts) == (
        RUNNING,
        {"shards_left": 7},
        1,
    )
    await lab.clock.sleep(60)
    await journal.begin_step(task.id, first, 0, lab.clock.now(), kept={"program": "x"})
    now = await lab.task(task)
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
    await journal.begin_step(task.id, first, 0, lab.clock.now())
    again = (await lab.task(task)).steps[0]
    assert (again.begin, again.attempts, again.evidence) == (lab.clock.now(), 3, {"a": 1})


@pytest.mark.parametrize(("order", "again"), [(1, range(2)), (6, range(7)), (10, [10])])
async def test_a_retry_repeats_the_checks_of_a_running_node_but_not_the_stop(
    lab: Lab, order: int, again: list[int]
) -> None:
    """A failure removes the allocation exclusion, so shard copies may have moved back to the node.

    The other nodes in the batch also start over.
    """
    task, journal = await begun(lab)
    failed, mate, done = task.total
    await reach(journal, task, done, 12, SUCCESS)
    await reach(journal, task, mate, 3, SUCCESS)
    await reach(journal, task, failed, order, FAILED)
    await lab.service.pause(task.id)
    await journal.end_task(task.id, TaskStatus.FAILED, "no", lab.clock.now())
    retried = await lab.service.retry(task.id)
    assert (retried.status, retried.paused, retried.fail_message) == (TaskStatus.RUNNING, False, None)
    assert [at for at, status in enumerate(await statuses(lab, task, failed)) if status is WAITING] == [
        *again,
        *range(order + 1, 13),
    ]
    assert {*await statuses(lab, task, mate)} == {WAITING}
    assert {*await statuses(lab, task, done)} == {SUCCESS}


async def test_an_old_task_cannot_bring_back_an_old_version(lab: Lab) -> None:
    """A script that retries every failed task must not be able to bring back an old version."""
    old, journal = await begun(lab)
    await journal.end_task(old.id, TaskStatus.FAILED, "no", lab.clock.now())
    newer = await lab.submit()
    with pytest.raises(BusyError):
        await lab.service.retry(old.id)
    await journal.end_task(newer.id, TaskStatus.SUCCESS, None, lab.clock.now())
    with pytest.raises(RefusedError, match=f"the newer task {newer.id} has changed the cluster"):
        await lab.service.retry(old.id)
    assert (await lab.task(old)).status is TaskStatus.FAILED


async def test_a_node_that_someone_started_stops_again_and_one_that_went_back_begins_anew(lab: Lab) -> None:
    task, journal = await begun(lab)
    first = task.total[0]
    await reach(journal, task, first, 8, RUNNING)
    await journal.reopen(task.id, [first], last=SubStep.NODE_SHUTDOWN)
    assert await statuses(lab, task, first) == [WAITING] * 7 + [SUCCESS] + [WAITING] * 5
    kept = (await lab.task(task)).steps_of(first)
    assert (kept[0].attempts, kept[0].evidence, kept[8].begin is None) == (1, {"at": 0}, False)
    await journal.end_step(task.id, first, 8, status=FAILED, desc="no", evidence={}, at=lab.clock.now())
    await journal.returned(task.id, first)
    rows = (await lab.task(task)).steps_of(first)
    assert [row.order for row in rows if row.status is not WAITING] == [8]
    assert [row.order for row in rows if row.begin is not None] == [8]


async def test_the_last_sub_step_ends_with_the_task(lab: Lab) -> None:
    task, journal = await begun(lab)
    node, last = lab.cluster.nodes[0], task.total[-1]
    await journal.node_switched(node.id, NEW.id, "zone-d")
    await journal.add_recoveries(task.id, [("a", 5)])
    await journal.begin_step(task.id, last, 12, lab.clock.now())
    image = (NEW.id, str(NEW.engine), str(NEW.version))
    await journal.end_task(
        task.id, TaskStatus.SUCCESS, None, lab.clock.now(), cluster_image=image, last_step=(last, {"done": 1})
    )
    done, cluster = await lab.task(task), await lab.service.cluster(lab.cluster.id)
    row = done.steps_of(last)[12]
    assert (done.status, row.status, row.end, row.evidence) == (TaskStatus.SUCCESS, SUCCESS, done.ended_at, {"done": 1})
    assert (cluster.image_id, cluster.version, cluster.busy_with) == (NEW.id, NEW.version, None)
    assert (cluster.node(node.name).image_id, cluster.node(node.name).zone) == (NEW.id, "zone-d")
    assert done.bytes_moved == 5


async def test_what_people_want_reaches_the_running_task(lab: Lab) -> None:
    task, journal = await begun(lab)
    wanted = await journal.control(task.id)
    assert (wanted.aborting, wanted.paused, wanted.approved, wanted.policy) == (False, False, False, Policy())
    await lab.service.store.request(task.id, paused=True, approved=True)
    assert await set_policy(lab.service.store.database, task.id, lambda _: Policy(by_hand=True), approved=True)
    wanted = await journal.control(task.id)
    assert (wanted.paused, wanted.approved, wanted.policy) == (True, True, Policy(by_hand=True))

    opens = lab.clock.now() + timedelta(hours=1)
    await journal.rest(task.id, Wait(WaitKind.WINDOW, "its window", until=opens), pause=False)
    rests = await lab.task(task)
    assert (rests.at_rest, rests.hold_until) == (True, opens)
    await journal.mark_active(task.id)
    await journal.waiting(task.id, Wait(WaitKind.GATES, "an open gate"))
    now = await lab.task(task)
    assert (now.at_rest, now.hold_until, now.waits.reason) == (False, None, "an open gate")

    assert await lab.service.store.request_abort(task.id, TaskStatus.FAILED, "0 of 3")
    assert not await lab.service.store.request_abort(task.id, TaskStatus.FAILED, "0 of 3"), "it is being aborted"
    assert (await journal.control(task.id)).aborting
    assert not await set_policy(lab.service.store.database, task.id, lambda _: Policy(), approved=False)


async def test_the_undo_log_has_each_change_until_it_is_reverted(lab: Lab) -> None:
    task, journal = await begun(lab)
    database = lab.service.store.database
    for key in ("a.first", "b.second"):
        await journal.add_change(task.id, "value", layer="persistent", key=key, before=None, ours="1")
    second, first = await journal.open_changes()
    assert (first.key, second.key, first.before, first.ours) == ("a.first", "b.second", None, "1")
    await journal.change_ours(first.id, "1,2")
    await journal.change_before(first.id, "0")
    await journal.change_restored(second.id, "another client changed it")
    assert [(one.before, one.ours) for one in await journal.open_changes()] == [("0", "1,2")]
    assert await held_settings(database) == ((lab.cluster.id, task.id, "a.first"),)
    assert [(one.key, reverted) for one, reverted in await changes_of(database, task.id)] == [
        ("a.first", False),
        ("b.second", True),
    ]
    assert await journal.restored_keys(task.id) == (), "Shardlift left the other client's value in place"
    assert [await journal.disputed(task.id, key) for key in ("a.first", "b.second")] == [False, True]
    await journal.change_restored(first.id, "")
    assert await journal.restored_keys(task.id) == ("a.first",)
    assert await journal.addresses() == {node.address for node in lab.cluster.nodes}


async def test_the_list_of_tasks_has_the_newest_first(lab: Lab) -> None:
    old, journal = await begun(lab)
    await journal.end_task(old.id, TaskStatus.SUCCESS, None, lab.clock.now())
    await lab.clock.sleep(60)
    since = lab.clock.now()
    new, store, cluster = await lab.submit(), lab.service.store, lab.cluster
    total, tasks = await store.tasks(cluster.id, TaskKind.UPGRADING)
    assert (total, [one.id for one in tasks]) == (2, [new.id, old.id])
    total, (second,) = await store.tasks(cluster.id, start=2, limit=1)
    assert (total, second.id) == (2, old.id)
    revisions = {one.id: one.revision for one in tasks}
    assert await store.revisions(cluster.project_id, cluster.id, TaskKind.UPGRADING, 1, 10) == (2, revisions)
    assert await store.revisions("another", cluster.id, TaskKind.UPGRADING, 1, 10) is None
    assert {one.id for one in await store.known_tasks([old.id, "no such"])} == {old.id}
    assert (await store.newest_tasks([cluster.id]))[cluster.id].id == new.id
    assert [one.id for one in await store.recent_tasks(since)] == [new.id]
    assert [one.id for one in await store.running_tasks(cluster.id)] == [new.id]
    await journal.end_task(new.id, TaskStatus.SUCCESS, None, lab.clock.now())
    assert (await store.newest_tasks([cluster.id], brief=True))[cluster.id].steps == ()


async def test_a_cluster_is_written_anew_only_while_it_is_idle(lab: Lab) -> None:
    store, cluster = lab.service.store, lab.cluster
    moved = replace(cluster, nodes=tuple(replace(node, zone="zone-d") for node in cluster.nodes))
    await store.replace_cluster(moved)
    assert await store.zones(cluster.project_id) == {"zone-d"}
    assert await store.addresses() == {node.address for node in cluster.nodes}
    total, (found,) = await store.clusters(cluster.project_id)
    assert (total, found.nodes) == (1, moved.nodes)
    assert [name for _, name in await store.projects()] == ["lab"]
    await lab.submit()
    with pytest.raises(BusyError):
        await store.replace_cluster(cluster)
    assert not await store.is_leased(cluster.id, lab.clock.now())


def new_job(lab: Lab, name: str, hops: int = 1, **more: object) -> Job:
    request = UpgradeRequest(lab.cluster.id, NEW.id)
    job = Job(name * 32, lab.cluster.id, lab.cluster.project_id, JobKind.UPGRADE, request, lab.clock.now())
    return replace(job, images=(NEW.id,) * hops, **more)


async def due(lab: Lab) -> frozenset[str]:
    return (await lab.service.leases.work(JobKind)).with_job


async def test_a_hop_and_its_task_begin_in_one_transaction(lab: Lab) -> None:
    """The shared transaction prevents two racing processes from starting the same hop twice."""
    first, journal = await begun(lab)
    at, jobs = lab.clock.now(), JobStore(lab.service.store.database)
    journal = JobJournal(lab.service.store.database, journal.lease)
    await journal.end_task(first.id, TaskStatus.SUCCESS, None, at)
    one, two, three = (replace(first, id=name * 32) for name in "abc")
    job = new_job(lab, "r", hops=3, task_ids=(one.id,))
    await jobs.add(job, first=one)
    with pytest.raises(BusyError, match="another task is running"):
        await journal.begin_hop(job, two)
    assert not await due(lab)
    await journal.end_task(one.id, TaskStatus.SUCCESS, None, at)
    with pytest.raises(BusyError, match=r"multi-hop upgrade of .* is already in progress"):
        await jobs.add(replace(job, id="s" * 32), first=three)
    assert await due(lab) == {lab.cluster.id}
    await journal.job_waits(job.id, Wait(WaitKind.HOP_BLOCKED, "new indices", until=at + timedelta(hours=1)))
    assert not await due(lab)
    await journal.begin_hop(job, two)
    await journal.end_task(two.id, TaskStatus.SUCCESS, None, at)
    with pytest.raises(BusyError, match="has already started"):
        await journal.begin_hop(job, three)
    now = await jobs.get(job.id)
    assert (now.task_ids, now.waits) == ((one.id, two.id), None)
    assert (await lab.service.tasks(lab.cluster.id)).total == 3, "no task of the process that came later"
    await jobs.abort(job.id, at)
    await journal.end_job(job.id, JobStatus.SUCCESS)
    assert (await jobs.get(job.id)).status is JobStatus.ABORTED
    with pytest.raises(BusyError, match="no longer active"):
        await journal.begin_hop(now, three)


async def test_a_job_is_due_once_the_one_before_it_has_ended(lab: Lab) -> None:
    jobs, other = JobStore(lab.service.store.database), make_cluster(lab.cluster.project_id, IMAGE)
    await lab.service.store.add_cluster(replace(other, nodes=(replace(other.nodes[0], address="192.0.2.1"),)))
    first = new_job(lab, "r")
    await jobs.add(first, new_job(lab, "s", cluster_id=other.id, after=first.id))
    assert await due(lab) == {lab.cluster.id}
    await jobs.abort(first.id, lab.clock.now())
    assert await due(lab) == {other.id}


async def test_a_job_keeps_each_option_of_its_request(lab: Lab) -> None:
    policy = Policy(canary=True, windows=(Window.parse("mon 01:00-02:00"),), by_hand=True)
    options = {"agency": "a", "upgrade_type": "cross", "batch_size": 2, "policy": policy, "rehearse": False}
    flags = dict.fromkeys((*RULE_FLAGS, "needs_batches", "snapshot", "reindex"), True)
    request = UpgradeRequest(lab.cluster.id, NEW.id, Strategy.DRAIN, **options, **flags)
    unset = [one.name for one in fields(request) if getattr(request, one.name) == one.default]
    assert unset == ["via"], "give the new option a value; the job's images replace `via`"
    jobs, job = JobStore(lab.service.store.database), new_job(lab, "r", request=request)
    await jobs.add(job)
    assert await jobs.get(job.id) == job
    intent = upgrade_intent(lab.cluster, request)
    options = {one.name for one in fields(request)} - {
        "cluster_id",
        "image",
        "upgrade_type",
        "via",
        "snapshot",
        "reindex",
    }
    assert {name: getattr(intent, name) for name in options} == {name: getattr(request, name) for name in options}


async def test_a_series_is_replaced_and_needs_its_task(lab: Lab) -> None:
    database, task = lab.service.store.database, await lab.submit()
    series = TimeSeries(Served(1, 2)).with_point(Point(lab.clock.now(), Served(3, 4), 2**40))
    for one in (TimeSeries(), series):
        await write_series(database, {task.id: one, "gone": one})
    assert (await series_of(database, task.id), await series_of(database, "gone")) == (series, TimeSeries())
