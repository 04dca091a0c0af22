"""Entry points that select the right summary for a cluster or task, and load any extra data for it."""

from collections.abc import Sequence
from dataclasses import replace

from shardlift.access.audit import ACCEPTED, format_actor
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster, ReindexPlan, Task, TaskKind
from shardlift.model.job import Job, JobKind, JobStatus
from shardlift.polling.monitor import STALE_S, ClusterReading
from shardlift.service.service import Service
from shardlift.store.audit import AuditFilter, AuditRow
from shardlift.summary.aftermath import add_aftermath
from shardlift.summary.breakages import add_breakage_steps
from shardlift.summary.canary_summary import describe_canary_problem, describe_held_canary
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.cluster_summary import (
    add_archived_settings_step,
    is_blocked_by_old_indices,
    summarize_cluster_problem,
    summarize_idle_cluster,
    summarize_upgrade_path,
)
from shardlift.summary.connection_summary import summarize_connection_problem
from shardlift.summary.data import AuditRecord, Fact, Summary
from shardlift.summary.kibana import add_kibana_reminder
from shardlift.summary.leftovers import add_leftover_settings_step
from shardlift.summary.logins import format_login_test_reminder
from shardlift.summary.phase import Phase
from shardlift.summary.policies import add_idle_policies, add_policy_steps
from shardlift.summary.rebuild_summary import add_rebuild, add_rebuild_results, summarize_ended_rebuild
from shardlift.summary.recovery_options import describe_point_of_no_return
from shardlift.summary.restore_status import add_restores
from shardlift.summary.rollback_data import list_rollback_options
from shardlift.summary.state_loader import (
    add_policy_findings,
    attach_recovery_task,
    find_target_image,
    load_cluster_state,
)
from shardlift.summary.task_summary import summarize_task
from shardlift.summary.unattended import describe_unattended_task, summarize_unattended_task
from shardlift.summary.unrotated import add_rotation_step
from shardlift.summary.whole_upgrade import load_rebuild_snapshots, load_restore_points, load_whole_upgrade
from shardlift.summary.wording import format_count, join_text, text

_RECORDS_MAX = 200


async def summarize_cluster(
    service: Service, cluster_state: ClusterState, *more: Fact, may_act: bool, may_rebuild: bool
) -> Summary:
    """Summarize a cluster's active task or upgrade path, or the cluster itself if it is idle.

    `more` holds extra facts to show for a healthy cluster.
    """
    if not cluster_state.is_idle:
        return await summarize_task_or_upgrade_path(service, cluster_state, may_act=may_act, may_rebuild=may_rebuild)
    cluster_state = await add_policy_findings(service, cluster_state)
    summary = (
        add_archived_settings_step(summarize_idle_cluster(cluster_state, *more), cluster_state)
        if cluster_state.problem is None
        else summarize_cluster_problem(cluster_state, may_act=may_act)
    )
    summary = add_rotation_step(describe_held_canary(summary, cluster_state), cluster_state)
    summary = add_breakage_steps(summary, cluster_state)
    summary = add_leftover_settings_step(summary, cluster_state)
    summary = add_policy_steps(summary, cluster_state)
    summary = await _add_rebuild(service, summary, cluster_state, may_act=may_act)
    summary = add_restores(summary, cluster_state, may_act=may_act)
    return replace(
        summary, way_back=list_rollback_options(cluster_state, await _find_unfinalized_upgrade(service, cluster_state))
    )


async def summarize_task_or_upgrade_path(
    service: Service,
    cluster_state: ClusterState,
    *,
    may_act: bool,
    may_rebuild: bool = False,
    records: Sequence[AuditRecord] | None = None,
) -> Summary:
    """Summarize a task or upgrade path.

    If the cluster has a problem that the task does not account for, the summary reports that problem instead.
    """
    summary = await _select_summary(service, cluster_state, records, may_act=may_act, may_rebuild=may_rebuild)
    summary = describe_canary_problem(add_kibana_reminder(summary, cluster_state), cluster_state)
    if not cluster_state.superseded:
        summary = add_rotation_step(describe_held_canary(summary, cluster_state), cluster_state)
        summary = add_breakage_steps(summary, cluster_state)
    summary = add_idle_policies(add_leftover_settings_step(summary, cluster_state), cluster_state)
    if cluster_state.can_approve:
        summary = add_policy_steps(summary, await add_policy_findings(service, cluster_state))
    summary = add_aftermath(summary, cluster_state, await load_whole_upgrade(service, cluster_state))
    if cluster_state.is_interrupted and not cluster_state.is_rebuilding:
        summary = _add_connection_steps(summarize_unattended_task(cluster_state, summary.actions), cluster_state)
    elif cluster_state.unattended and not cluster_state.is_rebuilding:
        noun, _ = describe_unattended_task(cluster_state)
        summary = replace(summary, detail=join_text((f"No process is running this {noun}.", summary.detail)))
    summary = await _add_rebuild(service, summary, cluster_state, may_act=may_act)
    summary = add_restores(summary, cluster_state, may_act=may_act)
    return replace(
        summary, way_back=list_rollback_options(cluster_state, await _find_unfinalized_upgrade(service, cluster_state))
    )


async def summarize_rebuild(service: Service, state: ClusterState, job: Job, *, may_act: bool) -> Summary:
    """Summarize one of the cluster's rebuilds. While it runs, that is the status of the cluster."""
    if job.status is JobStatus.RUNNING:
        return await summarize_cluster(service, replace(state, rebuild=job), may_act=may_act, may_rebuild=False)
    name = state.cluster.name
    snapshots = await load_rebuild_snapshots(service, state, [job])
    return add_rebuild_results(summarize_ended_rebuild(job, name, state.now), name, [job], snapshots)


async def _add_rebuild(service: Service, summary: Summary, state: ClusterState, *, may_act: bool) -> Summary:
    """Add the latest rebuild, and the results of all that an operator has requested since the latest task started."""
    if (latest := state.rebuild) is None:
        return summary
    image_id = latest.request.image if state.unattended else ""
    target = find_target_image(service, state.cluster, image_id) if image_id else None
    since = min(state.task.created_at, latest.created_at) if state.task else None
    requested = (job for job in await service.rebuilds.list_for_cluster(state.cluster) if job.kind is JobKind.REINDEX)
    jobs = [job for job in requested if since is None or job.created_at >= since][::-1]
    snapshots = await load_rebuild_snapshots(service, state, jobs)
    summary = add_rebuild(summary, state, target, may_act=may_act)
    return add_rebuild_results(summary, state.cluster.name, jobs, snapshots)


def _add_connection_steps(summary: Summary, cluster_state: ClusterState) -> Summary:
    connection = summarize_connection_problem(cluster_state)
    return summary if connection is None else replace(summary, steps=(*summary.steps, *connection.steps[:1]))


async def _find_unfinalized_upgrade(service: Service, cluster_state: ClusterState) -> Task | None:
    """Return the upgrade task that saved the current rollback data, or None.

    This is not always the cluster's latest task, because a restart task may have run since.
    """
    rollback_data = cluster_state.cluster.kept
    task = cluster_state.task
    if rollback_data is None:
        return None
    return (
        task
        if task is not None and task.id == rollback_data.task_id
        else await service.load_task(rollback_data.task_id)
    )


async def _select_summary(
    service: Service,
    cluster_state: ClusterState,
    records: Sequence[AuditRecord] | None,
    *,
    may_act: bool,
    may_rebuild: bool,
) -> Summary:
    phase = cluster_state.phase
    task = cluster_state.task
    path = cluster_state.path
    if phase is Phase.INCOMPLETE:
        return summarize_idle_cluster(cluster_state)
    is_explained = phase in {Phase.FAILED, Phase.DONE, Phase.BY_HAND} or cluster_state.superseded
    absent = (*cluster_state.down_nodes, *cluster_state.unresponsive_nodes)
    is_explained |= absent == (cluster_state.waiting_canary,) and cluster_state.problem is not ClusterProblem.RED
    if cluster_state.problem is not None and not is_explained:
        summary = summarize_cluster_problem(cluster_state, may_act=may_act)
        if phase is Phase.APPROVAL and task is not None and task.kind is TaskKind.UPGRADING:
            warning = describe_point_of_no_return(cluster_state.snapshots, cluster_state.now)
            return replace(summary, detail=join_text((summary.detail, warning)))
        return summary
    if path is not None and phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        target = find_target_image(service, cluster_state.cluster, path.hops[path.begun].image_id)
        old = await plan_old_index_rebuild(service, cluster_state)
        return summarize_upgrade_path(cluster_state, target, may_act=may_act, may_rebuild=may_rebuild, old=old)
    assert task is not None, "all other phases have a task"
    summary = summarize_task(
        cluster_state, await load_task_audit_records(service, task) if records is None else records, may_act=may_act
    )
    if phase is Phase.APPROVAL and (logins := format_login_test_reminder(task, "on the canary before you approve it")):
        return replace(summary, detail=join_text((summary.detail, logins)))
    return summary


async def describe_last_way_back(service: Service, upgrade: Task) -> str:
    """Return a warning if finalizing the upgrade may delete its last way back, or an empty string."""
    cluster = await service.load_cluster(upgrade.cluster_id)
    state = await load_cluster_state(service, cluster, upgrade, wait_for_reading=True)
    points = await load_restore_points(service, state, upgrade)
    point = next((point for point in reversed(points) if not point.is_before_rebuild), None)
    if point is None or (point.snapshots and point.missing == () and not point.newer):
        return ""
    if not point.snapshots:
        return text("The rollback data is the last way back: {} can restore no snapshot.", str(point.version))
    if unsaved := [*map(quote_name, (*(point.missing or ()), *point.newer))]:
        count = format_count(len(unsaved), "index", "indices")
        return text(
            "The rollback data is the last way back for {} that no snapshot has: {}.", count, format_names(unsaved)
        )
    return text(
        "The rollback data may be the last way back: Shardlift could not check {}.", format_names(point.snapshots)
    )


async def summarize_task_offline(service: Service, cluster: Cluster, task: Task) -> Summary:
    """Summarize a task without querying its cluster."""
    now = service.clock.now()
    cluster_state = ClusterState(
        cluster, ClusterReading(now), now, task, find_target_image(service, cluster, task.image_id)
    )
    return await summarize_task_or_upgrade_path(
        service, await attach_recovery_task(service, cluster_state), may_act=True
    )


async def load_task_audit_records(service: Service, task: Task) -> list[AuditRecord]:
    """Return a task's audit records, newest first. They include the request for the upgrade path that started it."""
    rows = (await service.audit.list(task.project_id, limit=_RECORDS_MAX, task_id=task.id)).items
    records = list(map(_to_audit_record, rows))
    if task.kind is TaskKind.UPGRADING and not any(record.is_start_request for record in records):
        records += await _load_path_request(service, task)
    return records


async def _load_path_request(service: Service, task: Task) -> list[AuditRecord]:
    """Return the record of the request for the task's upgrade path, which is the first one since that was stored."""
    paths = await service.upgrade_paths.list_for_cluster(await service.load_cluster(task.cluster_id))
    path = next((candidate for candidate in paths if candidate.find_hop_number(task.id)), None)
    if path is None:
        return []
    of_cluster = AuditFilter(cluster=(task.cluster_id,))
    rows = (await service.audit.list(task.project_id, limit=_RECORDS_MAX, audit_filter=of_cluster)).items
    requests = [row for row in rows if row.action == "route.begin" and row.outcome == ACCEPTED]
    until = path.ended_at or service.clock.now()
    return [_to_audit_record(row) for row in requests if path.created_at <= row.at <= until][-1:]


def _to_audit_record(row: AuditRow) -> AuditRecord:
    return AuditRecord(row.at, describe_actor(row), row.action, row.outcome == ACCEPTED)


def describe_actor(row: AuditRow) -> str:
    """Return a user's name. Access keys have no names, so the text says what the ID is."""
    name = format_actor(row)
    return f"access key {name}" if name == row.actor and name.isalnum() and name.isupper() else name


async def plan_old_index_rebuild(service: Service, cluster_state: ClusterState) -> ReindexPlan | None:
    """Return the rebuild plan for the old indices that block the upgrade path's next hop, if any."""
    path = cluster_state.path
    cluster = cluster_state.cluster
    if path is None or not is_blocked_by_old_indices(cluster_state):
        return None
    image_id = path.hops[path.begun].image_id

    async def fetch_plan(_last: ReindexPlan | None) -> ReindexPlan:
        return await service.reindexing.plan(cluster, service.backend.get_target_image(cluster, image_id))

    return await service.monitor.fetch_cached(("old indices", cluster.id, image_id), fetch_plan, STALE_S / 2)
