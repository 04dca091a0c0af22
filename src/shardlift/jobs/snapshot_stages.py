"""Snapshots for an upgrade path that has the `snapshot` option.

Each irreversible step, which is a hop or a round of rebuilds, gets a snapshot once nothing else blocks it. If the step
is then delayed by more than an hour, it gets a new one.
"""

from collections.abc import Sequence
from datetime import timedelta

from shardlift.errors import BusyError, FencedError, RefusedError, ShardliftError
from shardlift.jobs.context import RETRY_DELAY_S, JobContext, format_error_with_remedy
from shardlift.jobs.snapshot_names import SnapshotStage, list_snapshot_names
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import Image, ObservedSnapshot, Severity, SnapshotState, Wait, WaitKind, get_next_window_start
from shardlift.model.job import Job
from shardlift.model.snapshot import VerificationStatus
from shardlift.model.stages import Stage
from shardlift.model.wait import STAGES
from shardlift.planning.rules.backups import indices_backed_up
from shardlift.planning.rules.hosts import index_compatible
from shardlift.planning.rules.rollback_data import way_back_exists
from shardlift.snapshots.listing import SnapshotLister
from shardlift.store.database import StoreError
from shardlift.store.snapshots import SnapshotStore

_POLL_S = 2.0
_SNAPSHOT_RULES = {indices_backed_up.id, way_back_exists.id}
_MAX_AGE = timedelta(hours=1)
_RUNNING_MAX = timedelta(days=2)
_SNAPSHOT = "snapshot"  # the evidence key of the wait for a running snapshot, which holds its name


async def finish_started_snapshots(ctx: JobContext, job: Job) -> Wait | None:
    """Read the snapshots that the job has started for its next hop, and wait until they are complete and usable."""
    if not job.request.snapshot or (image := ctx.find_next_image(job)) is None:
        return None
    if job.waits is not None and _SNAPSHOT in job.waits.evidence:
        finished = job.waits.evidence.get(STAGES)
        ctx.stages.extend(Stage.from_dicts(finished) if isinstance(finished, list) else ())
    try:
        ctx.own_snapshots.update(await _fetch_own_snapshots(ctx, job))
    except FencedError, StoreError:
        raise
    except ShardliftError as error:
        return _make_blocked_start_wait(ctx, image, error)
    for stage in SnapshotStage:
        for latest in _list_taken(ctx, job, stage)[-1:]:
            if (wait := _check_snapshot(ctx, latest, image)) is not None:
                return wait
            ctx.stages.append(Stage("Snapshot", f"{latest.name} is complete"))
    return None


def choose_due_snapshot(ctx: JobContext, job: Job, stage: SnapshotStage, *, may_repeat: bool = True) -> str | None:
    """Return the name of the snapshot that the stage needs now, or None if it has a recent one.

    An index that was created since does not make a snapshot outdated, because clients may never stop creating them.
    """
    if not job.request.snapshot:
        return None
    if taken := _list_taken(ctx, job, stage):
        ended_at = taken[-1].ended_at
        if not may_repeat or ended_at is None or ctx.get_time_from_now(0) - ended_at <= _MAX_AGE:
            return None
    return _find_next_name(ctx, job, stage)


async def take_snapshot_before_rebuild(ctx: JobContext, job: Job, image: Image, *, starts_now: bool) -> Wait | None:
    """Start the snapshot of the indices that the next hop cannot open, if it is due.

    `starts_now` is false if the path waits for an operator to replace them. That wait gets only one snapshot.
    """
    name = choose_due_snapshot(ctx, job, SnapshotStage.REBUILD, may_repeat=starts_now)
    if name is None:
        return None
    window = None if job.task_ids else _check_maintenance_window(ctx, job)
    return window or await _start_snapshot(ctx, name, image, f"Before the rebuild for {image.reference}")


async def take_snapshot_before_hop(ctx: JobContext, job: Job, image: Image, name: str) -> Wait:
    """Start the named snapshot as soon as the maintenance window is open."""
    description = f"Before the upgrade to {image.reference}"
    return _check_maintenance_window(ctx, job) or await _start_snapshot(ctx, name, image, description)


async def take_snapshot_for_refused_hop(
    ctx: JobContext, job: Job, image: Image, refusal: ShardliftError
) -> Wait | None:
    """Start a snapshot if the hop lacks only a backup, or if an operator must rebuild old indices next."""
    findings = refusal.findings if isinstance(refusal, RefusedError) else ()
    blocking = {finding.rule for finding in findings if finding.severity is Severity.BLOCK}
    if not (job.request.snapshot and blocking):
        return None
    if job.task_ids and blocking == {index_compatible.id}:
        return await take_snapshot_before_rebuild(ctx, job, image, starts_now=False)
    name = _find_next_name(ctx, job, SnapshotStage.NEW_INDICES) if blocking <= _SNAPSHOT_RULES else None
    return None if name is None else await take_snapshot_before_hop(ctx, job, image, name)


def _list_names(job: Job, stage: SnapshotStage) -> Sequence[str]:
    return list_snapshot_names(job, len(job.task_ids) + 1, stage)


async def _fetch_own_snapshots(ctx: JobContext, job: Job) -> dict[str, ObservedSnapshot]:
    names = {name for stage in SnapshotStage for name in _list_names(job, stage)}
    store = ctx.admission.store
    lister = SnapshotLister(store, SnapshotStore(store.database))
    async with ctx.admission.backend.open_engine(ctx.cluster) as engine:
        listed = await lister.list_snapshots(ctx.cluster, engine, names)
    return {entry.observed.name: entry.observed for entry in listed if entry.observed.name in names}


def _list_taken(ctx: JobContext, job: Job, stage: SnapshotStage) -> list[ObservedSnapshot]:
    return [ctx.own_snapshots[name] for name in _list_names(job, stage) if name in ctx.own_snapshots]


def _find_next_name(ctx: JobContext, job: Job, stage: SnapshotStage) -> str | None:
    """Return the name that follows the stage's latest snapshot, or None if the stage has reached its limit."""
    names = _list_names(job, stage)
    taken = _list_taken(ctx, job, stage)
    return next(iter(names[names.index(taken[-1].name) + 1 :] if taken else names), None)


def _check_maintenance_window(ctx: JobContext, job: Job) -> Wait | None:
    """Return a wait status if the maintenance window is closed, or None if it is open.

    A snapshot taken now would be outdated by the time the window opens.
    """
    now = ctx.get_time_from_now(0)
    opens = get_next_window_start(job.request.policy.windows, now)
    if opens <= now:
        return None
    reason = f"its maintenance window, which opens at {opens:%Y-%m-%d %H:%M} UTC; the snapshot is taken then"
    return Wait(WaitKind.OTHER, reason, {"window_opens": opens.isoformat()}, until=opens)


async def _start_snapshot(ctx: JobContext, name: str, image: Image, description: str) -> Wait:
    try:
        await ctx.snapshots.create_snapshot_with_lease(ctx.journal.lease, ctx.cluster, name, description)
    except FencedError, StoreError:
        raise
    except BusyError as error:
        reason = f"its snapshot, which cannot start yet: {error.message}"
        return Wait(WaitKind.OTHER, reason, until=ctx.get_time_from_now(_POLL_S))
    except ShardliftError as error:
        return _make_blocked_start_wait(ctx, image, error)
    return _make_snapshot_wait(ctx, name)


def _make_snapshot_wait(ctx: JobContext, name: str) -> Wait:
    return Wait(WaitKind.OTHER, f"its snapshot {name} to finish", {_SNAPSHOT: name}, ctx.get_time_from_now(_POLL_S))


def _make_blocked_start_wait(ctx: JobContext, image: Image, error: ShardliftError) -> Wait:
    reason = "its snapshot cannot start: " + format_error_with_remedy(error)
    return ctx.make_blocked_hop_wait(image, reason, RETRY_DELAY_S)


def _check_snapshot(ctx: JobContext, snapshot: ObservedSnapshot, image: Image) -> Wait | None:
    """Return why the job cannot rely on the snapshot yet, or None if it is complete and usable."""
    name = snapshot.name
    if snapshot.state is SnapshotState.RUNNING:
        if snapshot.started_at is None or ctx.get_time_from_now(0) - snapshot.started_at <= _RUNNING_MAX:
            return _make_snapshot_wait(ctx, name)
        reason = advise(
            "its snapshot {} has been running for more than two days; remedy: check its progress with {}",
            name,
            request("GET _snapshot/_status"),
        )
        return ctx.make_blocked_hop_wait(image, reason, RETRY_DELAY_S)
    discounted = snapshot.verification is VerificationStatus.FAILED
    if snapshot.unsafe:
        reason = advise(
            "its snapshot {} may reuse files from a rolled-back upgrade; remedy: run `shardlift snapshot rotate {}`",
            name,
            ctx.cluster.name,
        )
    elif snapshot.state is not SnapshotState.SUCCESS or discounted:
        reason = advise(
            "its snapshot {} is {}; remedy: fix the cause, then run `shardlift snapshot delete {} {}` to take a new "
            "one",
            name,
            "in a repository that failed verification" if discounted else snapshot.state,
            ctx.cluster.name,
            name,
        )
    else:
        return None
    return ctx.make_blocked_hop_wait(image, reason, RETRY_DELAY_S)
