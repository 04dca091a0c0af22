"""The page with all clusters: search, filters, and what each of them does now."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from shardlift.model import Cluster, Health, Image, Task, TaskStatus, WaitKind
from shardlift.server.web.render import environment
from shardlift.server.web.task_view import FOR_PEOPLE, State
from shardlift.server.web.visitors import Visitor
from shardlift.service.monitor import Reading

FILTERS = {"": "all", "running": "being upgraded", "you": "waiting for you", "failed": "failed"}
_PAGE = 50
_ORDER = (State.FAILED, State.YOU, State.WAITS, State.GOOD, State.DONE, State.LATER)  # the worst first


@dataclass(frozen=True, slots=True)
class Row:
    """A cluster in the list. `task` is the id of the one to look at; empty for none."""

    id: str
    name: str
    nodes: int
    version: str
    health: str
    health_state: State
    task: str
    now: str
    state: State
    target: str


def task_state(task: Task) -> State:
    """Return the state of a task without a look at its cluster."""
    if task.status is TaskStatus.RUNNING:
        waits = task.waits
        if waits is not None and waits.kind in FOR_PEOPLE:
            return State.YOU
        return State.WAITS if waits is not None and waits.kind is not WaitKind.OTHER else State.GOOD
    return State.DONE if task.status is TaskStatus.SUCCESS else State.FAILED


def health_words(seen: Reading) -> tuple[State, str]:
    if seen.health is None:
        return State.FAILED, "does not answer"
    states = {Health.GREEN: State.DONE, Health.YELLOW: State.WAITS, Health.RED: State.FAILED}
    return states[seen.health.status], str(seen.health.status)


async def overview_regions(visit: Visitor, query: Mapping[str, str]) -> tuple[dict[str, str], int, State]:
    """Return the region with the clusters, how many there are, and the worst state of all tasks."""
    service, project_id = visit.service, visit.person.project_id
    clusters = (await service.clusters(project_id, limit=None)).items
    tasks = await service.newest_tasks([cluster.id for cluster in clusters], brief=True)
    states = {name: task_state(task) for name, task in tasks.items()}
    found = _chosen(clusters, states, query)
    pages = max(math.ceil(len(found) / _PAGE), 1)
    number = min(max(int(query["page"]) if query.get("page", "").isdecimal() else 1, 1), pages)
    shown = found[(number - 1) * _PAGE : number * _PAGE]
    readings = await asyncio.gather(*map(service.monitor.read, shown))
    rows = [
        _row(cluster, tasks.get(cluster.id), seen, service.possible_targets(cluster))
        for cluster, seen in zip(shown, readings, strict=True)
    ]
    parts: Any = environment().get_template("overview_parts.html").module
    chosen = urlencode({name: value for name, value in query.items() if name != "page"})
    open_tasks = [state for name, state in states.items() if tasks[name].status is not TaskStatus.SUCCESS]
    worst = min(open_tasks, key=_ORDER.index, default=State.DONE)
    text = str(parts.clusters(rows, len(found), number, pages, chosen, worst))
    return {"clusters": text}, len(clusters), worst


def _chosen(clusters: Sequence[Cluster], states: Mapping[str, State], query: Mapping[str, str]) -> list[Cluster]:
    """Return the clusters that fit, those that need a person first."""
    words, wanted = query.get("search", "").lower().split(), query.get("filter", "")
    kinds = {"running": {State.GOOD, State.WAITS, State.YOU}, "you": {State.YOU}, "failed": {State.FAILED}}
    found = [
        cluster
        for cluster in clusters
        if all(word in f"{cluster.name} {cluster.engine} {cluster.version}".lower() for word in words)
        and (wanted not in kinds or states.get(cluster.id) in kinds[wanted])
    ]
    return sorted(found, key=lambda one: (_ORDER.index(states.get(one.id, State.DONE)), one.name))


def _row(cluster: Cluster, task: Task | None, seen: Reading, targets: Sequence[Image]) -> Row:
    health_state, health = health_words(seen)
    state, now = State.LATER, ""
    if task is not None and task.status is not TaskStatus.SUCCESS:
        state = task_state(task)
        words = {
            State.GOOD: "is being upgraded",
            State.WAITS: "waits",
            State.YOU: "waits for you",
            State.FAILED: "failed",
        }
        now = f"{words[state]}, {len(task.completed)} of {len(task.total)} nodes done"
    newest = max(
        (image for image in targets if image.engine is cluster.engine), key=lambda image: image.version, default=None
    )
    return Row(
        id=cluster.id,
        name=cluster.name,
        nodes=len(cluster.nodes),
        version=f"{cluster.engine} {cluster.version}",
        health=health,
        health_state=health_state,
        task=task.id if task is not None and now else "",
        now=now,
        state=state,
        target=newest.reference if newest is not None and newest.version > cluster.version else "",
    )
