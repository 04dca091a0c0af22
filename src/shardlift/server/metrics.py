"""The Prometheus `/metrics` endpoint, which reports each cluster's latest task and unrestored settings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from fastapi import APIRouter, Request
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.registry import Collector
from starlette.responses import Response

from shardlift import __version__
from shardlift.access.rights import Level, Right, serves
from shardlift.model import Cluster, StepStatus, Task, TaskStatus, open_at
from shardlift.planning.estimates.eta import eta
from shardlift.server.auth.callers import authenticate, permit_route
from shardlift.service.service import Service
from shardlift.store.journal import held_settings
from shardlift.summary.phase import Phase, phase_of

router = APIRouter()

_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_STATES = {
    Phase.PREPARES: "prepares",
    Phase.APPROVAL: "waits_for_approval",
    Phase.BY_HAND: "waits_for_person",
    Phase.PAUSED: "paused",
    Phase.LIMITS: "waits_for_gates",
    Phase.WINDOW: "waits_for_window",
    Phase.QUEUE: "waits_for_turn",
}


@router.get("/metrics", include_in_schema=False)
@serves(Right.READ)
async def show_metrics(request: Request) -> Response:
    """Serve a Prometheus scrape. Requires an access key's token, and reports the clusters visible to that key."""
    kind, _, token = request.headers.get("authorization", "").partition(" ")
    if kind.lower() != "bearer":  # Prometheus sends its token as `Authorization: Bearer`
        token = request.headers.get("x-auth-token", "")
    caller = await authenticate(request, None, token or None)
    permit_route(request)
    text = await metrics_text(caller.service, None if caller.level >= Level.ADMINISTRATOR else caller.scope)
    return Response(text, media_type=_TYPE)


async def metrics_text(service: Service, project_id: str | None) -> bytes:
    """Render all metrics in the Prometheus text format."""
    now = service.clock.now()
    clusters = (await service.clusters(project_id)).items
    projects = dict(await service.store.projects())
    names = {one.id: (projects[one.project_id], one.name) for one in clusters}
    tasks = await service.newest_tasks(list(names), brief=True)
    watched = [(names[cluster_id], task) for cluster_id, task in tasks.items()]
    held = await held_settings(service.store.database)
    return generate_latest(_Families([*_families(watched, now), _held(names, tasks, held), _kept(names, clusters)]))


class _Families(Collector):
    def __init__(self, families: list[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def task_state(task: Task) -> str:
    """Return the value of the `state` metric label for a task."""
    phase = phase_of(task)
    if phase is Phase.STOPPED and task.status is TaskStatus.FAILED:
        return "aborted"  # needs no repair
    if phase is Phase.DONE and task.plan.automatic:
        return "returned"  # recovered from a failed upgrade, which is no longer the latest task
    return _STATES.get(phase, str(task.status).lower())


def _gauge(name: str, text: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, text, labels=["project", "cluster", *labels])


def _families(watched: list[tuple[tuple[str, str], Task]], now: datetime) -> Iterator[Metric]:
    build = InfoMetricFamily("shardlift_build", "Version of Shardlift")
    build.add_metric([], {"version": __version__})
    info = _gauge("shardlift_task_info", "The latest task of each cluster; always 1", "kind", "state")
    nodes = _gauge("shardlift_task_nodes", "Nodes in the latest task, by state", "state")
    changed = _gauge("shardlift_task_last_progress_timestamp_seconds", "When a running task last made progress")
    left = _gauge("shardlift_task_remaining_seconds", "Estimated time remaining for a running task")
    closes = _gauge("shardlift_window_closes_seconds", "Time until the open maintenance window of a task closes")
    rules = _gauge("shardlift_rule_blocking", "Rules and gates that are blocking a running task; always 1", "rule")
    for named, task in watched:  # labeled by project name and cluster name
        info.add_metric([*named, str(task.kind).lower(), task_state(task)], 1)
        for state, count in _node_counts(task).items():
            nodes.add_metric([*named, state], count)
        if task.status is not TaskStatus.RUNNING:
            continue
        changed.add_metric(named, task.moved_at.timestamp())
        if (estimate := eta(task, now)) is not None:
            left.add_metric(named, estimate.left_s)
        if task.policy.windows and open_at(task.policy.windows, now):
            closes.add_metric(named, _closes_s(task, now))
        for rule in task.waits.rules if task.waits is not None else ():
            rules.add_metric([*named, rule], 1)
    yield from (build, info, nodes, changed, left, closes, rules)


def _node_counts(task: Task) -> dict[str, int]:
    if task.status is TaskStatus.SUCCESS:  # loaded without its sub-steps
        return {"done": len(task.total), "failed": 0, "running": 0, "waiting": 0}
    done, current = len(task.completed), len(task.current)
    failed = len({row.node for row in task.steps if row.status is StepStatus.FAILED})
    return {
        "done": done,
        "failed": failed,
        "running": max(current - failed, 0),
        "waiting": max(len(task.total) - done - current, 0),
    }


def _closes_s(task: Task, now: datetime) -> float:
    """Return the seconds until the last open maintenance window closes. At least one must be open."""
    ends = [end for window in task.policy.windows for begin, end in window.spans(now) if begin <= now < end]
    return (max(ends) - now).total_seconds()


def _kept(names: dict[str, tuple[str, str]], clusters: Iterable[Cluster]) -> Metric:
    family = _gauge("shardlift_kept_since_timestamp_seconds", "When the hosts saved their rollback data")
    for one in clusters:
        if one.kept is not None:
            family.add_metric(names[one.id], one.kept.since.timestamp())
    return family


def _held(names: dict[str, tuple[str, str]], tasks: dict[str, Task], held: Iterable[tuple[str, str, str]]) -> Metric:
    """Build the metric for changed cluster settings that no running task needs."""
    family = _gauge(
        "shardlift_setting_held",
        "Cluster settings that Shardlift has changed and not restored, without a running task; always 1",
        "setting",
    )
    for cluster_id, task_id, setting in sorted(set(held)):
        task = tasks.get(cluster_id)
        running = task is not None and task_id in {task.id, task.plan.undoes} and task.status is TaskStatus.RUNNING
        if cluster_id in names and not running:
            family.add_metric([*names[cluster_id], setting], 1)
    return family
