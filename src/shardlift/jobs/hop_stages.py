"""The job stages that start an upgrade path's hops. `runner/job_processor.py` lists all stages."""

from collections.abc import Sequence
from functools import partial

import structlog

from shardlift.errors import BusyError, DriverError, FencedError, RefusedError, ShardliftError
from shardlift.execution.context import AbortedError
from shardlift.execution.preparation import describe_preparation_wait
from shardlift.execution.supervision import run_supervised
from shardlift.jobs.context import (
    ABORT_TO_CHANGE_OPTIONS,
    LONG_RETRY_DELAY_S,
    RETRY_DELAY_S,
    JobContext,
    format_error_with_remedy,
)
from shardlift.jobs.holds import raise_if_paused
from shardlift.messages.remedy import Remedy, advise
from shardlift.model import Cluster, Finding, Image, Severity, TaskStatus, Wait, WaitKind
from shardlift.model.finding import FindingTag
from shardlift.model.job import Job, JobStatus
from shardlift.model.requests import build_upgrade_intent
from shardlift.planning.rules.fresh_snapshot import snapshot_possible
from shardlift.planning.rules.registry import HOST_RULES
from shardlift.store.database import StoreError

_STABILITY_POLL_S = 10.0
_HOST_RETRY_DELAY_S = 300.0

_log = structlog.get_logger(__name__)


def make_queue_wait(previous: Cluster) -> Wait:
    """Build the wait status of an upgrade path that is queued behind another cluster's upgrade."""
    return Wait(WaitKind.QUEUE, f"the upgrade of {previous.name} to succeed", {"before": previous.name})


async def wait_for_previous_job(ctx: JobContext, job: Job) -> Wait | None:
    """Wait for the previous job in the group, and abort this job if that one was aborted.

    Checks first: the status of the previous job. May run twice: the only write removes this job's predecessor.
    """
    if job.after is None:
        return None
    previous = await ctx.jobs.get(job.after)
    if previous is None or previous.aborting or previous.status is JobStatus.ABORTED:
        raise AbortedError("the previous upgrade in its group was aborted")
    if previous.status is JobStatus.RUNNING:
        return make_queue_wait(await ctx.admission.store.load_cluster(previous.cluster_id))
    await ctx.journal.leave_queue(job.id)
    return None


async def wait_for_previous_hop(ctx: JobContext, job: Job) -> Wait | None:
    """Wait until the previous hop's task has succeeded. Aborts the job if that task was aborted."""
    hop = job.last_hop
    if hop is None or (hop.status is TaskStatus.SUCCESS and ctx.find_next_image(job) is None):
        return None
    if hop.aborting:
        raise AbortedError("the task for its current hop was aborted")
    return (
        None
        if hop.status is TaskStatus.SUCCESS
        else Wait(WaitKind.OTHER, "its current task", until=ctx.get_time_from_now(RETRY_DELAY_S))
    )


async def wait_for_resume(ctx: JobContext, job: Job) -> None:
    """Stop a paused path before its next hop. One that is rebuilding stops before its next index instead."""
    if not job.rebuilds and ctx.find_next_image(job) is not None:
        await raise_if_paused(ctx, job)


async def start_next_hop(ctx: JobContext, job: Job) -> Wait | None:
    """Admit the task for the next hop, with all options of the original request.

    Checks first: whether any hop remains. May run twice: one transaction stores the task and counts the hop.
    """
    if (image := ctx.find_next_image(job)) is None:
        return None
    if job.task_ids and ctx.cluster.kept is not None:
        return ctx.make_blocked_hop_wait(
            image,
            advise("an operator to finalize hop {}: `shardlift task finalize {}`", len(job.task_ids), ctx.cluster.name),
            RETRY_DELAY_S,
        )
    reported: Wait | None = None

    async def update_progress() -> None:
        nonlocal reported
        await ctx.reload(job)
        progress = ctx.admission.activities.get_progress(job.cluster_id)
        if progress.activities and (waits := describe_preparation_wait(progress)) != reported:
            await ctx.journal.record_job_wait(job.id, waits)
            reported = waits

    await raise_if_paused(ctx, job)
    job = await ctx.reload(job)  # with the results of a rebuild that has just finished
    intent = build_upgrade_intent(ctx.cluster, job.request)
    save_task = partial(ctx.journal.start_hop, job)
    try:
        admitting = ctx.admission.admit_task(
            ctx.cluster, image, intent, save_task=save_task, lease=ctx.journal.lease, stages=ctx.stages
        )
        task = await run_supervised(admitting, update_progress)
    except FencedError, StoreError, AbortedError:
        raise
    except ShardliftError as error:
        return _handle_refused_hop(ctx, job, image, error)
    _log.info("upgrade path continues", upgrade_path=job.id, hop=len(job.task_ids) + 1, task=task.id)
    return None


def _handle_refused_hop(ctx: JobContext, job: Job, image: Image, error: ShardliftError) -> Wait:
    findings = error.findings if isinstance(error, RefusedError) else ()
    blocking = [finding for finding in findings if finding.severity is Severity.BLOCK]
    blocking.sort(key=lambda finding: _is_resolved_by_job(job, finding))  # the message names the first
    hop = f"{job.describe_hop(len(job.task_ids) + 1)} to {image.reference}"
    reason = f"{hop} cannot start: " + format_error_with_remedy(error)
    if blocking:
        reason = f"{hop}, which cannot start. " + _describe_findings(blocking)
    if isinstance(error, BusyError):
        return Wait(WaitKind.OTHER, reason, until=ctx.get_time_from_now(RETRY_DELAY_S))
    evidence: dict[str, object] = {"findings": [finding.as_dict() for finding in blocking]}
    if transient := _find_transient_blocker(job, blocking):
        since, duration = ctx.measure_wait(job, "since")
        evidence["since"] = since
        if duration.total_seconds() < ctx.admission.settings.safety_timeout_s:
            reason = f"the cluster to stabilize before {hop}: {transient.reason}"
            return Wait(WaitKind.OTHER, reason, {"since": since}, ctx.get_time_from_now(_STABILITY_POLL_S))
    prepared = {finding.rule for finding in blocking} & {rule.id for rule in HOST_RULES}
    retry_s = (
        LONG_RETRY_DELAY_S if prepared else _HOST_RETRY_DELAY_S if isinstance(error, DriverError) else RETRY_DELAY_S
    )
    return ctx.make_blocked_hop_wait(image, reason, retry_s, **evidence)


def _describe_findings(blocking: Sequence[Finding]) -> Remedy:
    first = blocking[0]
    suffix = f". Further findings: {len(blocking) - 1}" if len(blocking) > 1 else ""
    cause = f"The rule {first.rule} reports for {first.subject} that {first.reason} ({first.evidence})"
    remedy = first.remedy + (ABORT_TO_CHANGE_OPTIONS if first.rule == snapshot_possible.id else "")
    return Remedy(f"{cause}. Remedy: {remedy}{suffix}", first.commands)


def _find_transient_blocker(job: Job, blocking: Sequence[Finding]) -> Finding | None:
    """Return the first blocking finding, provided that all of them are transient.

    A transient finding, such as ongoing rebalancing, resolves by itself. Returns None if any finding needs an operator.
    Old indices are transient for a job that rebuilds them. Another finding has then only just resolved. As in the
    safety check, a last copy is transient while shards recover, because one of them may be its replica.
    """
    remaining = [finding for finding in blocking if not _is_resolved_by_job(job, finding)]
    transient = [finding for finding in remaining if finding.tag is FindingTag.PASSES_BY_ITSELF]
    if any(finding.rule == "cluster_healthy" for finding in transient):
        remaining = [finding for finding in remaining if finding.rule != "last_started_copy"]
    return next(iter(remaining or blocking), None) if remaining == transient else None


def _is_resolved_by_job(job: Job, finding: Finding) -> bool:
    return job.request.reindex and finding.rule == "index_compatible"
