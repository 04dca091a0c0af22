"""Detection of indices that a newer release cannot open, and the job stages that rebuild them.

A job records its indices before it changes the first one, so after a crash or an abort the runner knows which may still
have a write block.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import timedelta

import structlog

from shardlift.admission.checks.check import check_cluster_only
from shardlift.admission.checks.threads import run_in_thread_if_large
from shardlift.engine.protocol import Engine
from shardlift.errors import BusyError, EngineError, FencedError, RefusedError, ShardliftError
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.context import AbortedError
from shardlift.execution.fresh_snapshots import RECHECK_AFTER_S
from shardlift.execution.running_snapshots import SnapshotFailedError
from shardlift.jobs.context import (
    ABORT_TO_CHANGE_OPTIONS,
    LONG_RETRY_DELAY_S,
    RETRY_DELAY_S,
    JobContext,
    format_error_with_remedy,
)
from shardlift.jobs.holds import require_rebuild_allowed
from shardlift.messages.formatting import format_names
from shardlift.messages.rebuilds import describe_new_names
from shardlift.messages.remedy import Remedy, advise
from shardlift.model import (
    Cluster,
    EngineKind,
    Image,
    IndexBody,
    Observation,
    Rebuild,
    ReindexPlan,
    Wait,
    WaitKind,
)
from shardlift.model.finding import FindingTag
from shardlift.model.index_roles import IndexRoles
from shardlift.model.job import UNCONFIRMED_INDICES, Job
from shardlift.model.rebuilt_names import map_original_names
from shardlift.model.reindexing import RebuildResult
from shardlift.model.requests import build_upgrade_intent
from shardlift.model.stages import Stage
from shardlift.planning.advice.system_indices import is_system_index
from shardlift.planning.reindex.confirmation import is_covered_by_upgrade, list_unconfirmed
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.exposure import exclude_exposed_indices
from shardlift.planning.reindex.plan import (
    exclude_blocked_rebuilds,
    find_rebuild_problem,
    list_incompatible_indices,
    list_indices_without_snapshot,
    plan_rebuilds,
)
from shardlift.planning.reindex.roles import check_role_coverage
from shardlift.planning.rules.impossible_target import find_impossible_target
from shardlift.reindex.copy_checks import fetch_ism_check, find_copy_obstacles
from shardlift.reindex.first_snapshot import take_rebuild_snapshot
from shardlift.reindex.job_rebuilds import cancel_rebuilds, run_rebuilds
from shardlift.reindex.precondition import PolicyAtWorkError
from shardlift.reindex.system_indices.checks import SystemIndexChecker
from shardlift.store.database import StoreError

_RECHECK_DELAY_S = 300.0  # each check contacts all hosts
_POLICY_WAIT_MAX = timedelta(hours=4)
_POLICY_WAIT_START = "policy_since"  # an evidence key
_UNCONFIRMED = "no operator has confirmed its rebuild"

_log = structlog.get_logger(__name__)


async def find_old_indices(
    backend: ClusterBackend,
    cluster: Cluster,
    image: Image,
    *,
    system_indices: bool = False,
    snapshot_first: bool = False,
) -> ReindexPlan:
    """Plan the rebuild of the indices that the target image cannot open, without changing anything.

    With `snapshot_first`, a system index need not be in a snapshot yet.

    Raises RefusedError if rebuilding them on the current version would not help, and EngineError.
    """
    async with backend.open_engine(cluster) as engine:
        observation = await engine.observe()
        old = list_incompatible_indices(observation, image)
        problem = find_rebuild_problem(observation, image) if old else None
        if problem is not None:
            if impossible := find_impossible_target(observation.nodes, image):
                raise RefusedError(f"{impossible.reason}: {impossible.evidence}", remedy=impossible.remedy)
            raise RefusedError(
                f"{image.reference} could not open the new indices of cluster {cluster.name} either: {problem}",
                remedy=advise(
                    "upgrade to an intermediate version first: `shardlift check {} --to {}` shows an upgrade path",
                    cluster.name,
                    image.reference,
                ),
            )
        oldest = observation.oldest_node
        is_elasticsearch = oldest.engine is EngineKind.ELASTICSEARCH
        roles = await engine.indices.fetch_roles() if old else IndexRoles()
        objects = await engine.objects.read_metadata() if old else None
        bodies = {}
        for index in old:
            # Elasticsearch rejects any request for some system indices, such as the GeoIP databases.
            is_unreadable = index.settings.get("index.blocks.metadata") == "true" or (
                is_elasticsearch and is_system_index(index)
            )
            body = None if index.closed or is_unreadable else await engine.indices.fetch_index(index.name)
            if body is not None:
                bodies[index.name] = body
        checker = SystemIndexChecker(cluster, engine, backend.get_cluster_driver(cluster))
        if system_indices and all(node.engine is EngineKind.OPENSEARCH for node in observation.nodes):
            in_place = await checker.select_indices(observation, bodies)
            plan = plan_rebuilds(observation, image, bodies, in_place, objects=objects)
            plan = await checker.exclude_unready_indices(plan, bodies, snapshot_first=snapshot_first)
        else:
            plan = plan_rebuilds(observation, image, bodies, secured=roles.has_elastic_security, objects=objects)
        plan = await checker.exclude_protected_indices(plan, observation)
        plan = await _check_ism_policies(plan, engine, observation, bodies)
        copied = [bodies[rebuild.index] for rebuild in plan.rebuilds if rebuild.is_renaming and rebuild.index in bodies]
        plan = exclude_blocked_rebuilds(plan, await find_copy_obstacles(engine.indices, copied))
        plan = await run_in_thread_if_large(observation, exclude_exposed_indices, plan, bodies, roles, oldest.version)
        warnings = (*plan.warnings, *check_role_coverage(plan.rebuilds, roles))
        return replace(plan, warnings=warnings, renamed=map_original_names(index.name for index in observation.indices))


async def _check_ism_policies(
    plan: ReindexPlan, engine: Engine, observation: Observation, bodies: Mapping[str, IndexBody]
) -> ReindexPlan:
    if not plan.rebuilds:
        return plan
    ism = await fetch_ism_check(engine, observation)
    obstacles = {
        rebuild.index: obstacle
        for rebuild in plan.rebuilds
        if rebuild.new and rebuild.index in bodies
        if (obstacle := ism.find_obstacle(bodies[rebuild.index], rebuild.new, rolls_over=bool(rebuild.rollover)))
    }
    plan = exclude_blocked_rebuilds(plan, obstacles)
    delays = ism.warn_about_restarted_ages(rebuild.index for rebuild in plan.rebuilds)
    return replace(plan, warnings=(*plan.warnings, *delays))


async def find_indices_without_backup(
    backend: ClusterBackend, cluster: Cluster, names: Sequence[str]
) -> tuple[str, ...] | None:
    """Return the given indices that have no backup, or None if that is unknown. Reads every repository."""
    if not names:
        return ()
    async with backend.open_engine(cluster) as engine:
        observation = await engine.observe(
            backups=True,
            abandoned=cluster.abandoned,
            verifications=cluster.verifications,
            periods=cluster.upgrade_periods,
        )
        return list_indices_without_snapshot(names, observation)


async def rebuild_indices(ctx: JobContext, job: Job) -> None:
    """Rebuild the indices of a REINDEX job.

    May run twice: an index that was already rebuilt is recognized by its changed name or UUID.
    """

    async def report_snapshot(wait: Wait) -> None:
        await ctx.journal.record_job_progress(job.id, {"stage": f"waiting for {wait.reason}"})

    if job.waits is not None or job.at_rest:  # no index is in progress before its snapshot, or after a hold
        await require_rebuild_allowed(ctx, job)
        if job.request.snapshot is not False:
            target = ctx.admission.backend.get_target_image(ctx.cluster, job.request.image).reference
            done = {result.index for result in job.results}
            remaining = [rebuild for rebuild in job.rebuilds if rebuild.index not in done]
            await take_rebuild_snapshot(ctx, job, target, remaining, report_snapshot)
        await ctx.journal.record_job_wait(job.id, None)
    await run_rebuilds(ctx, job, job.rebuilds, lambda progress: ctx.journal.record_job_progress(job.id, progress))


async def rebuild_incompatible_indices(ctx: JobContext, job: Job) -> Wait | None:
    """Rebuild the indices that the next hop's target version cannot open.

    This happens only if the job allows rebuilds and nothing else blocks the hop.

    Checks first: whether the rebuild has already started. If so, the rules are not evaluated again, because a partially
    rebuilt index would cause blocking findings.
    """
    if not job.request.reindex or (image := ctx.find_next_image(job)) is None:
        return None
    try:
        plan = ReindexPlan(job.rebuilds) if job.rebuilds else await _plan_required_rebuilds(ctx, job, image)
    except (RefusedError, EngineError) as error:
        reason = f"Shardlift could not plan the rebuilds for {image.reference}: " + format_error_with_remedy(error)
        return ctx.make_blocked_hop_wait(image, reason, RETRY_DELAY_S)
    rebuilds = plan.rebuilds
    if not rebuilds:
        return await _explain_refusal(ctx, job, image, plan)
    if not job.rebuilds and (wait := await _start_round(ctx, job, image, rebuilds)):
        return wait
    if not await ctx.journal.record_job_rebuilds(job.id, rebuilds):
        raise AbortedError("an operator aborted the job")

    async def report_progress(progress: Mapping[str, object]) -> None:
        reason = f"indices to be rebuilt, because {image.reference} cannot open the old ones: {progress['stage']}"
        await ctx.journal.record_job_wait(job.id, ctx.add_stages(Wait(WaitKind.OTHER, reason)))

    try:
        results = await run_rebuilds(ctx, job, rebuilds, report_progress)
        ctx.stages.append(Stage("Rebuild", _describe_results(results)))
        wait = _wait_for_replacements(ctx, results)
    except FencedError, StoreError, AbortedError:
        raise
    except ShardliftError as error:
        wait = _explain_failure(ctx, job, image, error)
        await cancel_rebuilds(ctx, job)
    if not await ctx.journal.record_job_rebuilds(job.id, ()):
        raise AbortedError("an operator aborted the job")
    return wait or await _explain_refusal(ctx, job, image, plan)


async def _start_round(ctx: JobContext, job: Job, image: Image, rebuilds: Sequence[Rebuild]) -> Wait | None:
    """Take the snapshot for a new round, if the controls allow one. If that takes long, the round is planned again."""
    await require_rebuild_allowed(ctx, job)
    if job.request.snapshot is False:
        return None

    async def report(wait: Wait) -> None:
        await ctx.journal.record_job_wait(job.id, ctx.add_stages(wait))

    outdated_at = ctx.get_time_from_now(RECHECK_AFTER_S)
    try:
        await ctx.snapshots.choose_repository(ctx.cluster)
        await take_rebuild_snapshot(ctx, job, image.reference, rebuilds, report)
    except (SnapshotFailedError, RefusedError, EngineError) as error:
        reason = "the snapshot before its rebuild, which has failed: " + format_error_with_remedy(error)
        if isinstance(error, SnapshotFailedError):  # each attempt can leave a partial snapshot
            return ctx.make_blocked_hop_wait(image, reason, LONG_RETRY_DELAY_S)
        return ctx.make_blocked_hop_wait(image, reason + ABORT_TO_CHANGE_OPTIONS * ("--" in reason), RETRY_DELAY_S)
    now = ctx.get_time_from_now(0)
    return Wait(WaitKind.OTHER, "a new check after its snapshot", until=now) if now > outdated_at else None


def _describe_results(results: Sequence[RebuildResult]) -> str:
    sentences = (
        f"finished for {format_names([result.index for result in results])}.",
        describe_new_names([result.new for result in results if result.new and result.new != result.index], 3),
        *(f"Warning: {result.warning}." for result in results if result.warning),
    )
    return " ".join(filter(None, sentences))


def _wait_for_replacements(ctx: JobContext, results: Sequence[RebuildResult]) -> Wait | None:
    """Ask for another round if an index has disappeared, because a policy may have replaced it with an old one."""
    if not any(result.new is None and result.warning for result in results):
        return None
    return Wait(
        WaitKind.OTHER, "another search for old indices, because one has disappeared", until=ctx.get_time_from_now(1)
    )


def _explain_failure(ctx: JobContext, job: Job, image: Image, error: ShardliftError) -> Wait:
    reason = f"Shardlift could not rebuild indices for {image.reference}: " + format_error_with_remedy(error)
    delay_s = RETRY_DELAY_S if isinstance(error, BusyError) else LONG_RETRY_DELAY_S
    wait = ctx.make_blocked_hop_wait(image, reason, delay_s)
    return _wait_for_policy_first(ctx, job, wait, error.message) if isinstance(error, PolicyAtWorkError) else wait


async def _explain_refusal(ctx: JobContext, job: Job, image: Image, plan: ReindexPlan) -> Wait | None:
    """Return a blocked status that reports why indices cannot be rebuilt, or None if there are none.

    The hop's regular check would only suggest the rebuild that the job has already tried.
    """
    if not plan.findings:
        return None
    if job.request.system_indices:
        await ctx.admission.clean_up_hosts(ctx.cluster, ctx.journal.lease)
    delay_s = _RECHECK_DELAY_S if job.request.system_indices else RETRY_DELAY_S
    first = min(plan.findings, key=lambda finding: finding.tag is FindingTag.PASSES_BY_ITSELF)
    reason = Remedy(f"{first.subject}: {first.reason} ({first.evidence}). Remedy: {first.remedy}", first.commands)
    evidence: dict[str, object] = {"findings": [finding.as_dict() for finding in plan.findings]}
    if all(finding.cause == _UNCONFIRMED for finding in plan.findings):
        evidence[UNCONFIRMED_INDICES] = [finding.subject for finding in plan.findings]
    wait = ctx.make_blocked_hop_wait(image, reason, delay_s, **evidence)
    if first.tag is FindingTag.PASSES_BY_ITSELF:
        return _wait_for_policy_first(ctx, job, wait, f"for {first.subject}, {first.evidence}")
    return wait


def _wait_for_policy_first(ctx: JobContext, job: Job, blocked: Wait, detail: str) -> Wait:
    """Return an ordinary wait while a policy works on old indices, and `blocked` once that has taken too long."""
    since, duration = ctx.measure_wait(job, _POLICY_WAIT_START)
    if duration >= _POLICY_WAIT_MAX:
        return replace(blocked, evidence={**blocked.evidence, _POLICY_WAIT_START: since})
    reason = f"a lifecycle policy to finish its work on an index that must be rebuilt: {detail}"
    return Wait(WaitKind.OTHER, reason, {_POLICY_WAIT_START: since}, ctx.get_time_from_now(RETRY_DELAY_S))


async def _plan_required_rebuilds(ctx: JobContext, job: Job, image: Image) -> ReindexPlan:
    """Plan the index rebuilds for a hop that is blocked only by incompatible indices.

    In any other case, the plan is empty, and a later stage reports whatever blocks the hop.
    """
    backend = ctx.admission.backend
    intent = build_upgrade_intent(ctx.cluster, job.request)
    try:
        report, _ = await check_cluster_only(backend, ctx.admission.clock, ctx.cluster, image, intent)
    except (RefusedError, EngineError) as error:
        _log.info("no index rebuilt", cluster=ctx.cluster.name, error=error.message)
        return ReindexPlan(())
    if {finding.rule for finding in report.blocking} != {"index_compatible"}:
        return ReindexPlan(())
    request = job.request
    plan = await find_old_indices(
        backend, ctx.cluster, image, system_indices=request.system_indices, snapshot_first=request.snapshot is not False
    )
    return _exclude_unconfirmed_indices(ctx, job, image, plan)


def _exclude_unconfirmed_indices(ctx: JobContext, job: Job, image: Image, plan: ReindexPlan) -> ReindexPlan:
    earlier = (rebuild for rebuild in plan.rebuilds if not is_covered_by_upgrade(rebuild, job.created_at))
    options = " --system-indices" * job.request.system_indices + " --no-snapshot" * (job.request.snapshot is False)
    obstacle = CopyObstacle(
        _UNCONFIRMED,
        "it was not among the upgrade's old indices",
        advise("run `shardlift reindex {} --for {}" + options + "`", ctx.cluster.name, image.reference),
    )
    return exclude_blocked_rebuilds(
        plan, dict.fromkeys(list_unconfirmed(earlier, job.request.confirmed_indices), obstacle)
    )
