"""Diagnosis of a failed start from the records that `shell/last_start.sh` collects. Performs no I/O."""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import dropwhile, takewhile

from shardlift.engine_logs.entries import select_recent_lines
from shardlift.engine_logs.failure_cause import ProcessExit, explain_exit, sanitize_log_text
from shardlift.engine_logs.passwords import mask_passwords
from shardlift.hosts.agent.node import AgentResponse, parse_decimal
from shardlift.messages.destructive_advice import add_warnings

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
    def is_start_message(self) -> bool:
        return "JOB_TYPE" in self.fields and "JOB_RESULT" not in self.fields

    @property
    def is_stop_confirmation(self) -> bool:
        return self.fields.get("JOB_TYPE") == "stop" and "JOB_RESULT" in self.fields


def explain_unit_failure(response: AgentResponse) -> str:
    """Return the cause of a systemd unit's failed start, or an empty string if it is unknown.

    `response` is the output of the host agent's `last-start` subcommand.
    """
    journal = _select_last_start(_parse_journal(response), restarted=response.get_value("restarts") not in {"", "0"})
    started_s = journal[0].time_s if journal else parse_decimal(response.get_value("started_at_s")) or 0
    # The journal comes first, because after an automatic restart the unit's properties describe the next attempt.
    result = _find_field(journal, "UNIT_RESULT") or response.get_value("result")
    code, status = (_find_field(journal, name) for name in ("EXIT_CODE", "EXIT_STATUS"))
    code, status = (code, status) if code else response.get_row("exit", 2)
    oom_killed = result == "oom-kill" or _is_logged_since(response.get_value("kernel"), started_s)
    exit_info = _build_process_exit(code, status, out_of_memory=oom_killed)
    if result == "timeout":
        return f"systemd timed out, and stopped the node (TimeoutStartSec={response.get_value('start_timeout')})"
    never_ran = bool(journal) and not journal[0].invocation
    if never_ran or result not in _ENGINE_RESULTS or exit_info.status in _SETUP_STATUSES:
        messages = [entry.message for entry in journal if not entry.is_output and not entry.is_start_message]
        return _format_systemd_error(messages or [f"result {result}, exit status {status}"])
    # Output after the exit comes from leftover processes, unless journald read all of the output late.
    before_exit = takewhile(lambda entry: "EXIT_CODE" not in entry.fields, journal)
    console = _select_output(before_exit) or _select_output(journal)
    crash = (
        _read_lines(response, "crash") if _is_logged_since(response.get_value("crash_modified_s"), started_s) else []
    )
    log = select_recent_lines(
        _read_lines(response, "log"), (parse_decimal(response.get_value("log_modified_s")) or 0) - started_s
    )
    cause = explain_exit(exit_info, console, crash, log)
    command = _find_field(journal, "COMMAND")
    return cause if command in {"", "ExecStart"} else f"the unit's {command} command failed: {cause}"


def explain_local_failure(response: AgentResponse) -> str:
    """Return the cause of a local node's engine exit, or an empty string if it is unknown."""
    status = response.get_value("status")
    exit_info = ProcessExit(int(status) if status.isdecimal() else None)
    oom_killed = exit_info.signal_name == "SIGKILL" and bool(response.get_value("kernel"))
    return explain_exit(ProcessExit(exit_info.status, oom_killed), _read_lines(response, "console"))


def explain_sandbox_failure(response: AgentResponse) -> str:
    """Return the cause of the failure of a sandboxed copy of a node.

    The host agent either reports the cause directly, or sends the console output from which it is derived.
    """
    status = response.get_value("status")
    console = _read_lines(response, "console")
    cause = explain_exit(ProcessExit(int(status) if status.isdecimal() else None), console) if console else ""
    if tool := response.get_value("tool"):
        return f"the package's scripts run {tool}, which fails without the unit's environment: {cause or 'no output'}"
    return cause or add_warnings(mask_passwords(response.get_value("cause")))


def _parse_journal(response: AgentResponse) -> list[JournalEntry]:
    entries = []
    for line in _read_lines(response, "journal"):
        with suppress(ValueError, TypeError, KeyError, AttributeError):
            entries.append(JournalEntry.parse(line))
    return entries


def _select_last_start(journal: Sequence[JournalEntry], *, restarted: bool) -> Sequence[JournalEntry]:
    """Return the journal entries of the last start, or of the last failed start after an automatic restart."""
    stops = [index for index, entry in enumerate(journal) if entry.is_stop_confirmation]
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


def _format_systemd_error(messages: Sequence[str]) -> str:
    """Combine systemd's journal messages into one error message.

    The result contains the first message, which states the cause, and the message that reports the exit status.
    """
    chosen = dict.fromkeys((messages[0], *filter(_JOURNAL_EXIT.search, messages)))
    bare = (_UNIT_PREFIX.sub("", message).rstrip(".") for message in chosen)
    return sanitize_log_text(f"systemd: {'; '.join(bare)}")


def _build_process_exit(code: str, status: str, *, out_of_memory: bool) -> ProcessExit:
    """Convert systemd's exit information. `code` is the exit type: its journal name or its ExecMainCode number."""
    if not status.isdecimal() or code == "0":
        return ProcessExit(None, out_of_memory)
    if code in {"exited", "1"}:
        return ProcessExit(int(status), out_of_memory)
    return ProcessExit.from_signal(int(status), out_of_memory=out_of_memory)


def _read_lines(response: AgentResponse, name: str) -> list[str]:
    return ["\t".join(values) for values in response.get_rows(name)]


def _is_logged_since(text: str, started_s: float) -> bool:
    """Return whether the text starts with a Unix timestamp at or after `started_s`."""
    return (parse_decimal(text.partition(" ")[0]) or -1) >= started_s
