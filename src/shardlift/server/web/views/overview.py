"""View model for the cluster list. Clusters that need attention come first, and healthy ones are grouped."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.model import Cluster, Image, Task, TaskKind
from shardlift.summary.brief import brief
from shardlift.summary.data import State
from shardlift.summary.of_all import headline, needs_nothing
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing, Trouble
from shardlift.summary.wording import release

ROWS_MAX, _PAGE = 50, 100
# The icon, label and matching states of each filter, keyed by its name in the URL.
FILTERS: Mapping[str, tuple[State, str, frozenset[State]]] = {
    "failed": (State.TROUBLE, "with problems", frozenset({State.TROUBLE})),
    "you": (State.NEEDS_OPERATOR, "waiting for {}", frozenset({State.NEEDS_OPERATOR})),
    "running": (State.RUNNING, "in progress", frozenset({State.RUNNING, State.WAITING})),
    "unknown": (State.UNKNOWN, "unknown", frozenset({State.UNKNOWN})),
    "new": (State.UPGRADABLE, "can be upgraded", frozenset({State.UPGRADABLE})),
    "ok": (State.OK, "up to date", frozenset({State.OK})),
}
_LINKS = {
    Phase.FAILED: "Details",
    Phase.APPROVAL: "Review",
    Phase.BY_HAND: "Show the command",
    **dict.fromkeys((Phase.PAUSED, Phase.PATH_BLOCKED, Phase.INCOMPLETE), "Open"),
}
_URGENCY = tuple(State)
_ORDERS: Mapping[str, Callable[[Standing], Any]] = {
    "urgency": lambda one: one.urgency,
    "name": lambda _one: 0,
    "version": lambda one: (one.cluster.engine, one.cluster.version),
    "nodes": lambda one: -len(one.cluster.nodes),
}


@dataclass(frozen=True, slots=True)
class Row:
    """A row in the cluster list.

    `strong` is the emphasized start of the status text `now`. `act` is the label of the link to the next step.
    """

    standing: Standing
    url: str
    strong: str
    now: str
    version: str
    act: str

    @property
    def done(self) -> int | None:
        """The number of nodes that the current task has completed, or None if there is no task."""
        in_work = self.standing.task is not None and self.url.startswith("/tasks/")
        return len(self.standing.done) if in_work else None


@dataclass(frozen=True, slots=True)
class Group:
    """Healthy, idle clusters with the same project and release. `newer` is their upgrade target."""

    release: str
    newer: Image | None
    members: tuple[Standing, ...]


@dataclass(frozen=True, slots=True)
class Overview:
    """One page of the cluster list.

    `counts` has the number of clusters for each non-empty filter. `state` is the most urgent state of any cluster.
    """

    headline: str
    state: State
    total: int
    counts: Mapping[str, int]
    rows: tuple[Row, ...]
    groups: tuple[Group, ...]
    page: int
    pages: int
    order: str


def overview(
    standings: Sequence[Standing], query: Mapping[str, str], *, may_act: bool, projects: Mapping[str, str] | None = None
) -> Overview:
    """Build the filtered, sorted and paginated cluster list.

    `query` can contain `search`, `filter`, `sort`, `group` (`version` or `none`) and `page`. A search also matches the
    names in `projects`.
    """
    states = Counter(one.state for one in standings)
    counts = {name: number for name, (_, _, shown) in FILTERS.items() if (number := sum(states[one] for one in shown))}
    words, wanted = query.get("search", "").lower().split(), FILTERS.get(query.get("filter", ""))
    found = [
        one
        for one in standings
        if all(word in _searched(one.cluster, projects or {}) for word in words)
        and (wanted is None or one.state in wanted[2])
    ]
    order = query["sort"] if query.get("sort") in _ORDERS else "urgency"
    found.sort(key=lambda one: (_ORDERS[order](one), one.cluster.name))
    grouped = query.get("group", "version" if len(found) > ROWS_MAX else "none") == "version"
    single = [one for one in found if not (grouped and needs_nothing(one))]
    pages = max(math.ceil(len(single) / _PAGE), 1)
    asked = query.get("page", "")
    page = min(max(int(asked[:9]) if asked.isdecimal() else 1, 1), pages)
    return Overview(
        headline=headline(standings, may_act=may_act),
        state=min(states, key=_URGENCY.index, default=State.OK),
        total=len(standings),
        counts=counts,
        rows=tuple(row(one, may_act=may_act) for one in single[(page - 1) * _PAGE : page * _PAGE]),
        groups=_groups([one for one in found if grouped and needs_nothing(one)]),
        page=page,
        pages=pages,
        order=order,
    )


def _searched(cluster: Cluster, projects: Mapping[str, str]) -> str:
    return f"{cluster.name} {cluster.engine} {cluster.version} {projects.get(cluster.project_id, '')}".lower()


def _groups(standings: Sequence[Standing]) -> tuple[Group, ...]:
    found: dict[tuple[str, Image | None, str], list[Standing]] = {}
    for one in standings:
        key = release(one.cluster.engine, one.cluster.version), one.newer, one.cluster.project_id
        found.setdefault(key, []).append(one)
    groups = (Group(name, newer, tuple(members)) for (name, newer, _), members in found.items())
    return tuple(sorted(groups, key=lambda group: (group.newer is None, -len(group.members), group.release)))


def get_active_task(one: Standing) -> Task | None:
    """Return the task whose page shows the cluster's current work, if there is one."""
    return None if one.is_idle or one.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED, Phase.INCOMPLETE} else one.task


def row(one: Standing, *, may_act: bool) -> Row:
    cluster, task, target = one.cluster, get_active_task(one), one.target
    url, version = f"/clusters/{cluster.id}", release(cluster.engine, cluster.version)
    if task is not None:
        url = f"/tasks/{task.id}"
        if task.kind in {TaskKind.UPGRADING, TaskKind.ROLLING_BACK} and target is not None:
            same = target.engine is cluster.engine
            version += f" to {target.version if same else release(target.engine, target.version)}"
    return Row(one, url, *brief(one, may_act=may_act), version, _link(one) if may_act else "")


def _link(one: Standing) -> str:
    """Return the label of the link to the operator's next step."""
    if one.trouble is not None and one.phase is not Phase.FAILED:
        return "Repair" if one.trouble is Trouble.DOWN else "Details"
    return "Show the plan" if one.state is State.UPGRADABLE and one.cluster.kept is None else _LINKS.get(one.phase, "")
