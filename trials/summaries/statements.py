"""The rules that a summary must follow, as pure functions."""

import re
from collections.abc import Iterator

from shardlift.model import TaskKind
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import ActionKind, Summary, SummaryAction, SummaryState
from shardlift.summary.phase import Phase

_CLOSED_GATE = re.compile(r"The gate (\w+) is closed")
# Words that must not be in the headline or the detail while an action is offered.
_CONTRADICTIONS = {
    ActionKind.APPROVE: ("Do not approve", "has left the cluster", "is not responding", "ending the upgrade"),
    ActionKind.PAUSE: (" is paused", " failed", "aborting"),
    ActionKind.RESUME: (" automatically", " failed"),
    ActionKind.RETRY: (" automatically", " aborted it"),
    ActionKind.FINALIZE: (" is down", " are down", " is red", "unreachable"),
    ActionKind.START_NODES: (" is healthy", "down as planned"),
}


def list_offered_actions(summary: Summary) -> list[SummaryAction]:
    return [*summary.actions, *(action for step in (*summary.steps, *summary.way_back) for action in step.actions)]


def find_false_alarms(state: ClusterState, summary: Summary) -> Iterator[str]:
    """Yield what is wrong with a summary, given that no fault was injected."""
    if summary.state is SummaryState.TROUBLE:
        yield "reports trouble"
    asks = summary.state is SummaryState.NEEDS_OPERATOR or _get_answer(summary, "Action required") not in {"No", ""}
    if asks and not _is_operator_expected(state):
        yield "asks for an action"
    if _get_answer(summary, "Clients affected") == "Yes" and not state.is_in_downtime:
        yield "says that clients are affected"


def _is_operator_expected(state: ClusterState) -> bool:
    """Return whether the request's options, or an operator, made the work wait."""
    task, path = state.task, state.path
    if state.phase is Phase.PATH_BLOCKED and path is not None:
        return path.paused or (path.waits is not None and not path.reindex and bool(path.waits.rules))
    if task is None:
        return False
    if state.phase is Phase.APPROVAL:
        return task.policy.canary and not task.approved
    return state.phase is Phase.PAUSED and task.paused


def find_contradictions(state: ClusterState, summary: Summary) -> Iterator[str]:
    """Yield the statements and actions of a summary that contradict its headline or the task."""
    words = f"{summary.sentence}. {summary.detail}"
    for action in list_offered_actions(summary):
        yield from (f"offers {action.kind}" for phrase in _CONTRADICTIONS.get(action.kind, ()) if phrase in words)
    can_approve = any(action.kind is ActionKind.APPROVE for action in list_offered_actions(summary))
    is_restart = state.waiting_canary is not None and state.task is not None and state.task.kind is TaskKind.REBOOTING
    if can_approve and not is_restart and "cannot be undone" not in words:
        yield "offers an approval without saying that it cannot be undone"
    if summary.state is SummaryState.NEEDS_OPERATOR and _get_answer(summary, "Action required") == "No":
        yield "needs an operator, but requires no action"
    gates = state.task.policy.gates if state.task else None
    for gate in _CLOSED_GATE.findall(" ".join((words, *(step.title for step in summary.steps)))):
        if gates is None or gate not in gates.limits:
            yield f"reports the gate {gate}, which the task does not have"


def _get_answer(summary: Summary, label: str) -> str:
    return next((fact.answer for fact in summary.facts if fact.label == label), "")
