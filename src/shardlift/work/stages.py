"""The job stages that start the hops of an upgrade path. See `path_snapshots` and `old_indices.py` for the others."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import partial

import structlog

from shardlift.errors import BusyError, DriverError, FencedError, RefusedError, ShardliftError
from shardlift.execution.context import AbortedError
from shardlift.execution.preparation import preparing
from shardlift.execution.supervision import supervised
from shardlift.model import Cluster, Finding, Image, Severity, TaskStatus, Wait, WaitKind
from shardlift.model.finding import FindingTag
from shardlift.model.job import Job, JobStatus
from shardlift.model.requests import upgrade_intent
from shardlift.planning.rules.lists import HOST_RULES
from shardlift.store.database import StoreError
from shardlift.text.remedy import Remedy, advise
from shardlift.work.job_context import AFTER_FAILURE_S, AGAIN_S, JobContext, with_remedy
from shardlift.work.path_snapshots import start_missing_snapshot

_REST_POLL_S = 10.0
_AFTER_HOST_ERROR_S = 300.0

_log = structlog.get_logger(__name__)


def queued_after(before: Cluster) -> Wait:
    """Build the wait status of an upgrade path that is queued behind another cluster's upgrade."""
    return Wait(WaitKind.QUEUE, f"the upgrade of {before.name} to succeed", {"before": before.name})


async def its_turn(ctx: JobContext, job: Job) -> Wait | None:
    """Wait for the previous job in the group, and abort if that job was aborted.

    A job that was only removed from the queue is skipped.

    Checks first: the status of that job. May run twice: it only records which job this one follows.
    """
    after = job.after
    while after is not None:
        before = await ctx.jobs.get(after)
        if before is None or (before.task_ids and (before.aborting or before.status is JobStatus.ABORTED)):
            raise AbortedError("the previous upgrade in its group was aborted")
        if before.status is JobStatus.RUNNING and not before.aborting:
            await ctx.journal.job_follows(job.id, after)
            return queued_after(await ctx.admission.store.cluster(before.cluster_id))
        after = before.after
    if job.after is not None:
        await ctx.journal.job_follows(job.id, None)
    return None


async def last_hop(ctx: JobContext, job: Job) -> Wait | None:
    """Wait until the previous hop's task has succeeded. Aborts the job if that task was aborted."""
    hop = job.last_hop
    if hop is None or (hop.status is TaskStatus.SUCCESS and ctx.next_image(job) is None):
        return None
    if hop.aborting:
        raise AbortedError("the task for its current hop was aborted")
    return None if hop.status is TaskStatus.SUCCESS else Wait(WaitKind.OTHER, "its last hop", until=ctx.in_s(AGAIN_S))


async def next_hop(ctx: JobContext, job: Job) -> Wait | None:
    """Admit the task for the next hop, with all options of the original request.

    Checks first: whether any hop remains. May run twice: one transaction stores the task and counts the hop.
    """
    if (image := ctx.next_image(job)) is None:
        return None
    if job.task_ids and ctx.cluster.kept is not None:
        return ctx.blocked(
            image,
            advise("an operator to finalize hop {}: `shardlift task finalize {}`", len(job.task_ids), ctx.cluster.name),
            AGAIN_S,
        )
    said: Wait | None = None

    async def tick() -> None:
        nonlocal said
        await ctx.unless_aborted(job)
        activities = ctx.admission.activities.of(job.cluster_id)
        if activities and (waits := preparing(activities)) != said:
            await ctx.journal.job_waits(job.id, waits)
            said = waits

    intent, keep = upgrade_intent(ctx.cluster, job.request), partial(ctx.journal.begin_hop, job)
    try:
        admitting = ctx.admission.admit(ctx.cluster, image, intent, keep=keep, lease=ctx.journal.lease)
        task = await supervised(admitting, tick)
    except (FencedError, StoreError, AbortedError):
        raise
    except ShardliftError as error:
        return await start_missing_snapshot(ctx, job, image, error) or _refused(ctx, job, image, error)
    _log.info("upgrade path continues", upgrade_path=job.id, hop=len(job.task_ids) + 1, task=task.id)
    return None


def _refused(ctx: JobContext, job: Job, image: Image, error: ShardliftError) -> Wait:
    findings = error.findings if isinstance(error, RefusedError) else ()
    blocking = [one for one in findings if one.severity is Severity.BLOCK]
    hop = f"hop {len(job.task_ids) + 1} to {image.reference}"
    reason = f"{hop} cannot start: " + with_remedy(error)
    if blocking:
        reason = f"{hop}, which cannot start. " + _describe_findings(blocking)
    if isinstance(error, BusyError):
        return Wait(WaitKind.OTHER, reason, until=ctx.in_s(AGAIN_S))
    evidence: dict[str, object] = {"findings": [one.as_dict() for one in blocking]}
    if passing := _passing(job, blocking):
        now = ctx.in_s(0)
        evidence["since"] = since = str((job.waits and job.waits.evidence.get("since")) or now.isoformat())
        if (now - datetime.fromisoformat(since)).total_seconds() < ctx.admission.settings.safety_timeout_s:
            reason = f"the cluster to stabilize before {hop}: {passing.reason}"
            return Wait(WaitKind.OTHER, reason, {"since": since}, ctx.in_s(_REST_POLL_S))
    prepared = {one.rule for one in blocking} & {rule.id for rule in HOST_RULES}
    again_s = AFTER_FAILURE_S if prepared else _AFTER_HOST_ERROR_S if isinstance(error, DriverError) else AGAIN_S
    return ctx.blocked(image, reason, again_s, **evidence)


def _describe_findings(blocking: Sequence[Finding]) -> Remedy:
    first = blocking[0]
    more = f". There are {len(blocking) - 1} more findings" if len(blocking) > 1 else ""
    cause = f"The rule {first.rule} reports for {first.subject} that {first.reason} ({first.evidence})"
    return Remedy(f"{cause}. Remedy: {first.remedy}{more}", first.commands)


def _passing(job: Job, blocking: Sequence[Finding]) -> Finding | None:
    """Return the first blocking finding if all are transient, such as rebalancing, or None if any needs an operator."""
    left = [one for one in blocking if not (job.request.reindex and one.rule == "index_compatible")]
    return left[0] if left and all(one.tag is FindingTag.PASSES_BY_ITSELF for one in left) else None
