"""Extraction of failure causes from the evidence of sub-steps."""

from shardlift.engine_logs.failure_cause import extract_logged_prefix
from shardlift.model import Severity, StepRow, StepStatus, SubStep, Task
from shardlift.model.task import get_failure_cause
from shardlift.summary.wording import truncate_cause

_LOG_LINES = 12


def find_first_failure(task: Task | None) -> StepRow | None:
    """Return the earliest failed sub-step. Later failures in the same batch may be only its consequences."""
    failed = [row for row in task.steps if row.status is StepStatus.FAILED] if task else []
    return min(failed, key=lambda row: (row.end is None, row.end), default=None)


def get_short_failure_cause(row: StepRow) -> str:
    """Return a sub-step's truncated failure cause, taken from the engine log or else from Shardlift's error."""
    return truncate_cause(get_full_failure_cause(row))


def describe_failed_step(row: StepRow) -> str:
    """Return a phrase to follow the node name, such as "failed to start"."""
    return "failed to start" if row.order == SubStep.NODE_START else f"failed during {row.name.lower()}"


def get_full_failure_cause(row: StepRow) -> str:
    return get_failure_cause(row.desc, row.evidence)


def list_awaited_nodes(row: StepRow) -> list[str]:
    """Return the nodes whose absence from the cluster has failed the sub-step."""
    findings = row.evidence.get("findings")
    names = row.evidence.get("missing")
    if isinstance(names, list):
        return [str(name) for name in names]
    absences = (
        (entry for entry in findings if entry.get("rule") == "nodes_present") if isinstance(findings, list) else ()
    )
    return [entry["subject"] for entry in absences if entry.get("severity") == Severity.BLOCK]


def get_failure_log(row: StepRow) -> tuple[str, ...]:
    log = row.evidence.get("log")
    return tuple(str(line) for line in log) if isinstance(log, list) else ()


def get_log_excerpt(row: StepRow) -> tuple[str, ...]:
    """Return the engine log lines around the failure cause, or the last lines if the cause is not found."""
    log, first = get_failure_log(row), extract_logged_prefix(get_full_failure_cause(row))
    hit = next((at for at in reversed(range(len(log))) if first in log[at]), len(log))
    return log[max(min(hit, len(log) - _LOG_LINES + 2) - 2, 0) :][:_LOG_LINES]
