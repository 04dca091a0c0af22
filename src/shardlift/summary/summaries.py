"""Entry points that select the right summary for a cluster, task or check, and load any extra data for it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardlift.access.audit import ACCEPTED, actor
from shardlift.model import Cluster, ReindexPlan, StepStatus, Task, TaskKind
from shardlift.model.requests import Move
from shardlift.service.service import Service
from shardlift.summary.costs import costs
from shardlift.summary.data import AuditRecord, Fact, Summary
from shardlift.summary.failure import cause_of
from shardlift.summary.kept_files import ways
from shardlift.summary.logins import remind_of_logins
from shardlift.summary.of_check import move_verdict, upgrade_verdict
from shardlift.summary.of_cluster import idle_summary, path_summary, too_old, trouble_summary
from shardlift.summary.of_comparison import last_comparison
from shardlift.summary.of_task import task_summary
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.summary.standings import image_of, with_way_back
from shardlift.summary.unattended import describe_unattended, summarize_unattended
from shardlift.summary.way_back import describe_point_of_no_return
from shardlift.summary.wording import joined
from shardlift.watching.monitor import OLD_S, Reading
from shardlift.work.checking.earlier_tasks import usual_node_s
from shardlift.work.checking.reports import CheckReport

_RECORDS_MAX = 200


async def of_cluster(service: Service, standing: Standing, *more: Fact, may_act: bool, may_rebuild: bool) -> Summary:
    """Summarize a cluster's active work, or else the cluster itself. `more` are extra facts for a healthy cluster."""
    if not standing.is_idle:
        return await of_work(service, standing, may_act=may_act, may_rebuild=may_rebuild)
    summary = idle_summary(standing, *more) if standing.trouble is None else trouble_summary(standing, may_act=may_act)
    return replace(summary, way_back=ways(standing, await _find_kept_upgrade(service, standing)))


async def of_work(
    service: Service,
    standing: Standing,
    *,
    may_act: bool,
    may_rebuild: bool = False,
    records: Sequence[AuditRecord] | None = None,
) -> Summary:
    """Summarize a task or upgrade path. A cluster problem takes priority, unless the task explains it."""
    summary = await _of_work(service, standing, records, may_act=may_act, may_rebuild=may_rebuild)
    if standing.is_interrupted:
        summary = summarize_unattended(standing, summary.actions)
    elif standing.unattended:
        noun, _ = describe_unattended(standing)
        summary = replace(summary, detail=joined((f"No process is running this {noun}.", summary.detail)))
    return replace(summary, way_back=ways(standing, await _find_kept_upgrade(service, standing)))


async def _find_kept_upgrade(service: Service, standing: Standing) -> Task | None:
    """Return the upgrade whose rollback data the hosts have. A restart may have followed it."""
    kept, task = standing.cluster.kept, standing.task
    if kept is None:
        return None
    return task if task is not None and task.id == kept.task_id else await service.task(kept.task_id)


async def _of_work(
    service: Service, standing: Standing, records: Sequence[AuditRecord] | None, *, may_act: bool, may_rebuild: bool
) -> Summary:
    phase, task, path = standing.phase, standing.task, standing.path
    if phase is Phase.INCOMPLETE:
        return idle_summary(standing)
    told = phase in {Phase.FAILED, Phase.DONE, Phase.BY_HAND} or standing.superseded
    if standing.trouble is not None and not told:
        summary = trouble_summary(standing, may_act=may_act)
        if phase is Phase.APPROVAL and task is not None and task.kind is TaskKind.UPGRADING:
            warning = describe_point_of_no_return(standing.snapshots, standing.now)
            return replace(summary, detail=joined((summary.detail, warning)))
        return summary
    if path is not None and phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        goal = image_of(service, standing.cluster, path.hops[path.begun].image_id)
        old = await old_indices(service, standing)
        indices = len(old.rebuilds) + len(old.findings) if old else None
        return path_summary(standing, goal, may_act=may_act, may_rebuild=may_rebuild, old_indices=indices)
    assert task is not None, "all other phases have one"
    summary = task_summary(standing, await records_of(service, task) if records is None else records, may_act=may_act)
    if phase is Phase.APPROVAL and (logins := remind_of_logins(task, "on the canary before you approve it")):
        return replace(summary, detail=joined((summary.detail, logins)))
    return summary


async def of_task_alone(service: Service, cluster: Cluster, task: Task) -> Summary:
    """Summarize a task without querying its cluster."""
    now = service.clock.now()
    standing = Standing(cluster, Reading(now), now, task, image_of(service, cluster, task.image_id))
    return await of_work(service, await with_way_back(service, standing), may_act=True)


async def of_upgrade_check(
    service: Service, cluster: Cluster, hops: Sequence[CheckReport], *, snapshot: bool = False, named: bool = True
) -> Summary:
    """Summarize the checks of an upgrade's hops. See `upgrade_verdict` for the options."""
    goal, causes = service.backend.target(cluster, hops[-1].image_id), {}
    if hops[0].plan is not None and any(node.repair for node in hops[0].plan.nodes):
        last = (await service.newest_tasks([cluster.id])).get(cluster.id)
        causes = {row.node: cause_of(row) for row in (last.steps if last else ()) if row.status is StepStatus.FAILED}
    needs, now = costs(cluster, hops, await usual_node_s(service.store, cluster)), service.clock.now()
    if service.backend.hosts(cluster).inspects:
        first = service.backend.target(cluster, hops[0].image_id)
        needs = (*needs, last_comparison(cluster, first, await service.comparisons.latest(cluster), now))
    return upgrade_verdict(cluster, goal, hops, now, needs, snapshot=snapshot, named=named, causes=causes)


async def of_move_check(service: Service, cluster: Cluster, request: Move, report: CheckReport) -> Summary:
    """Summarize the check of a restart, replacement or zone change."""
    needs = costs(cluster, [report], await usual_node_s(service.store, cluster))
    return move_verdict(cluster, request, report, service.clock.now(), needs)


async def records_of(service: Service, task: Task) -> list[AuditRecord]:
    """Return a task's audit records, newest first."""
    rows = (await service.audit.list(task.project_id, limit=_RECORDS_MAX, task_id=task.id)).items
    return [AuditRecord(row.at, actor(row), row.action, row.outcome == ACCEPTED) for row in rows]


async def old_indices(service: Service, standing: Standing) -> ReindexPlan | None:
    """Return the rebuild plan for the old indices that block the upgrade path's next hop, if any."""
    path, cluster = standing.path, standing.cluster
    if path is None or not too_old(standing):
        return None
    image_id = path.hops[path.begun].image_id

    async def ask(_last: ReindexPlan | None) -> ReindexPlan:
        return await service.rebuilder.plan(cluster, service.backend.target(cluster, image_id))

    return await service.monitor.kept(("old indices", cluster.id, image_id), ask, OLD_S / 2)
