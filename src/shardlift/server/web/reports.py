"""Template context and downloadable reports for tasks and comparisons, used by the web UI and native API."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.admission.checks.task_history import estimate_node_duration_s
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster, Task
from shardlift.model.comparison import Example
from shardlift.model.interruption import Interruption
from shardlift.model.job import Job
from shardlift.operations import convert_job_to_operation
from shardlift.planning.estimates.initial_estimate import estimate_batch_durations_s
from shardlift.server.web.rendering import PageContent, render_content, render_standalone_html
from shardlift.server.web.views import history
from shardlift.server.web.views.nodes import build_task_chart
from shardlift.server.web.views.timeline import load_path_timeline, load_timeline
from shardlift.service.service import Service
from shardlift.store.journal import load_undo_log
from shardlift.summary import state_loader, summaries
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.comparison_summary import describe_difference_locations, summarize_comparison_job
from shardlift.summary.interruptions import build_interruption_segments, list_task_interruptions
from shardlift.summary.phase import Phase
from shardlift.summary.whole_upgrade import measure_duration_s
from shardlift.summary.wording import format_timespan


@dataclass(frozen=True, slots=True)
class TaskReport:
    """A self-contained HTML report for a task. `name` is the file name without its extension."""

    name: str
    html: str
    interruptions: Sequence[Interruption]


async def build_task_context(
    service: Service, state: ClusterState, task: Task, *, may_act: bool = False, may_rebuild: bool = False
) -> dict[str, Any]:
    """Build the template context shared by a task's page, history and report."""
    records = await summaries.load_task_audit_records(service, task)
    changes = await load_undo_log(service.store.database, task.id)
    interruptions = await list_task_interruptions(service, task)
    requesters = [record.actor for record in records if record.is_start_request]
    estimates_s: tuple[float, ...] = ()
    if state.phase is Phase.WINDOW and task.begun_at is None:
        node_s = await estimate_node_duration_s(service.store, state.cluster)
        estimates_s = (
            estimate_batch_durations_s(task.plan, node_s)
            if node_s is not None or get_cluster_type(state.cluster.driver).real
            else ()
        )
    return {
        "cluster_state": state,
        "task": task,
        "may_act": may_act,
        "summary": await summaries.summarize_task_or_upgrade_path(
            service, state, may_act=may_act, may_rebuild=may_rebuild, records=records
        ),
        "chart": build_task_chart(
            state, task, estimates_s, over=build_interruption_segments(task, interruptions, state.now)
        ),
        "interruptions": interruptions,
        "timeline": await load_timeline(service, state.cluster, task),
        "task_options": [*(("Started by", actor) for actor in requesters[-1:]), *history.describe_task_options(task)],
        "changes": changes,
        "settings": history.describe_setting_changes(task, changes),
        "diffs": history.group_config_diffs(task),
    }


async def build_task_report(service: Service, task: Task) -> TaskReport:
    """Build a report of the task's current state."""
    state = await state_loader.load_cluster_state(service, await service.load_cluster(task.cluster_id), task)
    values = await build_task_context(service, state, state.task or task)
    values |= await _describe_path(service, state, state.task or task)
    html = render_standalone_html(render_content("history.html", **values, report=True))
    return TaskReport(f"{state.cluster.name}-{task.created_at:%Y-%m-%d}", html, values["interruptions"])


async def _describe_path(service: Service, state: ClusterState, task: Task) -> dict[str, object]:
    """Return the previous versions, and the timeline and duration of the task's upgrade path up to this task."""
    path = state.path
    hops = path.hops[: (path.find_hop_number(task.id) or 1) - 1] if path else ()
    tasks = [*[await service.load_task(hop.task_id) for hop in hops if hop.task_id], task]
    took_s = measure_duration_s(tasks, state.now)
    values = {
        "previous_versions": [node.from_version for hop in tasks for node in hop.plan.nodes],
        "path_duration": format_timespan(took_s) if hops else "",
    }
    return values | ({"timeline": await load_path_timeline(service, state.cluster, path, tasks)} if path else {})


def render_comparison(cluster: Cluster, job: Job, examples: Sequence[Example] | None, **more: object) -> PageContent:
    """Render the progress or result of a comparison."""
    operation = convert_job_to_operation(job, cluster.name)
    values = {
        "operation": operation,
        "summary": summarize_comparison_job(job, operation),
        "examples": examples,
        "describe_locations": describe_difference_locations,
    }
    return render_content("comparison.html", cluster=cluster, job=job, **values, **more)


def render_comparison_report(cluster: Cluster, job: Job, examples: Sequence[Example] | None) -> str:
    return render_standalone_html(render_comparison(cluster, job, examples, may_act=False, report=True))
