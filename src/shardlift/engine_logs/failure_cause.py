"""Pure functions that find why a process failed to start, from its exit status and output.

The cause is chosen by line position and output structure, so unknown messages are found too. Patterns that match
specific wording only remove noise, or separate a cause from its later symptoms.
"""

import re
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from shardlift.engine_logs.entries import CAUSED_BY, LogEntry, split_entries
from shardlift.engine_logs.passwords import mask_passwords
from shardlift.messages.destructive_advice import add_warnings, strip_warnings
from shardlift.messages.quoting import to_printable

_LENGTH_MAX = 400
_END_LENGTH = 150
_GAP = " [...] "
_LINE_MAX = 2000
_PLAIN_LINES = 3
_SHELL_SIGNAL = 128  # shells, launchers and Docker report a signal as 128 plus its number
_SIGNALS = {int(sig): sig.name for sig in signal.Signals}
# Boilerplate that the JVM and the launchers print on every start or failure.
_NOISE = re.compile(
    r"(?i)warning:|[\w -]{1,40} VM warning: (?:Option|Ignoring)|NOTE: Picked up|Picked up \w{1,40}:|SLF4J"
    r"|Error: Could not create the Java|Error: A fatal exception|For complete error details|See logs for more"
    r"|ERROR: \w{1,20} (?:did not exit normally|died while starting|exited unexpectedly)|(?:output|error):$"
    r"|(?:Exception in thread \S{1,40} )?\w{3} \d\d, \d{4} [\d:]{7,8} [AP]M "
    # tini when it is not PID 1, and the entrypoint scripts of the vendors' images
    r"|\[WARN  tini |Zombie processes will not be|To fix the problem, use the -s option"
    r"|Killing (?:opensearch|performance analyzer) process|Performance analyzer exited with code"
)
_EXCEPTION = re.compile(
    r'(?:Exception in thread "[^"]{0,200}" )?((?:[\w$]{1,80}\.){1,20}[\w$]{1,80}(?:: .*|$)|\w{1,80}Exception\[.*)'
)
_BRACKETED = re.compile(r"\w{1,80}Exception\[(.*)\];?$")  # the format of the engines' own exceptions
_CLASS = re.compile(r"(?:[\w$]{1,80}\.){1,20}[\w$]{1,80}(?:: |$)")
_PROBLEM = re.compile(r"(?i)error|fatal|fail|could not|cannot|unable|invalid|unrecognized|denied|no such|not found")
_BOOTSTRAP_PREAMBLE = re.compile(
    r" You must address the points described in the following \[\d{1,3}\] lines before starting Elasticsearch\."
    r"(?: For more information see \[[^\] ]{1,200}\];?)?"
)
_MANUAL_LINK = re.compile(r"; for more information see \[[^\] ]{1,200}\]")
# The first path of a list is enough. A node can have thousands of shards, and the line may be truncated.
_SHARD_PATHS = re.compile(r"(but has (?:shard data|index metadata): \[[^,\]]{1,300}), [^\]]*\]?")
_BOOTSTRAP_FAILURE = re.compile(r"ERROR: \[\d{1,3}\] bootstrap checks failed")  # printed without a level or a trace
# The engines introduce the error that ends the process with one of these lines.
_FATAL = re.compile(
    r"uncaught exception in thread \[main\]|fatal error in thread|fatal exception while booting"
    rf"|node validation exception|{_BOOTSTRAP_FAILURE.pattern}"
)
# A node logs these when it is starting, and when it has started. No error before them has caused its exit.
_MILESTONE = re.compile(r"version\[\d[^\]]{0,64}\], pid\[|started(?:$| \{)")
_JNA_ERROR = re.compile(r"java\.lang\.UnsatisfiedLinkError: .{0,300}jna.*")
_JNA_SYMPTOM = re.compile(r"initialize class com\.sun\.jna|system call filters failed to install|memory is not locked")
_OPTION = re.compile(r"Unrecognized VM option '([\w+-]+)")


@dataclass(frozen=True, slots=True)
class ProcessExit:
    """The exit status of a process. `status` follows shell conventions, and is None if unknown."""

    status: int | None = None
    out_of_memory: bool = False

    @classmethod
    def from_signal(cls, number: int, *, out_of_memory: bool = False) -> ProcessExit:
        return cls(_SHELL_SIGNAL + number, out_of_memory)

    @property
    def signal_name(self) -> str:
        return _SIGNALS.get((self.status or 0) - _SHELL_SIGNAL, "")


def explain_exit(ended: ProcessExit, *outputs: Sequence[str]) -> str:
    """Return the reason for a process's exit, or an empty string if it is unknown.

    `outputs` must contain only lines from the latest start. The first output that contains a cause is used. If the
    process was killed, that is reported instead of a logged error, because even a healthy process logs errors during
    startup.
    """
    if ended.out_of_memory:
        return "the kernel's OOM killer killed the process because it ran out of memory"
    if crash := next(filter(None, map(_find_crash, outputs)), ""):
        return sanitize_log_text(crash)
    if ended.signal_name:
        hint = ", possibly by the kernel's OOM killer" if ended.signal_name == "SIGKILL" else ""
        return f"the process was killed with {ended.signal_name}{hint}"
    # If a launcher points to a log file, an error in that file takes precedence over the launcher's own output.
    first = (find_cause(output, has_exited=not any(line.endswith(".log") for line in output)) for output in outputs)
    if cause := next(filter(None, (*first, *map(find_cause, outputs))), ""):
        return _prepend_jna_error(cause, [entry for output in outputs for entry in split_entries(output)])
    return "" if ended.status is None else f"the process exited with code {ended.status}, and logged no error"


def find_cause(log: Sequence[str], *, has_exited: bool = True) -> str:
    """Return the error in a log that made the process fail, or an empty string.

    This is the error that the engine reports as fatal, or else the last one, because a healthy start logs errors too.
    Lines without a log level are treated as an error only if they are the last output before the process exited.
    """
    if crash := _find_crash(log):
        return sanitize_log_text(crash)
    entries = split_entries([*map(strip_warnings, log)])
    entry = _find_error_entry(_drop_shutdown_records(entries), has_exited=has_exited)
    if entry is None:
        return ""
    cause = describe_entry(entry)
    return add_warnings(_prepend_jna_error(cause, entries), full_text="\n".join(entry.lines))


def describe_entry(entry: LogEntry) -> str:
    """Return an entry's innermost exception, or else its message, as one short, printable line."""
    return sanitize_log_text(_describe_entry(entry, _remove_noise(entry.lines) or entry.lines))


def sanitize_log_text(cause: str) -> str:
    """Reduce log text to one short, printable line with passwords masked, and warn about destructive advice."""
    line = " ".join(mask_passwords(strip_warnings(cause)[:_LINE_MAX]).split())
    line = to_printable(_BOOTSTRAP_PREAMBLE.sub("", line))
    if len(line) > _LENGTH_MAX:
        line = _MANUAL_LINK.sub("", line)
    if len(line) > _LENGTH_MAX:  # engines often end a message with its remedy
        line = line[: _LENGTH_MAX - _END_LENGTH - len(_GAP)] + _GAP + line[-_END_LENGTH:]
    return add_warnings(line, full_text=cause)


def remove_stack_frames(error: str) -> str:
    """Reduce an error that may have a stack trace to one short, printable line."""
    return sanitize_log_text(" ".join(line for entry in split_entries(error.splitlines()) for line in entry.lines))


def extract_logged_prefix(cause: str) -> str:
    """Return the start of a cause as it appears in a single log line. The rest can be abridged, or span lines."""
    return strip_warnings(cause).partition("; ")[0].partition(" (")[0].partition(", ...]")[0].partition(_GAP)[0]


def find_rejected_jvm_option(line: str) -> str:
    """Return the JVM option that a log line reports as unrecognized, or an empty string."""
    return match[1] if (match := _OPTION.search(line)) else ""


def _find_error_entry(entries: Sequence[LogEntry], *, has_exited: bool) -> LogEntry | None:
    is_last = has_exited
    plain = None
    for entry in reversed(entries):
        if entry.level and not entry.is_error:
            if plain or _has_line(entry, _MILESTONE):  # the process has made progress since any earlier error
                break
            is_last = False
        elif _remove_noise(entry.lines):
            if entry.is_error or entry.has_trace or _has_line(entry, _BOOTSTRAP_FAILURE):
                return entry
            plain = plain or (entry if is_last else None)
    return plain


def _drop_shutdown_records(entries: Sequence[LogEntry]) -> Sequence[LogEntry]:
    """Remove the records after a fatal error, because they describe only its consequences.

    Plain lines remain. They repeat the error on the console, or come from the launcher of a later start.
    """
    for at in reversed(range(len(entries))):
        if _has_line(entries[at], _FATAL):
            return [*entries[: at + 1], *(entry for entry in entries[at + 1 :] if not entry.level)]
        if _has_line(entries[at], _MILESTONE):
            break
    return entries


def _has_line(entry: LogEntry, pattern: re.Pattern[str]) -> bool:
    return any(map(pattern.match, entry.lines))


def _prepend_jna_error(cause: str, entries: Sequence[LogEntry]) -> str:
    """Add why JNA could not be loaded, if that explains the cause. The engines log it earlier, as a mere warning."""
    if not _JNA_SYMPTOM.search(cause) or _JNA_ERROR.search(cause):
        return cause
    errors = [match[0] for entry in entries for line in entry.lines if (match := _JNA_ERROR.search(line))]
    return sanitize_log_text(f"{errors[-1]}; followed by: {cause}") if errors else cause


def _find_crash(log: Sequence[str]) -> str:
    """Return the summary lines of a JVM crash report in the log, or an empty string.

    The JVM writes this summary both to its output and to hs_err_pid*.log.
    """
    starts = [at for at, line in enumerate(log) if line.strip() == "#" and (at == 0 or not log[at - 1].startswith("#"))]
    lines = [line.strip("# ") for line in log[starts[-1] :] if line.startswith("#")] if starts else []
    return " ".join([line for line in lines if line][:2])


def _remove_noise(lines: Sequence[str]) -> list[str]:
    """Remove boilerplate lines and mask passwords.

    The line above a caret is also removed, because parsers quote file content there, which may include a password.
    """
    stripped = [_SHARD_PATHS.sub(r"\1, ...]", line)[:_LINE_MAX].strip() for line in lines]
    if "output:" in stripped:  # a launcher is quoting the output of the JVM that it tried to start
        stripped = stripped[stripped.index("output:") :]
    # After an OutOfMemoryError, a failed heap dump would look like a permission problem.
    stripped = [line for above, line in pairwise(["", *stripped]) if not _is_heap_dump_line(line, above)]
    pairs = zip(stripped, [*stripped[1:], ""], strict=False)
    return [mask_passwords(line) for line, below in pairs if "^" not in {line, below} and not _NOISE.match(line)]


def _is_heap_dump_line(line: str, above: str) -> bool:
    is_result = above.startswith("Dumping heap to ") and line.startswith(("Unable to create ", "Heap dump file "))
    return is_result or line.startswith("Dumping heap to ")


def _describe_entry(entry: LogEntry, lines: Sequence[str]) -> str:
    """Return the innermost exception with context from the outer ones, or the message if there is no exception."""
    chain: list[list[str]] = []
    for line in lines:
        if line.startswith(CAUSED_BY):
            chain.append([line.partition(": ")[2]])
        elif not chain and (match := _EXCEPTION.match(line)):
            chain.append([match[1]])
        elif chain:
            chain[-1].append(line)
    if not chain:
        return _join_lines(lines if entry.level else _select_plain_lines(lines))
    *outer, inner = map(_join_lines, chain)
    repeated = chain[-1][0] or inner  # an outer exception often quotes the inner one
    messages = dict.fromkeys(_strip_class_names(message.partition(repeated)[0]).rstrip(": ") for message in outer)
    context = [message for message in messages if message not in inner]
    return f"{inner} ({': '.join(context)})" if context else inner


def _select_plain_lines(lines: Sequence[str]) -> Sequence[str]:
    """Return the lines of unstructured output that state the cause.

    By default, these are the last few. If one of them looks like an error, the progress messages before it are omitted.
    """
    for at, line in enumerate(lines):
        if "] Error opening log file " in line:  # the JVM then reports a valid -Xlog option as invalid
            return [line]
        if _BOOTSTRAP_FAILURE.match(line):
            return lines[at:]
    last = lines[-_PLAIN_LINES:]
    return last[next((at for at, line in enumerate(last) if _PROBLEM.search(line)), 0) :]


def _strip_class_names(exception: str) -> str:
    at = 0
    while match := _CLASS.match(exception, at):
        at = match.end()
    message = exception[at:].partition("; nested: ")[0]
    return match[1] if (match := _BRACKETED.match(message)) else message


def _join_lines(lines: Sequence[str]) -> str:
    *first, last = dict.fromkeys(lines)
    return " ".join((*(line if line.endswith((":", ";", ".")) else f"{line};" for line in first), last))
