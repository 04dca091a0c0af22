"""The Prometheus `/metrics` endpoint, which reports each cluster's latest task and unrestored settings."""

from collections.abc import Iterable, Iterator
from datetime import datetime

from fastapi import APIRouter, Request
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.registry import Collector
from starlette.responses import Response

from shardlift import __version__
from shardlift.access.permissions import AccessLevel, Permission, authorize_as
from shardlift.model import Cluster, StepStatus, Task, TaskStatus, is_window_open
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.planning.estimates.eta import compute_eta
from shardlift.server.auth.callers import authenticate, authorize_route
from shardlift.service.service import Service
from shardlift.store.journal import list_unrestored_settings
from shardlift.summary.phase import Phase, get_task_phase

router = APIRouter()

_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_STATES = {
    Phase.PREPARES: "prepares",
    Phase.SNAPSHOT: "waits_for_snapshot",
    Phase.APPROVAL: "waits_for_approval",
    Phase.BY_HAND: "waits_for_person",
    Phase.PAUSED: "paused",
    Phase.LIMITS: "waits_for_gates",
    Phase.WINDOW: "waits_for_window",
    Phase.QUEUE: "waits_for_turn",
}


@router.get("/metrics", include_in_schema=False)
@authorize_as(Permission.READ)
async def show_metrics(request: Request) -> Response:
    """Serve a Prometheus scrape. Requires an access key's token, and reports the clusters visible to that key."""
    kind, _, token = request.headers.get("authorization", "").partition(" ")
    if kind.lower() != "bearer":  # Prometheus sends its token as `Authorization: Bearer`
        token = request.headers.get("x-auth-token", "")
    caller = await authenticate(request, None, token or None)
    authorize_route(request)
    text = await render_metrics(caller.service, None if caller.level >= AccessLevel.ADMINISTRATOR else caller.scope)
    return Response(text, media_type=_CONTENT_TYPE)


async def render_metrics(service: Service, project_id: str | None) -> bytes:
    """Render all metrics in the Prometheus text format."""
    now = service.clock.now()
    clusters = (await service.list_clusters(project_id)).items
    projects = dict(await service.store.list_projects())
    names = {cluster.id: (projects[cluster.project_id], cluster.name) for cluster in clusters}
    tasks = await service.load_latest_tasks(list(names), brief=True)
    watched = [(names[cluster_id], task) for cluster_id, task in tasks.items()]
    unrestored = await list_unrestored_settings(service.store.database)
    return generate_latest(
        _StaticCollector(
            [
                *_build_task_metrics(watched, now),
                _build_unrestored_settings_metric(names, tasks, unrestored),
                _build_rollback_data_metric(names, clusters),
            ]
        )
    )


class _StaticCollector(Collector):
    def __init__(self, families: list[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def get_state_label(task: Task) -> str:
    """Return the value of the `state` metric label for a task."""
    phase = get_task_phase(task)
    if phase is Phase.STOPPED and task.status is TaskStatus.FAILED:
        return "aborted"  # needs no repair
    if phase is Phase.DONE and task.plan.automatic:
        return "returned"  # recovered from a failed upgrade, which is no longer the latest task
    return _STATES.get(phase, str(task.status).lower())


def _create_gauge(name: str, text: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, text, labels=["project", "cluster", *labels])


def _build_task_metrics(watched: list[tuple[tuple[str, str], Task]], now: datetime) -> Iterator[Metric]:
    build = InfoMetricFamily("shardlift_build", "Version of Shardlift")
    build.add_metric([], {"version": __version__})
    info = _create_gauge("shardlift_task_info", "The latest task of each cluster; always 1", "kind", "state")
    nodes = _create_gauge("shardlift_task_nodes", "Nodes in the latest task, by state", "state")
    changed = _create_gauge("shardlift_task_last_progress_timestamp_seconds", "When a running task last made progress")
    remaining = _create_gauge("shardlift_task_remaining_seconds", "Estimated time remaining for a running task")
    closes = _create_gauge("shardlift_window_closes_seconds", "Time until the open maintenance window of a task closes")
    rules = _create_gauge(
        "shardlift_rule_blocking", "Rules and gates that are blocking a running task; always 1", "rule"
    )
    for labels, task in watched:  # labeled by project name and cluster name
        info.add_metric([*labels, str(task.kind).lower(), get_state_label(task)], 1)
        for state, count in _count_nodes_by_state(task).items():
            nodes.add_metric([*labels, state], count)
        if task.status is not TaskStatus.RUNNING:
            continue
        changed.add_metric(labels, task.stall_begins_at.timestamp())
        if (estimate := compute_eta(task, now)) is not None:
            remaining.add_metric(labels, estimate.left_s)
        if task.policy.windows and is_window_open(task.policy.windows, now):
            closes.add_metric(labels, _get_window_remaining_s(task, now))
        for rule in task.waits.rules if task.waits is not None else ():
            rules.add_metric([*labels, rule], 1)
    yield from (build, info, nodes, changed, remaining, closes, rules)


def _count_nodes_by_state(task: Task) -> dict[str, int]:
    if task.status is TaskStatus.SUCCESS:  # loaded without its sub-steps
        return {"done": len(task.total), "failed": 0, "running": 0, "waiting": 0}
    done = len(task.completed)
    current = len(task.current)
    failed = len({row.node for row in task.steps if row.status is StepStatus.FAILED})
    return {
        "done": done,
        "failed": failed,
        "running": max(current - failed, 0),
        "waiting": max(len(task.total) - done - current, 0),
    }


def _get_window_remaining_s(task: Task, now: datetime) -> float:
    """Return the seconds until the last open maintenance window closes. At least one must be open."""
    ends = [end for window in task.policy.windows for begin, end in window.list_occurrences(now) if begin <= now < end]
    return (max(ends) - now).total_seconds()


def _build_rollback_data_metric(names: dict[str, tuple[str, str]], clusters: Iterable[Cluster]) -> Metric:
    family = _create_gauge("shardlift_kept_since_timestamp_seconds", "When the hosts saved their rollback data")
    for cluster in clusters:
        if cluster.kept is not None:
            family.add_metric(names[cluster.id], cluster.kept.since.timestamp())
    return family


def _build_unrestored_settings_metric(
    names: dict[str, tuple[str, str]], tasks: dict[str, Task], held: Iterable[tuple[str, str, str]]
) -> Metric:
    """Build the metric for cluster settings that Shardlift has changed and not restored.

    Settings that a running task still needs are excluded. So is the claim, which does not affect the cluster.
    """
    family = _create_gauge(
        "shardlift_setting_held",
        "Cluster settings that Shardlift has changed and not restored, without a running task; always 1",
        "setting",
    )
    for cluster_id, task_id, setting in sorted(set(held)):
        task = tasks.get(cluster_id)
        running = task is not None and task_id in {task.id, task.plan.undoes} and task.status is TaskStatus.RUNNING
        if cluster_id in names and not running and not setting.startswith(CLAIM_PREFIX):
            family.add_metric([*names[cluster_id], setting], 1)
    return family
