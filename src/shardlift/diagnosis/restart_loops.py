"""The cause of a systemd unit's restart loop, after a recovery step has stopped the unit. Performs no I/O."""

from contextlib import suppress
from dataclasses import dataclass

from shardlift.hosts.agent.last_start import JournalEntry, explain_unit_failure
from shardlift.hosts.agent.node import AgentResponse

_TERMINATED = ("15", "143")  # the exit statuses after SIGTERM
_LOG_ROWS = ("log", "log_modified_s", "crash", "crash_modified_s", "kernel", "start_timeout")


@dataclass(frozen=True, slots=True)
class FailedStart:
    cause: str
    ended_at_s: float


def find_failure_before_stop(response: AgentResponse) -> FailedStart | None:
    """Return the last start that failed by itself, if the unit was then stopped. `response` is from `last-start`.

    The stop can interrupt a later attempt, whose exit tells nothing about the cause.
    """
    journal = []
    for line in response.get_values("journal"):
        with suppress(ValueError, TypeError, KeyError, AttributeError):
            journal.append((JournalEntry.parse(line), line))
    entries = [entry for entry, _ in journal]
    terminated = {entry.invocation for entry in entries if entry.fields.get("EXIT_STATUS") in _TERMINATED}
    failures = [
        position
        for position, entry in enumerate(entries)
        if (result := entry.fields.get("UNIT_RESULT")) and (result == "timeout" or entry.invocation not in terminated)
    ]
    if not failures or not any(entry.is_stop_confirmation for entry in entries[failures[-1] :]):
        return None
    failure = entries[failures[-1]]
    rows = [
        ("journal", line)
        for entry, line in journal
        if entry.invocation in {failure.invocation, ""} and not entry.is_stop_confirmation
        if entry.time_s <= failure.time_s or (entry.is_output and entry.invocation)
    ]
    rows += ((name, "\t".join(row)) for name in _LOG_ROWS for row in response.get_rows(name))
    return FailedStart(explain_unit_failure(AgentResponse("\n".join(map("\t".join, rows)).encode())), failure.time_s)
