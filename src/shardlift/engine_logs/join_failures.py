"""Pure functions that find why a running node has not joined its cluster, from the end of its log.

A node tries to join again and again, so the cause is the warning or error that repeats. Patterns that match specific
wording only separate a cause from its symptoms.
"""

import re
from collections import Counter
from collections.abc import Sequence

from shardlift.engine_logs.entries import LogEntry, split_entries
from shardlift.engine_logs.failure_cause import describe_entry

JOINED = re.compile(r"(?:master|cluster-manager) node changed \{previous \[\], current \[\{|detected_master|new_master")
_REPEATS = 3
_NEW_PROCESS = re.compile(r"version\[\d[^\]]{0,64}\], pid\[")
# The loggers that report the search for a master, as the end of a field in the text and the JSON layout.
_DISCOVERY = re.compile(
    r"\.(?:ClusterFormationFailureHelper|HandshakingTransportAddressConnector|JoinHelper|PeerFinder|ZenDiscovery"
    r'|UnicastZenPing) {0,25}[\]"]'
)
_FAILURE = re.compile(r"WARN|failed to")
_MASTER_LEFT = re.compile(r"master[ _]left|, current \[\]")
_NO_MASTER = re.compile(r"(?:master|cluster-manager) not discovered|not enough master nodes")
# Every node without a master logs these, and so does a node that is only slow.
_SYMPTOM = re.compile(
    r"ClusterBlockException|NotDiscovered|state not recovered|[Nn]ot yet initialized|not initialized|no such index"
    r"|^WARNING: |no (?:known )?(?:master|cluster-manager)"
)
_VARIABLE_PART = re.compile(r"\[[^\[\]]{0,200}\]|\{[^{}]{0,200}\}|\d{1,40}")
_KEY_LENGTH = 100


def find_join_problem(log: Sequence[str]) -> str:
    """Return the error that the current process keeps logging since it was last in a cluster, or an empty string.

    An exception explains more than a message, and any message more than the engine's report that it has no master.
    """
    entries = [entry for entry in split_entries(_select_attempts(log)) if _may_be_cause(entry)]
    counts = Counter(map(_make_key, entries))
    repeated = (entry for entry in reversed(entries) if counts[_make_key(entry)] >= _REPEATS)
    cause = max(repeated, key=lambda entry: (not _NO_MASTER.search(entry.lines[0]), entry.has_trace), default=None)
    return describe_entry(cause) if cause else ""


def is_without_master(log: Sequence[str]) -> bool:
    """Return whether the node is still looking for a master at the end of its log."""
    attempts = _select_attempts(log)
    has_joined = len(attempts) < len(log) and JOINED.search(log[-len(attempts) - 1])
    if has_joined and not any(_MASTER_LEFT.search(line) or _NO_MASTER.search(line) for line in attempts):
        return False  # earlier attempts can still fail after the one that has succeeded
    return sum(map(_is_failed_attempt, attempts)) >= _REPEATS


def _is_failed_attempt(line: str) -> bool:
    return line.startswith(("[", "{")) and bool(_DISCOVERY.search(line) and _FAILURE.search(line))


def _select_attempts(log: Sequence[str]) -> Sequence[str]:
    starts = (at for at in reversed(range(len(log))) if JOINED.search(log[at]) or _NEW_PROCESS.search(log[at]))
    return log[next(starts, -1) + 1 :]


def _may_be_cause(entry: LogEntry) -> bool:
    """The engines log a refused join as information, but with its exception."""
    is_problem = entry.is_error or entry.level == "WARN" or (entry.level == "INFO" and entry.has_trace)
    return is_problem and bool(entry.lines) and not any(map(_SYMPTOM.search, entry.lines))


def _make_key(entry: LogEntry) -> str:
    return _VARIABLE_PART.sub("", entry.lines[0][: 10 * _KEY_LENGTH])[:_KEY_LENGTH]
