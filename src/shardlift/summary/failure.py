"""Why a sub-step has failed, as its evidence says."""

from __future__ import annotations

from shardlift.model import StepRow, StepStatus, SubStep, Task
from shardlift.model.task import cause_from
from shardlift.summary.wording import cut

_LOG_LINES = 12


def first_failure(task: Task | None) -> StepRow | None:
    """Return the sub-step that has failed first. In a batch, those of other nodes may only follow from it."""
    failed = [row for row in task.steps if row.status is StepStatus.FAILED] if task else []
    return min(failed, key=lambda row: (row.end is None, row.end), default=None)


def cause_of(row: StepRow) -> str:
    """Return why a sub-step has failed, in a few words: what the engine's log says, or else Shardlift's error."""
    return cut(whole_cause(row))


def what_failed(row: StepRow) -> str:
    """Return words that continue the name of its node."""
    return "failed to start" if row.order == SubStep.NODE_START else f"failed during {row.name.lower()}"


def whole_cause(row: StepRow) -> str:
    return cause_from(row.desc, row.evidence)


def log_of(row: StepRow) -> tuple[str, ...]:
    log = row.evidence.get("log")
    return tuple(str(line) for line in log) if isinstance(log, list) else ()


def around_cause(row: StepRow) -> tuple[str, ...]:
    """Return a few lines of the engine's log: those around the cause, or else its end."""
    log, first = log_of(row), whole_cause(row).partition("; ")[0].partition(" (")[0]  # a cause can join several lines
    hit = next((at for at in reversed(range(len(log))) if first in log[at]), len(log))
    return log[max(min(hit, len(log) - _LOG_LINES + 2) - 2, 0) :][:_LOG_LINES]
