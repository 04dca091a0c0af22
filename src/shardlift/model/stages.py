"""The lines that report the finished stages before a task's first node, such as "Rehearsal: passed on 3 nodes".

Tasks store these lines as text, and the API returns them as text, so a client reads the result from the line.
"""

from shardlift.model.host_report import RehearsalResult

REHEARSAL_STAGE = "Rehearsal: "
_PASSED = f"{REHEARSAL_STAGE}{RehearsalResult.PASSED} on "
_PARTLY_PASSED = f"{_PASSED}only "  # from earlier releases


def has_stage_problem(line: str) -> bool:
    """Return whether the line reports a rehearsal that did not pass on every node. Other stages end only on success."""
    return line.startswith(REHEARSAL_STAGE) and (not line.startswith(_PASSED) or line.startswith(_PARTLY_PASSED))


def has_stage_failed(line: str) -> bool:
    """Return whether the line reports a rehearsal that failed on any node. Failures come first in a line."""
    return line.startswith(f"{REHEARSAL_STAGE}{RehearsalResult.FAILED} on ")
