"""Snapshots for an upgrade path with the `snapshot` option: one before the first hop, and more as hops need them.

Their names are derived from the job, so a crash never causes a duplicate snapshot.
"""

from __future__ import annotations

from dataclasses import replace

from shardlift.errors import BusyError, FencedError, RefusedError, ShardliftError
from shardlift.model import Image, Severity, SnapshotState, Wait, WaitKind, next_opening
from shardlift.model.job import Job
from shardlift.model.snapshot import VerificationStatus
from shardlift.planning.rules.backups import indices_backed_up
from shardlift.planning.rules.kept_files import way_back_exists
from shardlift.store.database import StoreError
from shardlift.text.remedy import advise
from shardlift.work.job_context import AGAIN_S, JobContext, with_remedy

_POLL_S = 2.0
_SNAPSHOT_RULES = {indices_backed_up.id, way_back_exists.id}
_PER_HOP_MAX = 3  # if clients keep creating indices, the path waits for an operator instead of filling the repository


async def snapshot_first(ctx: JobContext, job: Job) -> Wait | None:
    """Take a snapshot before the first hop, and wait until it is complete."""
    if job.task_ids or not job.request.snapshot or (image := ctx.next_image(job)) is None:
        return None
    return _wait_for_window(ctx, job) or await _take(ctx, f"before-{job.id[:8]}", image)


async def finish_hop_snapshot(ctx: JobContext, job: Job) -> Wait | None:
    """Wait for the snapshot that `start_missing_snapshot` has started for the next hop, if any."""
    if not _may_need_more(job) or (image := ctx.next_image(job)) is None:
        return None
    taken = await _list_taken(ctx, job)
    return await _take(ctx, taken[-1], image) if taken else None


async def start_missing_snapshot(ctx: JobContext, job: Job, image: Image, refusal: ShardliftError) -> Wait | None:
    """Start a snapshot if the hop was refused only because an index, such as a rebuilt one, has no backup."""
    findings = refusal.findings if isinstance(refusal, RefusedError) else ()
    blocking = {one.rule for one in findings if one.severity is Severity.BLOCK}
    if not (_may_need_more(job) and blocking and blocking <= _SNAPSHOT_RULES):
        return None
    taken = await _list_taken(ctx, job)
    name = next((one for one in _list_names(job) if one not in taken), None)
    if name is None:
        return None
    return _wait_for_window(ctx, job) or await _take(ctx, name, image) or _wait_for_end(ctx, name)


def _may_need_more(job: Job) -> bool:
    request = job.request
    return request.snapshot and (request.backup_check or request.policy.downtime)


def _list_names(job: Job) -> list[str]:
    return [f"before-{job.id[:8]}-hop{len(job.task_ids) + 1}-{number}" for number in range(1, _PER_HOP_MAX + 1)]


async def _list_taken(ctx: JobContext, job: Job) -> list[str]:
    return [name for name in _list_names(job) if await ctx.snapshots.find(ctx.cluster, name)]


def _wait_for_window(ctx: JobContext, job: Job) -> Wait | None:
    """Return a wait status if the maintenance window is closed, because a snapshot taken now would be outdated."""
    now = ctx.in_s(0)
    opens = next_opening(job.request.policy.windows, now)
    if opens <= now:
        return None
    reason = f"its maintenance window, which opens at {opens:%Y-%m-%d %H:%M} UTC; the snapshot is taken then"
    return Wait(WaitKind.OTHER, reason, {"window_opens": opens.isoformat()}, until=opens)


def _wait_for_end(ctx: JobContext, name: str) -> Wait:
    return Wait(WaitKind.OTHER, f"its snapshot {name} to finish", until=ctx.in_s(_POLL_S))


async def _take(ctx: JobContext, name: str, image: Image) -> Wait | None:
    """Start the snapshot unless it exists. Return None once it is complete and usable."""
    soon, description = ctx.in_s(_POLL_S), f"Before the upgrade to {image.reference}"
    try:
        found = await ctx.snapshots.find(ctx.cluster, name)
        found = found or await ctx.snapshots.create_under(ctx.journal.lease, ctx.cluster, name, description)
    except (FencedError, StoreError):
        raise
    except BusyError as error:
        return Wait(WaitKind.OTHER, f"its snapshot, which cannot start yet: {error.message}", until=soon)
    except ShardliftError as error:
        return ctx.blocked(image, "its snapshot cannot start: " + with_remedy(error), AGAIN_S)
    if found.seen.state is SnapshotState.RUNNING:
        return replace(_wait_for_end(ctx, name), until=soon)
    if found.seen.unsafe:
        return ctx.blocked(
            image,
            advise(
                "its snapshot {} may reuse files from a rolled-back upgrade; remedy: run "
                "`shardlift snapshot rotate {}`",
                name,
                ctx.cluster.name,
            ),
            AGAIN_S,
        )
    discounted = found.seen.verification is VerificationStatus.FAILED
    if found.seen.state is SnapshotState.SUCCESS and not discounted:
        return None
    reason = advise(
        "its snapshot {} is {}; remedy: fix the cause, then run `shardlift snapshot delete {} {}` to take a new one",
        name,
        "in a repository that failed verification" if discounted else found.seen.state,
        ctx.cluster.name,
        name,
    )
    return ctx.blocked(image, reason, AGAIN_S)
