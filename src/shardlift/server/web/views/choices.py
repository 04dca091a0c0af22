"""The menu of secondary actions for a task or an upgrade path, each with a description of its effect."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from shardlift.hosts.kinds import kind_of
from shardlift.model import Task, TaskKind, TaskStatus
from shardlift.model.downtime import left_down
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.summary.wording import NOUNS, count, joined, some, text
from shardlift.text.printed import command

_VERBS = {Phase.APPROVAL: "approve", Phase.PAUSED: "resume", Phase.PAUSES: "resume", Phase.FAILED: "retry"}


@dataclass(frozen=True, slots=True)
class Choice:
    """A menu entry, rendered as a form, or as a link if `post` is false.

    `sure` is the label of a required confirmation checkbox. `name` is a name that the user must type to confirm.
    """

    key: str
    title: str
    text: str
    label: str
    url: str
    post: bool = True
    sure: str = ""
    name: str = ""


def choices(standing: Standing) -> tuple[Choice, ...]:
    """Return the available actions other than the primary one.

    Actions that override the operator's own policy are offered only here.
    """
    cluster = standing.cluster
    if standing.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        stays = f"All nodes stay on {cluster.version}."
        return (
            Choice(
                "abort",
                "Abort this upgrade",
                stays,
                "Abort the upgrade",
                f"/clusters/{cluster.id}/path/abort",
                name=cluster.name,
            ),
        )
    if standing.task is None or standing.is_idle or standing.phase in {Phase.ENDS, Phase.INCOMPLETE}:
        return ()
    if standing.in_downtime and standing.phase is Phase.RUNS and not standing.task.policy.operated:
        return ()  # there is no later node, and an abort would finish the restart first
    return tuple(_of_task(standing, standing.task))


def _of_task(standing: Standing, task: Task) -> Iterator[Choice]:
    url, noun = f"/tasks/{task.id}", NOUNS[task.kind]
    if standing.phase is Phase.WINDOW:
        then = f"The next node stops within a minute. This {noun}'s maintenance window is removed."
        sure = "Yes, outside the maintenance window"
        yield Choice(
            "remove_windows",
            "Start now, outside the maintenance window",
            then,
            "Start now",
            f"{url}/do/remove_windows",
            sure=sure,
        )
    if standing.phase is Phase.LIMITS:
        then = "The next node starts regardless of the load. All gates are removed."
        sure = "Yes, even if users are affected"
        yield Choice(
            "remove_gates", "Continue despite the gates", then, "Continue now", f"{url}/do/remove_gates", sure=sure
        )
    hidden = (
        standing.phase in {Phase.WINDOW, Phase.LIMITS, Phase.QUEUE, Phase.UNREACHED} or standing.trouble is not None
    )
    if hidden and task.status is TaskStatus.RUNNING and not task.paused:  # otherwise the main card has this button
        yield Choice("pause", "Pause", "No further node starts until the task is resumed.", "Pause", f"{url}/do/pause")
    if task.plan.undoes is None:
        then = (
            "They are checked before the nodes stop."
            if task.plan.downtime
            else "They apply starting with the next node."
        )
        yield Choice("rules", "Change maintenance window and gates", then, "Change", f"{url}/rules", post=False)
    if not kind_of(standing.cluster.driver).real and next_node(task) is not None:
        then = "This cluster is simulated. Its next node will fail to start once."
        yield Choice("fail", "Inject a node failure", then, "Fail the next node", f"{url}/do/fail")
    yield Choice(
        "abort",
        f"Abort this {noun}",
        _after_abort(standing, task),
        f"Abort the {noun}",
        f"{url}/do/abort",
        name=standing.cluster.name,
    )


def next_node(task: Task) -> str | None:
    """Return the name of the first node that the task has not started on, or None."""
    begun = {*task.current, *task.completed}
    return next((name for name in task.total if name not in begun), None)


def _after_abort(standing: Standing, task: Task) -> str:
    if left_down(task):
        stays = "A rollback remains possible." if standing.cluster.kept is not None else ""
        return joined(("The nodes stay as they are, and this task cannot be retried.", stays))
    done = len(standing.done)
    away = [name for name in task.current if name in standing.away and name not in standing.done]
    down = [name for name in task.current if name in standing.down and name not in standing.done]
    first = text("Shardlift finishes {} first.", some(away)) if away and not task.policy.by_hand else ""
    stays = text("{} stays down until it is repaired, and may be partially changed.", some(down)) if down else ""
    done += len(away) if first else 0
    if not done:
        rejecting = task.kind is TaskKind.REJECTING
        kept = "The canary keeps its version, and starts receiving shards." if rejecting else "No nodes are changed."
        return joined((stays or kept, "Shardlift restores all settings."))
    left, new = len(task.total) - done - len(down), standing.target.version if standing.target else "the new version"
    state = (
        f"{count(done, 'node runs', 'nodes run')} {new}"
        if task.kind is TaskKind.UPGRADING
        else f"{count(done, 'node is', 'nodes are')} done"
    )
    others = f", and {count(left, 'is unchanged', 'are unchanged')}" if left else ""
    return joined((first, stays, f"Afterwards, {state}{others}."))


def in_a_terminal(standing: Standing, choice: str = "") -> str:
    """Return the CLI command for the given menu action, or for the next step by default."""
    if standing.task is None or standing.phase in {Phase.PATH_WAITS, Phase.PATH_BLOCKED}:
        return command("shardlift route {} {}", "abort" if choice == "abort" else "show", standing.cluster.name)
    if choice == "remove_windows":
        return command("shardlift task policy {} --no-windows", standing.task.id)
    if choice == "remove_gates":
        return command("shardlift task policy {} --no-gates", standing.task.id)
    verb = "abort" if choice == "abort" else _VERBS.get(standing.phase, "watch")
    return command("shardlift task {} {}", verb, standing.task.id)
