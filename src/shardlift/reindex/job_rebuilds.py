"""Runs or cancels the rebuilds that a job has recorded. The job holds the claim on the cluster meanwhile."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, ShardliftError, report_completed
from shardlift.execution.changes import ChangeSender
from shardlift.execution.claims import ClusterClaim, is_claim_forbidden
from shardlift.execution.supervision import run_supervised
from shardlift.jobs.context import JobContext
from shardlift.jobs.holds import JobHeldError, require_rebuild_allowed
from shardlift.messages.formatting import format_names
from shardlift.model import Rebuild
from shardlift.model.job import Job
from shardlift.model.reindexing import RebuildResult
from shardlift.planning.reindex.marker import RebuildOwner
from shardlift.reindex.copier import ProgressCallback
from shardlift.reindex.precondition import PolicyAtWorkError
from shardlift.reindex.rebuilder import IndexRebuilder
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.swap import UnfinishedSwapError
from shardlift.reindex.system_indices.job_steps import clean_up_hosts_after_rebuild, create_system_index_rebuilder
from shardlift.reindex.template_shield import remove_shield
from shardlift.store.database import StoreError

_log = structlog.get_logger(__name__)


async def run_rebuilds(
    ctx: JobContext, job: Job, rebuilds: Sequence[Rebuild], report: Callable[[Mapping[str, object]], Awaitable[None]]
) -> list[RebuildResult]:
    """Rebuild the indices one at a time, continuing after a failure and raising the error at the end.

    After an error, the caller must call `cancel_rebuilds`, unless the job resumes, as it does after a StoreError.
    Raises JobHeldError if its controls keep the next index from starting.
    """
    progress: dict[str, object] = {}
    reported: dict[str, object] = {}

    async def update_progress() -> None:
        await ctx.reload(job)
        if (current := dict(progress)) != reported:
            await report(current)
            reported.update(current)

    results = {result.index: result for result in job.results}
    await run_supervised(_rebuild_all(ctx, job, rebuilds, progress, results), update_progress)
    return [results[rebuild.index] for rebuild in rebuilds]


async def _rebuild_all(
    ctx: JobContext,
    job: Job,
    rebuilds: Sequence[Rebuild],
    progress: dict[str, object],
    results: dict[str, RebuildResult],
) -> None:
    """Add each index's result to `results`. A resumed job keeps its warnings, which a second attempt does not see."""
    failures: list[ShardliftError] = []

    def record_counts(done: int, total: int) -> None:
        progress.update(done_documents=done, total_documents=total)

    async with ctx.admission.backend.open_engine(ctx.cluster) as engine:
        index_rebuilder = _create_rebuilder(ctx, engine, record_counts)
        for number, rebuild in enumerate(rebuilds, 1):
            if rebuild.index not in results and not await _may_continue(ctx, job, has_failed=bool(failures)):
                break
            stage = f"rebuilding {rebuild.index}, {number} of {len(rebuilds)}"
            progress.update(stage=stage, done_documents=None, total_documents=None)
            try:
                await _update_claim(ctx, engine, ClusterClaim.renew)
                rebuilder = (
                    await create_system_index_rebuilder(ctx, engine, record_counts)
                    if rebuild.in_place
                    else index_rebuilder
                )
                result = await rebuilder.rebuild_index(rebuild)
                if rebuild.index not in results or result.warning:
                    await _record_result(ctx, job, results, rebuild, result)
            except StoreError:
                raise  # The index is not the cause. The job resumes as soon as the database accepts writes.
            except ShardliftError as error:
                ctx.journal.lease.check()
                _log.warning("index not rebuilt", cluster=ctx.cluster.name, index=rebuild.index, error=error.message)
                failures.append(error)
                if _affects_all_rebuilds(error):
                    break
            if rebuild.in_place and not any(later.in_place for later in rebuilds[number:]):
                await clean_up_hosts_after_rebuild(ctx, engine)
        if failures:
            raise _summarize_failures(failures, [results[entry.index] for entry in rebuilds if entry.index in results])
        with report_completed(["all indices were rebuilt"]):
            await _remove_leftover_shield(ctx, engine)  # of an index that was deleted during its copy
            await _update_claim(ctx, engine, ClusterClaim.release)


async def _record_result(
    ctx: JobContext, job: Job, results: dict[str, RebuildResult], rebuild: Rebuild, result: RebuildResult
) -> None:
    known = results.get(rebuild.index)
    ended_at_s = known.ended_at_s if known else ctx.admission.clock.now().timestamp()
    results[rebuild.index] = replace(result, created_at_s=rebuild.created_at_s, ended_at_s=ended_at_s)
    await ctx.journal.record_job_results(job.id, results.values())


async def _may_continue(ctx: JobContext, job: Job, *, has_failed: bool) -> bool:
    """Return whether the next index can start. Raises JobHeldError, unless that would hide a failure."""
    try:
        await require_rebuild_allowed(ctx, job)
    except JobHeldError:
        if not has_failed:
            raise
        return False
    return True


def _affects_all_rebuilds(error: ShardliftError) -> bool:
    is_unreachable = isinstance(error, EngineError) and error.status is None
    return is_unreachable or isinstance(error, BusyError | UnfinishedSwapError)


def _summarize_failures(failures: Sequence[ShardliftError], results: Sequence[RebuildResult]) -> ShardliftError:
    first = min(failures, key=lambda failure: isinstance(failure, PolicyAtWorkError))
    if isinstance(first, BusyError) and not results:
        return first
    rebuilt = [
        result.index if result.new == result.index else f"{result.index} as {result.new}"
        for result in results
        if result.new
    ]
    suffix = f"; {len(failures) - 1} more failed" if len(failures) > 1 else ""
    suffix += f"; already rebuilt, with the old index deleted: {format_names(rebuilt)}" if rebuilt else ""
    kind = PolicyAtWorkError if isinstance(first, PolicyAtWorkError) else ShardliftError
    return kind(f"{first.message}{suffix}", remedy=first.remedy or "check the log, then try again")


async def cancel_rebuilds(ctx: JobContext, job: Job) -> None:
    """End the rebuilds that the job left unfinished, and remove its claim. Raises if the cluster refuses."""
    current = await ctx.jobs.get(job.id)
    if current is None or not current.rebuilds:
        return
    async with ctx.admission.backend.open_engine(ctx.cluster) as engine:
        index_rebuilder = _create_rebuilder(ctx, engine, _ignore_progress)
        results = {result.index: result for result in current.results}
        for rebuild in sorted(current.rebuilds, key=lambda rebuild: rebuild.in_place):
            rebuilder = (
                await create_system_index_rebuilder(ctx, engine, _ignore_progress)
                if rebuild.in_place
                else index_rebuilder
            )
            result = await rebuilder.cancel_rebuild(rebuild)
            if result is not None and rebuild.index not in results:
                await _record_result(ctx, job, results, rebuild, result)
        await _remove_leftover_shield(ctx, engine)
        if any(entry.in_place for entry in current.rebuilds):
            await clean_up_hosts_after_rebuild(ctx, engine)
        await _update_claim(ctx, engine, ClusterClaim.release)


async def _remove_leftover_shield(ctx: JobContext, engine: Engine) -> None:
    await remove_shield(RebuildRequests(ChangeSender.from_journal(ctx.journal, engine)))


def get_rebuild_owner(claim: ClusterClaim) -> RebuildOwner:
    return RebuildOwner(claim.cluster.id, claim.state_dir)


def _create_rebuilder(ctx: JobContext, engine: Engine, report: ProgressCallback) -> IndexRebuilder:
    owner = get_rebuild_owner(ctx.admission.create_claim(ctx.cluster))
    return IndexRebuilder(ChangeSender.from_journal(ctx.journal, engine), owner, report)


async def _update_claim(
    ctx: JobContext, engine: Engine, update: Callable[[ClusterClaim, ChangeSender], Awaitable[None]]
) -> None:
    """Renew or release the claim, if the cluster allows that setting. Raises BusyError or EngineError."""
    changes = ChangeSender.from_journal(ctx.journal, engine)
    try:
        await RebuildRequests(changes).retry(lambda: update(ctx.admission.create_claim(ctx.cluster), changes))
    except EngineError as error:
        if not is_claim_forbidden(error):
            raise
        _log.warning("cannot change the claim on the cluster", cluster=ctx.cluster.name, error=error.message)


def _ignore_progress(_done: int, _total: int) -> None:
    pass
