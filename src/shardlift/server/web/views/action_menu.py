"""The menu of secondary actions for a task or an upgrade path, each with a description of its effect."""

from collections.abc import Iterator
from dataclasses import dataclass

from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.quoting import command
from shardlift.model import Task, TaskKind, TaskStatus, UpgradePath, WaitKind
from shardlift.model.downtime import has_left_cluster_down
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.pauses import can_pause
from shardlift.summary.phase import Phase
from shardlift.summary.wording import NOUNS, format_count, format_node_list, join_text, text

_VERBS = {Phase.APPROVAL: "approve", Phase.PAUSED: "resume", Phase.PAUSES: "resume", Phase.FAILED: "retry"}
_OVERRIDDEN = {Phase.WINDOW: WaitKind.WINDOW, Phase.LIMITS: WaitKind.GATES}


@dataclass(frozen=True, slots=True)
class MenuAction:
    """An entry in the action menu.

    `post`: True to render the entry as a form, or False to render it as a link.
    `confirmation_label`: the label of a checkbox that the user must select to confirm, if any.
    `name`: the name that the user must type to confirm, if any.
    """

    key: str
    title: str
    text: str
    label: str
    url: str
    post: bool = True
    confirmation_label: str = ""
    name: str = ""


def list_menu_actions(state: ClusterState) -> tuple[MenuAction, ...]:
    """Return the available actions other than the primary one.

    Actions that override the operator's own policy are offered only here.
    """
    if state.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        return () if state.is_rebuilding or state.path is None else tuple(_iter_path_actions(state, state.path))
    if state.task is None or state.is_idle or state.phase in {Phase.ENDS, Phase.INCOMPLETE}:
        return ()
    if state.is_in_downtime and state.phase is Phase.RUNS and not state.task.policy.is_operator_managed:
        return ()  # there is no later node, and an abort would finish the restart first
    return tuple(_iter_task_actions(state, state.task))


def _iter_path_actions(state: ClusterState, path: UpgradePath) -> Iterator[MenuAction]:
    cluster = state.cluster
    url = f"/clusters/{cluster.id}"
    yield from _iter_overrides(url, "upgrade", path.waits.kind if path.waits else None)
    if not path.paused:
        yield _make_pause_action(state, url)
    effect = "They apply to the remaining hops and rebuilds."
    yield MenuAction("rules", "Change maintenance window and gates", effect, "Change", f"{url}/rules", post=False)
    stays = join_text((f"All nodes stay on {cluster.version}.", _describe_canceled_upgrades(state)))
    yield MenuAction("abort", "Abort this upgrade", stays, "Abort the upgrade", f"{url}/do/abort", name=cluster.name)


def _iter_overrides(url: str, noun: str, wait: WaitKind | None) -> Iterator[MenuAction]:
    if wait is WaitKind.WINDOW:
        yield MenuAction(
            "remove_windows",
            "Start now, outside the maintenance window",
            f"The work continues within a minute. This {noun}'s maintenance window is removed.",
            "Start now",
            f"{url}/do/remove_windows",
            confirmation_label="Yes, outside the maintenance window",
        )
    if wait is WaitKind.GATES:
        yield MenuAction(
            "remove_gates",
            "Continue despite the gates",
            "The work continues regardless of the load. All gates are removed.",
            "Continue now",
            f"{url}/do/remove_gates",
            confirmation_label="Yes, even if users are affected",
        )


def _make_pause_action(state: ClusterState, url: str) -> MenuAction:
    scope = " of the whole group" if state.path is not None and state.path.group_size > 1 else ""
    return MenuAction("pause", "Pause", f"No further node{scope} starts until you resume.", "Pause", f"{url}/do/pause")


def _iter_task_actions(state: ClusterState, task: Task) -> Iterator[MenuAction]:
    url = f"/tasks/{task.id}"
    noun = NOUNS[task.kind]
    yield from _iter_overrides(url, noun, _OVERRIDDEN.get(state.phase))
    is_waiting = state.phase in {Phase.WINDOW, Phase.LIMITS, Phase.QUEUE, Phase.UNREACHED, Phase.APPROVAL}
    hidden = is_waiting or state.problem is not None
    if hidden and can_pause(state, task) and not task.paused:  # otherwise the main card has this button
        yield _make_pause_action(state, url)
    if task.plan.undoes is None:
        effect = (
            "They are checked before the nodes stop."
            if task.plan.downtime
            else "They apply starting with the next node."
        )
        yield MenuAction("rules", "Change maintenance window and gates", effect, "Change", f"{url}/rules", post=False)
    if not get_cluster_type(state.cluster.driver).real and find_next_node(task) is not None:
        effect = "This cluster is simulated. Its next node will fail to start once."
        yield MenuAction("fail", "Inject a node failure", effect, "Fail the next node", f"{url}/do/fail")
    if task.approval_pending:  # an abort would be refused, and the main card offers the rejection
        return
    yield MenuAction(
        "abort",
        f"Abort this {noun}",
        join_text((_describe_abort_effect(state, task), _describe_canceled_upgrades(state))),
        f"Abort the {noun}",
        f"{url}/do/abort",
        name=state.cluster.name,
    )


def find_next_node(task: Task) -> str | None:
    """Return the name of the first node that the task has not started on, or None."""
    started = {*task.current, *task.completed}
    return next((name for name in task.total if name not in started), None)


def _describe_canceled_upgrades(state: ClusterState) -> str:
    later = state.later_clusters
    return text("This also cancels the upgrade of {}.", ", ".join(later)) if later else ""


def _describe_abort_effect(cluster_state: ClusterState, task: Task) -> str:
    if task.kind is TaskKind.REJECTING:
        return "The canary stays as it is, and receives no shards until you reject it again or approve it."
    held = cluster_state.held_canary
    if held is not None and not held.is_rejectable:
        return text("The canary {} stays as it is, and receives no shards until you approve it.", held.node)
    if task.has_undecided_canary if task.status is TaskStatus.RUNNING else held is not None:
        return text(
            "This rejects the canary {}, which returns to its old version. If that is impossible now, it receives no "
            "shards until you reject or approve it. To keep it, {}approve the canary first.",
            format_node_list(task.current),
            "pause the task and " * (held is None),
        )
    if has_left_cluster_down(task):
        stays = "A rollback remains possible." if cluster_state.cluster.kept is not None else ""
        return join_text(("The nodes stay as they are, and this task cannot be retried.", stays))
    done = len(cluster_state.finished_nodes)
    expected_down = [
        name
        for name in task.current
        if name in cluster_state.expected_down_nodes and name not in cluster_state.finished_nodes
    ]
    down = [
        name for name in task.current if name in cluster_state.down_nodes and name not in cluster_state.finished_nodes
    ]
    first = (
        text("Shardlift finishes {} first.", format_node_list(expected_down))
        if expected_down and not task.policy.by_hand
        else ""
    )
    stays = (
        text("{} stays down until it is repaired, and may be partially changed.", format_node_list(down))
        if down
        else ""
    )
    done += len(expected_down) if first else 0
    if not done:
        return join_text((stays or "No nodes are changed.", "Shardlift restores all settings."))
    remaining = len(task.total) - done - len(down)
    new = cluster_state.target.version if cluster_state.target else "the new version"
    state = (
        f"{format_count(done, 'node runs', 'nodes run')} {new}"
        if task.kind is TaskKind.UPGRADING
        else f"{format_count(done, 'node is', 'nodes are')} done"
    )
    others = f", and {format_count(remaining, 'is unchanged', 'are unchanged')}" if remaining else ""
    return join_text((first, stays, f"Afterwards, {state}{others}."))


def format_cli_equivalent(state: ClusterState, choice: str = "") -> str:
    """Return the CLI command that is equivalent to a menu action.

    If `choice` is empty, return the command for the operator's next step.
    """
    task = None if state.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED} else state.task
    ref = state.cluster.name if task is None else task.id
    if choice == "remove_windows":
        return command("shardlift task policy {} --no-windows", ref)
    if choice == "remove_gates":
        return command("shardlift task policy {} --no-gates", ref)
    verb = "abort" if choice == "abort" else _VERBS.get(state.phase, "watch")
    return command("shardlift task {} {}", verb, ref)
