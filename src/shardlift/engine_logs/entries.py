"""Pure functions that split engine and Dashboards logs into entries, for both text and JSON layouts."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime

_LEVELS = ("FATAL", "ERROR", "WARN", "WARNING", "INFO", "DEBUG", "TRACE")
# [time][level][logger] [node] message
_RECORD = re.compile(r"\[(\d{4}-[^\]]{1,40})\]\[([A-Z]{4,7}) ?\]\[[^\]]{0,200}\] ?(?:\[[^\]]{0,200}\] )?(.*)")
_FRAME = re.compile(
    r"\s{1,20}(?:at [^\[]|\.\.\. |<<<|Caused by: )|\s{0,20}Suppressed: |at [\w.$/@<>-]{1,400}\(|\.\.\. \d{1,6} more"
)
_JSON_TIME = re.compile(r'"@?timestamp": ?"([^"]{1,40})"')
_COLOR = re.compile(r"\x1b\[[\d;]{0,20}m")
CAUSED_BY = ("Caused by: ", "Likely root cause: ")


@dataclass(slots=True)
class LogEntry:
    """A log record or a run of plain lines, with its exceptions but without their stack frames.

    `level` is empty for plain lines.
    """

    level: str = ""
    lines: list[str] = field(default_factory=list)
    has_trace: bool = False

    @property
    def is_error(self) -> bool:
        return self.level in {"ERROR", "FATAL"}


def split_entries(log: Sequence[str]) -> list[LogEntry]:
    """Return the entries, oldest first. Standard error may be mixed in, and the first entry may be incomplete."""
    entries: list[LogEntry] = []
    after_frame = is_closed = False
    lines = [_COLOR.sub("", line) for line in _join_multiline_json(log) if line.strip()]
    for line, following in zip(lines, [*lines[1:], ""], strict=False):
        if record := _parse_json(line):
            entries.append(record)
            after_frame, is_closed = False, True
        elif match := _RECORD.match(line):
            entries.append(LogEntry(match[2], [match[3]]))
            after_frame = is_closed = False
        elif _FRAME.match(line):
            after_frame = True
            for entry in entries[-1:]:
                entry.has_trace = True
        else:
            if (
                not entries
                or is_closed
                or not _is_continuation_line(entries[-1], line, following, after_frame=after_frame)
            ):
                entries.append(LogEntry())
            entries[-1].lines.append(line)
            after_frame = is_closed = False
    return entries


def select_recent_lines(log: Sequence[str], period_s: float) -> list[str]:
    """Return the lines logged within `period_s` seconds of the last record.

    Measuring from the last record makes the result independent of the log's time zone.
    """
    lines = list(_join_multiline_json(log))
    times = [(at, time_s) for at, line in enumerate(lines) if (time_s := _parse_timestamp(line)) is not None]
    first = next((at for at, time_s in times if times[-1][1] - time_s <= period_s), len(lines))
    return lines[first:]


def _parse_timestamp(line: str) -> float | None:
    match = _RECORD.match(line) or _JSON_TIME.search(line)
    try:
        return datetime.fromisoformat(match[1]).replace(tzinfo=UTC).timestamp() if match else None
    except ValueError:
        return None


def _is_continuation_line(entry: LogEntry, line: str, following: str, *, after_frame: bool) -> bool:
    """Return whether a line without a log level belongs to the preceding entry.

    A record below ERROR level can be continued only by an exception and its stack trace.
    """
    if line.startswith(CAUSED_BY):
        return True
    if after_frame:
        return False
    if entry.is_error or not entry.level or entry.has_trace:
        return True
    is_exception = _FRAME.match(following) is not None or following.startswith(CAUSED_BY)  # a remote one has no frames
    return len(entry.lines) == 1 and is_exception and not line.startswith("Exception in thread")


def _join_multiline_json(log: Sequence[str]) -> Iterator[str]:
    """Yield the log lines, rejoining the JSON stack traces that Elasticsearch 7 and OpenSearch split across lines."""
    parts: list[str] = []
    for line in log:
        if parts and not (parts[0].startswith("{") and line.startswith('"')):
            yield "".join(parts)
            parts = []
        parts.append(line if parts or not line.startswith('"') else line.strip('",]} '))
    yield "".join(parts)


def _parse_json(line: str) -> LogEntry | None:
    if not line.startswith("{"):
        return None
    try:
        fields = json.loads(line, strict=False)
    except ValueError, RecursionError:
        return None
    trace = fields.get("stacktrace") or fields.get("error.stack_trace") or ""
    text = "\n".join((str(fields.get("message", "")), *map(str, trace if isinstance(trace, list) else [trace])))
    if "NoSuchFileException" in text:  # Lucene reports a missing lock file, and suppresses why it could not create it
        text = text.replace("\n\tSuppressed: java.nio.file.FileSystem", "\nCaused by: java.nio.file.FileSystem")
    lines = [text_line for text_line in text.splitlines() if text_line.strip()]
    kept = [text_line for text_line in lines if not _FRAME.match(text_line)]
    return LogEntry(_find_level(fields), kept, has_trace=len(kept) < len(lines))


def _find_level(fields: Mapping[str, object]) -> str:
    """Return a JSON record's log level. Dashboards and Kibana 7 put it in the tags, and Kibana 8 in a nested object."""
    tags = fields.get("tags")
    nested = fields.get("log")
    values = [fields.get("level"), fields.get("log.level"), nested.get("level") if isinstance(nested, dict) else None]
    levels = {str(value).strip().upper() for value in (*values, *(tags if isinstance(tags, list) else ()))}
    return next((level for level in _LEVELS if level in levels), "INFO")
