"""Snapshots for an upgrade path that has the `snapshot` option.

One snapshot is taken before the first hop, and more are taken if later hops need them. Snapshot names are derived from
the job, so a retry after a crash finds the existing snapshot instead of creating a duplicate.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from shardlift.errors import BusyError, FencedError, RefusedError, ShardliftError
from shardlift.jobs.context import RETRY_DELAY_S, JobContext, format_error_with_remedy
from shardlift.messages.remedy import advise
from shardlift.model import Image, Severity, Snapshot, SnapshotState, Wait, WaitKind, get_next_window_start
from shardlift.model.job import Job
from shardlift.model.snapshot import VerificationStatus
from shardlift.planning.rules.backups import indices_backed_up
from shardlift.planning.rules.rollback_data import way_back_exists
from shardlift.store.database import StoreError

_POLL_S = 2.0
_SNAPSHOT_RULES = {indices_backed_up.id, way_back_exists.id}
_PER_HOP_MAX = 3  # if clients keep creating indices, the path waits for an operator instead of filling the repository
_INITIAL_MAX = 5
_MAX_AGE = timedelta(hours=1)


async def take_initial_snapshot(ctx: JobContext, job: Job) -> Wait | None:
    """Take a snapshot before the first hop, and wait until it is complete."""
    if job.task_ids or not job.request.snapshot or (image := ctx.find_next_image(job)) is None:
        return None
    name = _get_initial_name(job, 1)
    if wait := _check_maintenance_window(ctx, job) or await _ensure_snapshot(ctx, name, image):
        return wait
    existing = await _list_initial_snapshots(ctx, job)
    return await _ensure_snapshot(ctx, existing[-1].observed.name, image) if len(existing) > 1 else None


async def take_snapshot_after_rebuild(ctx: JobContext, job: Job) -> Wait | None:
    """Take another snapshot after a rebuild before the first hop, because the first one lacks the new indices."""
    if job.task_ids or not (job.request.snapshot and ctx.rebuilt) or (image := ctx.find_next_image(job)) is None:
        return None
    existing = await _list_initial_snapshots(ctx, job)
    return await start_snapshot(ctx, _get_initial_name(job, len(existing) + 1), image)


async def choose_fresh_snapshot_name(ctx: JobContext, job: Job) -> str | None:
    """Return the name for another snapshot if the first hop was blocked for so long that the last one is outdated."""
    existing = [] if job.task_ids or not job.request.snapshot else await _list_initial_snapshots(ctx, job)
    ended_at = existing[-1].observed.ended_at if 0 < len(existing) < _INITIAL_MAX else None
    is_outdated = ended_at is not None and ctx.get_time_from_now(0) - ended_at > _MAX_AGE
    return _get_initial_name(job, len(existing) + 1) if is_outdated else None


async def start_snapshot(ctx: JobContext, name: str, image: Image) -> Wait:
    return await _ensure_snapshot(ctx, name, image) or _make_snapshot_wait(ctx, name)


def _get_initial_name(job: Job, number: int) -> str:
    return f"before-{job.id[:8]}" + (f"-{number}" if number > 1 else "")


async def _list_initial_snapshots(ctx: JobContext, job: Job) -> list[Snapshot]:
    existing: list[Snapshot] = []
    while snapshot := await ctx.snapshots.find(ctx.cluster, _get_initial_name(job, len(existing) + 1)):
        existing.append(snapshot)
    return existing


async def finish_hop_snapshot(ctx: JobContext, job: Job) -> Wait | None:
    """Wait for the snapshot that `start_missing_snapshot` has started for the next hop, if any."""
    if not _needs_snapshot_before_each_hop(job) or (image := ctx.find_next_image(job)) is None:
        return None
    existing = await _list_existing_snapshots(ctx, job)
    return await _ensure_snapshot(ctx, existing[-1], image) if existing else None


async def start_missing_snapshot(ctx: JobContext, job: Job, image: Image, refusal: ShardliftError) -> Wait | None:
    """Start a snapshot if a missing backup is the only reason that the hop was refused.

    For example, a newly rebuilt index has no backup yet.
    """
    findings = refusal.findings if isinstance(refusal, RefusedError) else ()
    blocking = {finding.rule for finding in findings if finding.severity is Severity.BLOCK}
    if not (_needs_snapshot_before_each_hop(job) and blocking and blocking <= _SNAPSHOT_RULES):
        return None
    existing = await _list_existing_snapshots(ctx, job)
    name = next((candidate for candidate in _list_snapshot_names(job) if candidate not in existing), None)
    if name is None:
        return None
    return _check_maintenance_window(ctx, job) or await start_snapshot(ctx, name, image)


def _needs_snapshot_before_each_hop(job: Job) -> bool:
    request = job.request
    return request.snapshot and (request.backup_check or request.policy.downtime)


def _list_snapshot_names(job: Job) -> list[str]:
    return [f"before-{job.id[:8]}-hop{len(job.task_ids) + 1}-{number}" for number in range(1, _PER_HOP_MAX + 1)]


async def _list_existing_snapshots(ctx: JobContext, job: Job) -> list[str]:
    return [name for name in _list_snapshot_names(job) if await ctx.snapshots.find(ctx.cluster, name)]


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


def _make_snapshot_wait(ctx: JobContext, name: str) -> Wait:
    return Wait(WaitKind.OTHER, f"its snapshot {name} to finish", until=ctx.get_time_from_now(_POLL_S))


async def _ensure_snapshot(ctx: JobContext, name: str, image: Image) -> Wait | None:
    """Start the snapshot unless it exists. Return None once it is complete and usable."""
    soon = ctx.get_time_from_now(_POLL_S)
    description = f"Before the upgrade to {image.reference}"
    try:
        snapshot = await ctx.snapshots.find(ctx.cluster, name)
        snapshot = snapshot or await ctx.snapshots.create_snapshot_with_lease(
            ctx.journal.lease, ctx.cluster, name, description
        )
    except (FencedError, StoreError):
        raise
    except BusyError as error:
        return Wait(WaitKind.OTHER, f"its snapshot, which cannot start yet: {error.message}", until=soon)
    except ShardliftError as error:
        return ctx.make_blocked_hop_wait(
            image, "its snapshot cannot start: " + format_error_with_remedy(error), RETRY_DELAY_S
        )
    if snapshot.observed.state is SnapshotState.RUNNING:
        return replace(_make_snapshot_wait(ctx, name), until=soon)
    if snapshot.observed.unsafe:
        return ctx.make_blocked_hop_wait(
            image,
            advise(
                "its snapshot {} may reuse files from a rolled-back upgrade; remedy: run "
                "`shardlift snapshot rotate {}`",
                name,
                ctx.cluster.name,
            ),
            RETRY_DELAY_S,
        )
    discounted = snapshot.observed.verification is VerificationStatus.FAILED
    if snapshot.observed.state is SnapshotState.SUCCESS and not discounted:
        ctx.stages.append(f"Snapshot: {name} is complete")
        return None
    reason = advise(
        "its snapshot {} is {}; remedy: fix the cause, then run `shardlift snapshot delete {} {}` to take a new one",
        name,
        "in a repository that failed verification" if discounted else snapshot.observed.state,
        ctx.cluster.name,
        name,
    )
    return ctx.make_blocked_hop_wait(image, reason, RETRY_DELAY_S)
