"""The timeline of a task, and that of an upgrade path in a report.

A timeline only grows. Each entry therefore describes one stored event or audit record, and uses nothing that can change
afterward, such as the task's status.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from shardlift.access.audit import ACCEPTED, REFUSED
from shardlift.model import Cluster, SubStep, Task, UpgradePath, WaitKind
from shardlift.model.interruption import FAILURE, Interruption
from shardlift.model.reindexing import RebuildResult
from shardlift.model.task import IMAGE_CHANGING_KINDS
from shardlift.model.task_event import EventKind, TaskEvent
from shardlift.service.service import Service
from shardlift.store.audit import AuditRow
from shardlift.store.task_events import load_history
from shardlift.summary.activity import describe_audit_action
from shardlift.summary.data import START_ACTIONS, SummaryState
from shardlift.summary.state_loader import find_target_image
from shardlift.summary.summaries import describe_actor
from shardlift.summary.wording import NOUNS, as_message, as_node_name, format_timespan, text, to_sentence

_ACTIONS = {
    "approve": "approved the canary",
    "reject": "rejected the canary",
    "pause": "requested a pause",
    "resume": "resumed the task",
    "retry": "retried the task",
    "abort": "aborted the task",
    "policy": "changed maintenance windows or gates",
    "finalize": "deleted the rollback data",
    "fault.add": "injected a failure into the next node",
}
_ENDS = {
    EventKind.SUCCEEDED: (SummaryState.OK, "finished"),
    EventKind.STOPPED: (SummaryState.TROUBLE, "stopped"),
    EventKind.REJECTED: (SummaryState.UNKNOWN, "ended, because its canary was rejected"),
}


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """An entry in a timeline. `is_request`: it describes what an operator has requested."""

    at: datetime
    state: SummaryState
    text: str
    is_request: bool = False


async def load_timeline(service: Service, cluster: Cluster, task: Task) -> list[HistoryEntry]:
    """Return a task's history, newest first: the work on each node, failures, waits, and operator requests."""
    target = find_target_image(service, cluster, task.image_id) if task.kind in IMAGE_CHANGING_KINDS else None
    history = await load_history(service.store.database, task)
    return _order_newest_first(_iter_entries(task, history, f"is running {target.version}" if target else "is done"))


async def load_path_timeline(
    service: Service, cluster: Cluster, path: UpgradePath, hops: Sequence[Task]
) -> list[HistoryEntry]:
    """Return the history of a path's first hops, and of the rebuilds before each of them, newest first."""
    jobs = await service.upgrade_paths.list_jobs(path)
    rebuilds = [
        _describe_rebuild(result, result.ended_at_s) for job in jobs for result in job.results if result.ended_at_s
    ]
    entries: list[HistoryEntry] = []
    previous: list[HistoryEntry] = []
    for number, hop in enumerate(hops, 1):
        # What is requested of a hop after the next one has started is only in its own timeline.
        previous = [entry for entry in previous if not entry.is_request or entry.at < hop.created_at]
        due = [entry for entry in rebuilds if entry.at <= hop.created_at]
        rebuilds = [entry for entry in rebuilds if entry not in due]
        entries += sorted((*previous, *due), key=lambda entry: entry.at)
        previous = (await load_timeline(service, cluster, hop))[::-1]
        if len(hops) > 1:
            previous = [replace(entry, text=text("Hop {}: {}", number, entry.text)) for entry in previous]
    return _order_newest_first((*entries, *previous))


def _order_newest_first(oldest_first: Iterable[HistoryEntry]) -> list[HistoryEntry]:
    """Reverse the entries. One from a machine whose clock is behind gets the time of the entry that it follows."""
    entries: list[HistoryEntry] = []
    for entry in oldest_first:
        entries.append(replace(entry, at=entries[-1].at) if entries and entry.at < entries[-1].at else entry)
    return entries[::-1]


def _iter_entries(task: Task, history: Iterable[TaskEvent | AuditRow], result: str) -> Iterator[HistoryEntry]:
    """Describe a history in its order. `result` is what to say about a node that is done."""
    noun = NOUNS[task.kind]
    started_at: dict[str | None, datetime] = {}
    yield HistoryEntry(task.created_at, SummaryState.RUNNING, f"The {noun} started")
    for event in history:
        if isinstance(event, AuditRow):
            if event.action not in START_ACTIONS or event.outcome == REFUSED:
                yield _describe_request(event)
            continue
        node = as_node_name(event.node or "")
        if event.interruption is not None:
            yield HistoryEntry(event.at, *_describe_interruption(event, event.interruption))
        elif event.kind is EventKind.NODE_STARTED:
            started_at[event.node] = event.at
            yield HistoryEntry(event.at, SummaryState.RUNNING, text("The {} of {} started", noun, node))
        elif event.kind is EventKind.NODE_DONE:
            took = format_timespan((event.at - started_at.get(event.node, task.created_at)).total_seconds())
            yield HistoryEntry(event.at, SummaryState.OK, text("{} {}, after {}", node, result, took))
        else:
            state, end = _ENDS[event.kind]
            yield HistoryEntry(event.at, state, f"The {noun} {end}")


def _describe_request(record: AuditRow) -> HistoryEntry:
    request = describe_audit_action(record.action)
    if record.outcome == ACCEPTED:
        state, action = SummaryState.UNKNOWN, _ACTIONS.get(record.action) or f"asked to {request}"
    else:
        outcome = "Shardlift refused" if record.outcome == REFUSED else "it failed"
        state, action = SummaryState.TROUBLE, f"tried to {request}, but {outcome}"
    return HistoryEntry(record.at, state, text("{} {}", describe_actor(record), action), is_request=True)


def _describe_interruption(event: TaskEvent, interruption: Interruption) -> tuple[SummaryState, str]:
    reason = as_message(interruption.reason)
    if interruption.kind == FAILURE:
        where = SubStep(interruption.order or 0).title.lower()
        return SummaryState.TROUBLE, text(
            "{} failed during {}: {}", as_node_name(interruption.node or ""), where, reason
        )
    if event.kind is EventKind.INTERRUPTED:
        return SummaryState.WAITING, as_message(to_sentence(f"waiting for {interruption.reason}").removesuffix("."))
    what = {WaitKind.WINDOW: "wait for the maintenance window", WaitKind.GATES: "wait for the gates"}
    lasted = format_timespan((event.at - interruption.at).total_seconds())
    return SummaryState.WAITING, text("The {} ended after {}", what.get(WaitKind(interruption.kind), "pause"), lasted)


def _describe_rebuild(result: RebuildResult, ended_at_s: float) -> HistoryEntry:
    if result.new is not None:
        outcome = "was rebuilt" if result.new == result.index else f"was rebuilt as {result.new}"
    else:
        outcome = f"was not rebuilt: {result.warning}" if result.warning else "was deleted"
    state = SummaryState.NEEDS_OPERATOR if result.warning else SummaryState.OK
    return HistoryEntry(datetime.fromtimestamp(ended_at_s, UTC), state, text("{} {}", result.index, outcome))
