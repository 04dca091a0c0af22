"""View model for the cluster list. Clusters that need attention come first, and healthy ones are grouped."""

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.model import Cluster, Image, Task, TaskKind
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.data import SummaryState
from shardlift.summary.overview import format_overview_headline, needs_no_attention
from shardlift.summary.phase import Phase
from shardlift.summary.status_line import format_status_line
from shardlift.summary.wording import format_engine_version

ROWS_MAX = 50
_PAGE_SIZE = 100
# The icon, label and matching states of each filter, keyed by its name in the URL.
FILTERS: Mapping[str, tuple[SummaryState, str, frozenset[SummaryState]]] = {
    "failed": (SummaryState.TROUBLE, "with problems", frozenset({SummaryState.TROUBLE})),
    "you": (SummaryState.NEEDS_OPERATOR, "waiting for {}", frozenset({SummaryState.NEEDS_OPERATOR})),
    "running": (SummaryState.RUNNING, "in progress", frozenset({SummaryState.RUNNING, SummaryState.WAITING})),
    "unknown": (SummaryState.UNKNOWN, "unknown", frozenset({SummaryState.UNKNOWN})),
    "new": (SummaryState.UPGRADABLE, "can be upgraded", frozenset({SummaryState.UPGRADABLE})),
    "ok": (SummaryState.OK, "up to date", frozenset({SummaryState.OK})),
}
_LINK_LABELS = {
    Phase.FAILED: "Details",
    Phase.APPROVAL: "Review",
    Phase.BY_HAND: "Show the command",
    **dict.fromkeys((Phase.PAUSED, Phase.PATH_BLOCKED, Phase.INCOMPLETE), "Open"),
}
_URGENCY = tuple(SummaryState)
_SORT_KEYS: Mapping[str, Callable[[ClusterState], Any]] = {
    "urgency": lambda cluster_state: cluster_state.urgency,
    "name": lambda _one: 0,
    "version": lambda cluster_state: (cluster_state.cluster.engine, cluster_state.cluster.version),
    "nodes": lambda cluster_state: -len(cluster_state.cluster.nodes),
}


@dataclass(frozen=True, slots=True)
class ClusterRow:
    """A row in the cluster list.

    `status_text`: the status text.
    `status_prefix`: the emphasized words at the start of the status.
    `action_label`: the label of the link to the operator's next step.
    """

    cluster_state: ClusterState
    url: str
    status_prefix: str
    status_text: str
    version: str
    action_label: str

    @property
    def completed_count(self) -> int | None:
        """The number of nodes that the current task has completed, or None if there is no task."""
        is_active = self.cluster_state.task is not None and self.url.startswith("/tasks/")
        return len(self.cluster_state.finished_nodes) if is_active else None


@dataclass(frozen=True, slots=True)
class ReleaseGroup:
    """A group of healthy, idle clusters that are in the same project and run the same release.

    `newer_image` is the image that they can be upgraded to, if any.
    """

    release: str
    newer_image: Image | None
    members: tuple[ClusterState, ...]


@dataclass(frozen=True, slots=True)
class Overview:
    """One page of the cluster list.

    `counts` has the number of clusters for each non-empty filter. `state` is the most urgent state of any cluster.
    """

    headline: str
    state: SummaryState
    total: int
    counts: Mapping[str, int]
    rows: tuple[ClusterRow, ...]
    groups: tuple[ReleaseGroup, ...]
    page: int
    pages: int
    order: str


def build_overview(
    cluster_states: Sequence[ClusterState],
    query: Mapping[str, str],
    *,
    may_act: bool,
    projects: Mapping[str, str] | None = None,
) -> Overview:
    """Build the filtered, sorted and paginated cluster list.

    `query` can contain `search`, `filter`, `sort`, `group` (`version` or `none`) and `page`. A search also matches the
    names in `projects`.
    """
    states = Counter(cluster_state.state for cluster_state in cluster_states)
    counts = {
        name: number for name, (_, _, shown) in FILTERS.items() if (number := sum(states[state] for state in shown))
    }
    terms = query.get("search", "").lower().split()
    wanted = FILTERS.get(query.get("filter", ""))
    matches = [
        cluster_state
        for cluster_state in cluster_states
        if all(term in _build_search_text(cluster_state.cluster, projects or {}) for term in terms)
        and (wanted is None or cluster_state.state in wanted[2])
    ]
    order = query["sort"] if query.get("sort") in _SORT_KEYS else "urgency"
    matches.sort(key=lambda cluster_state: (_SORT_KEYS[order](cluster_state), cluster_state.cluster.name))
    grouped = query.get("group", "version" if len(matches) > ROWS_MAX else "none") == "version"
    ungrouped = [cluster_state for cluster_state in matches if not (grouped and needs_no_attention(cluster_state))]
    pages = max(math.ceil(len(ungrouped) / _PAGE_SIZE), 1)
    requested = query.get("page", "")
    page = min(max(int(requested[:9]) if requested.isdecimal() else 1, 1), pages)
    return Overview(
        headline=format_overview_headline(cluster_states, may_act=may_act),
        state=min(states, key=_URGENCY.index, default=SummaryState.OK),
        total=len(cluster_states),
        counts=counts,
        rows=tuple(
            build_cluster_row(cluster_state, may_act=may_act)
            for cluster_state in ungrouped[(page - 1) * _PAGE_SIZE : page * _PAGE_SIZE]
        ),
        groups=_group_by_release(
            [cluster_state for cluster_state in matches if grouped and needs_no_attention(cluster_state)]
        ),
        page=page,
        pages=pages,
        order=order,
    )


def _build_search_text(cluster: Cluster, projects: Mapping[str, str]) -> str:
    return f"{cluster.name} {cluster.engine} {cluster.version} {projects.get(cluster.project_id, '')}".lower()


def _group_by_release(cluster_states: Sequence[ClusterState]) -> tuple[ReleaseGroup, ...]:
    by_key: dict[tuple[str, Image | None, str], list[ClusterState]] = {}
    for state in cluster_states:
        key = (
            format_engine_version(state.cluster.engine, state.cluster.version),
            state.newer_image,
            state.cluster.project_id,
        )
        by_key.setdefault(key, []).append(state)
    groups = (ReleaseGroup(name, newer, tuple(members)) for (name, newer, _), members in by_key.items())
    return tuple(sorted(groups, key=lambda group: (group.newer_image is None, -len(group.members), group.release)))


def get_active_task(state: ClusterState) -> Task | None:
    """Return the cluster's active task, or None if there is none."""
    return (
        None if state.is_idle or state.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED, Phase.INCOMPLETE} else state.task
    )


def build_cluster_row(state: ClusterState, *, may_act: bool) -> ClusterRow:
    cluster = state.cluster
    task = get_active_task(state)
    target = state.target
    url = f"/clusters/{cluster.id}"
    version = format_engine_version(cluster.engine, cluster.version)
    if task is not None:
        url = f"/tasks/{task.id}"
        if task.kind in {TaskKind.UPGRADING, TaskKind.ROLLING_BACK} and target is not None:
            same = target.engine is cluster.engine
            version += f" to {target.version if same else format_engine_version(target.engine, target.version)}"
    return ClusterRow(
        state, url, *format_status_line(state, may_act=may_act), version, _get_link_label(state) if may_act else ""
    )


def _get_link_label(state: ClusterState) -> str:
    """Return the label of the link to the operator's next step."""
    if state.problem is not None and state.phase is not Phase.FAILED:
        return "Repair" if state.problem is ClusterProblem.DOWN else "Details"
    return (
        "Show the plan"
        if state.state is SummaryState.UPGRADABLE and state.cluster.kept is None
        else _LINK_LABELS.get(state.phase, "")
    )
