"""Diagnosis of a failed start from the records that `shell/last_start.sh` collects. Performs no I/O."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import dropwhile, takewhile

from shardlift.hosts.agent.node import Answer, number
from shardlift.text.log_cause import Exit, explain_exit, shorten
from shardlift.text.log_entries import select_recent
from shardlift.text.log_secrets import mask_passwords

TAIL_LINES = 200  # how many log and journal lines to request from an older agent
_SETUP_STATUSES = range(200, 246)  # systemd could not set up the process, such as 203/EXEC or 217/USER
_ENGINE_RESULTS = frozenset({"", "success", "exit-code", "signal", "core-dump", "oom-kill", "start-limit-hit"})
_UNIT_PREFIX = re.compile(r"^[\w@.-]{1,250}\.service: ")
_JOURNAL_EXIT = re.compile(r"process exited, code=(\w{1,9}), status=(\d{1,3})")


@dataclass(frozen=True, slots=True)
class JournalEntry:
    """A systemd journal entry. `is_output` is true for process output, and false for systemd's own messages."""

    message: str
    time_s: float
    invocation: str
    is_output: bool
    fields: Mapping[str, object]

    @classmethod
    def parse(cls, line: str) -> JournalEntry:
        fields = json.loads(line)
        message = fields.get("MESSAGE") or ""
        if isinstance(message, list):  # it has control characters, or is not UTF-8
            message = bytes(message).decode(errors="replace")
        invocation = fields.get("INVOCATION_ID") or fields.get("_SYSTEMD_INVOCATION_ID") or ""
        time_s = int(fields["__REALTIME_TIMESTAMP"]) / 1e6
        return cls(message, time_s, str(invocation), fields.get("_TRANSPORT") == "stdout", fields)

    @property
    def announces_start(self) -> bool:
        return "JOB_TYPE" in self.fields and "JOB_RESULT" not in self.fields

    @property
    def confirms_stop(self) -> bool:
        return self.fields.get("JOB_TYPE") == "stop" and "JOB_RESULT" in self.fields


def explain_unit_start(answer: Answer) -> str:
    """Return why a systemd unit failed to start, given the agent's "last-start" response. Empty if unknown."""
    journal = _select_last_start(_parse_journal(answer), restarted=answer.text("restarts") not in {"", "0"})
    started_s = journal[0].time_s if journal else number(answer.text("started_at_s")) or 0
    # The journal comes first, because after an automatic restart the unit's properties describe the next attempt.
    result = _find_field(journal, "UNIT_RESULT") or answer.text("result")
    code, status = (_find_field(journal, name) for name in ("EXIT_CODE", "EXIT_STATUS"))
    code, status = (code, status) if code else answer.row("exit", 2)
    oom_killed = result == "oom-kill" or _is_after(answer.text("kernel"), started_s)
    ended = _build_exit(code, status, out_of_memory=oom_killed)
    if result == "timeout":
        return f"systemd timed out, and stopped the node (TimeoutStartSec={answer.text('start_timeout')})"
    never_ran = bool(journal) and not journal[0].invocation
    if never_ran or result not in _ENGINE_RESULTS or ended.status in _SETUP_STATUSES:
        messages = [entry.message for entry in journal if not entry.is_output and not entry.announces_start]
        return _quote_systemd(messages or [f"result {result}, exit status {status}"])
    # Output after the exit comes from leftover processes, unless journald read all of the output late.
    before_exit = takewhile(lambda entry: "EXIT_CODE" not in entry.fields, journal)
    console = _select_output(before_exit) or _select_output(journal)
    crash = _read_lines(answer, "crash") if _is_after(answer.text("crash_modified_s"), started_s) else []
    log = select_recent(_read_lines(answer, "log"), (number(answer.text("log_modified_s")) or 0) - started_s)
    cause, command = explain_exit(ended, console, crash, log), _find_field(journal, "COMMAND")
    return cause if command in {"", "ExecStart"} else f"the unit's {command} command failed: {cause}"


def explain_local_start(answer: Answer) -> str:
    """Return why a local node's engine exited, or an empty string if unknown."""
    status = answer.text("status")
    ended = Exit(int(status) if status.isdecimal() else None)
    oom_killed = ended.signal_name == "SIGKILL" and bool(answer.text("kernel"))
    return explain_exit(Exit(ended.status, oom_killed), _read_lines(answer, "console"))


def explain_copy(answer: Answer) -> str:
    """Return why a sandboxed copy of a node failed.

    The agent sends the console output unless it has determined the cause itself.
    """
    status, console = answer.text("status"), _read_lines(answer, "console")
    cause = explain_exit(Exit(int(status) if status.isdecimal() else None), console) if console else ""
    return cause or mask_passwords(answer.text("cause"))


def explain_log_tail(unit: str, result: str, log: Sequence[str]) -> str:
    """Return the cause of a failed start from an older agent's output: the engine log tail, then the journal tail.

    The output has no separator or structured fields, so systemd's messages are recognized by their prefixes.
    """
    failures = [at for at, line in enumerate(log) if line.startswith(f"{unit}: Failed with result")]
    if failures and any(line.startswith(f"{unit}: Scheduled restart") for line in log[failures[-1] :]):
        log, result = log[: failures[-1] + 1], ""  # Restart= has started the next attempt
    starts = [at for at, line in enumerate(log) if line.startswith(("Starting ", "Started "))]
    if result == "success" and failures and failures[-1] > max(starts, default=0):  # this start ran no process
        return _quote_systemd(log[-1:])
    first = max((*starts, *(failures[-2:-1] if result == "resources" else ())), default=-1) + 1
    earlier, journal = log[:first], log[first:]
    prefixes = (f"{unit}: ", "Failed to start ", "Stopping ", "Stopped ")
    systemd = [line for line in journal if line.startswith(prefixes)]
    ended = Exit(out_of_memory=result == "oom-kill")
    for found in filter(None, map(_JOURNAL_EXIT.search, systemd)):
        ended = _build_exit(found[1], found[2], out_of_memory=ended.out_of_memory)
    if systemd and (result not in _ENGINE_RESULTS or ended.status in _SETUP_STATUSES):
        return _quote_systemd([line for line in systemd if line.startswith(unit)] or systemd)
    before_exit = list(takewhile(lambda line: not _JOURNAL_EXIT.search(line), journal))
    console = [line for line in before_exit or journal if not line.startswith(prefixes)]
    engine_log = takewhile(lambda line: not line.startswith((*prefixes, "Starting ", "Started ")), earlier[:TAIL_LINES])
    return explain_exit(ended, console, select_recent(list(engine_log), math.inf))


def _parse_journal(answer: Answer) -> list[JournalEntry]:
    entries = []
    for line in _read_lines(answer, "journal"):
        with suppress(ValueError, TypeError, KeyError, AttributeError):
            entries.append(JournalEntry.parse(line))
    return entries


def _select_last_start(journal: Sequence[JournalEntry], *, restarted: bool) -> Sequence[JournalEntry]:
    """Return the journal entries of the last start, or of the last failed start after an automatic restart."""
    stops = [at for at, entry in enumerate(journal) if entry.confirms_stop]
    journal = journal[stops[-1] + 1 :] if stops else journal
    systemd = [entry for entry in journal if not entry.is_output]
    failures = [entry for entry in systemd if restarted and "UNIT_RESULT" in entry.fields]
    last = (failures or systemd or journal)[-1:]
    if not last or not last[0].invocation:  # systemd has run nothing, for example because a dependency failed
        return list(last)
    since = dropwhile(lambda entry: entry.invocation != last[0].invocation, journal)
    return [entry for entry in since if entry.invocation in {last[0].invocation, ""}]


def _select_output(journal: Iterable[JournalEntry]) -> list[str]:
    return [entry.message for entry in journal if entry.is_output]


def _find_field(journal: Sequence[JournalEntry], name: str) -> str:
    return next((str(entry.fields[name]) for entry in journal if name in entry.fields), "")


def _quote_systemd(messages: Sequence[str]) -> str:
    """Join systemd's first message, which contains the cause, with the one that reports the exit status."""
    chosen = dict.fromkeys((messages[0], *filter(_JOURNAL_EXIT.search, messages)))
    bare = (_UNIT_PREFIX.sub("", message).rstrip(".") for message in chosen)
    return shorten(f"systemd: {'; '.join(bare)}")


def _build_exit(code: str, status: str, *, out_of_memory: bool) -> Exit:
    """Convert systemd's exit information. `code` is the exit type: its journal name or its ExecMainCode number."""
    if not status.isdecimal() or code == "0":
        return Exit(None, out_of_memory)
    if code in {"exited", "1"}:
        return Exit(int(status), out_of_memory)
    return Exit.by_signal(int(status), out_of_memory=out_of_memory)


def _read_lines(answer: Answer, name: str) -> list[str]:
    return ["\t".join(values) for values in answer.rows(name)]


def _is_after(text: str, started_s: float) -> bool:
    """Return whether the text starts with a Unix timestamp at or after `started_s`."""
    return (number(text.partition(" ")[0]) or -1) >= started_s
