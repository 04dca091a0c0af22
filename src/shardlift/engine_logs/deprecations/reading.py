"""Conversion of a log's last lines to a `DeprecationLog`. Performs no I/O."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache

from shardlift.engine_logs.deprecations.entries import DeprecationEntry, parse_entry
from shardlift.engine_logs.deprecations.noise import is_noise
from shardlift.engine_logs.deprecations.redaction import redact_client, redact_message
from shardlift.messages.formatting import pluralize
from shardlift.model.deprecation_log import DeprecatedUse, DeprecationLog, merge_uses

LOG_BYTES_MAX = 2_000_000  # for each file, as in agent/shell/deprecation_log.sh. An SSH response holds two of them
LOGGING_FILE = "log4j2.properties"
_FILE_HEADER = b"\nshardlift-log"
_RECENT = timedelta(days=35)  # includes a monthly job
_TIME_ZONE_MARGIN = timedelta(days=1)
_PROPERTY = re.compile(r"([\w.-]+)[ \t]*[=:][ \t]*([\w.]+)")


def find_period_start(started_at_s: float | None, now: datetime) -> datetime:
    """Return the time from which entries count as recent.

    A node logs a message only once for each client, so every entry since its start can stand for current requests.
    """
    return min(now - _RECENT, datetime.fromtimestamp(started_at_s or 0, UTC) - _TIME_ZONE_MARGIN)


def summarize_log_file(output: bytes, properties: bytes | None, since: datetime) -> DeprecationLog:
    """Interpret the output of the agent's `print_deprecation_log`, and the content of `LOGGING_FILE`.

    The JSON file comes first, because it has clients and time zones. The text file adds only the messages that are
    missing there: Elasticsearch 7.10 writes just the first deprecated field of each client to the JSON file.
    """
    files = output.split(_FILE_HEADER, 2)[1:]
    if not files:
        return DeprecationLog(
            problem="the node writes no deprecation log file",
            remedy=f"restore the vendor's deprecation logger and appender in {LOGGING_FILE}, and restart the node",
        )
    entries: list[DeprecationEntry] = []
    problem = ""
    for file in files:
        header, _, content = file.partition(b"\n")
        file_entries, unread = parse_entries(content, since)
        problem = problem or unread or _explain_gap(header, content, file_entries, since)
        known = {entry.message.partition("\n")[0] for entry in entries}  # a text entry is only the first line
        entries += (entry for entry in file_entries if entry.message not in known)
    remedy = problem and "read the complete deprecation log in the node's log directory"
    return replace(summarize_entries(entries, properties, since), problem=problem, remedy=remedy)


def _explain_gap(header: bytes, content: bytes, entries: Sequence[DeprecationEntry], since: datetime) -> str:
    """Return why a file's entries do not cover the whole period, or an empty string."""
    if content and not entries:
        return "the log has an unknown layout"
    if any(float(word) >= since.timestamp() for word in header.split() if word.isdigit()):
        return "recent entries are in rotated files"
    if len(content) >= LOG_BYTES_MAX and entries[0].logged_at >= since:
        return f"only the last {LOG_BYTES_MAX // 10**6} MB of the log were read"
    return ""


def parse_entries(content: bytes, since: datetime) -> tuple[list[DeprecationEntry], str]:
    """Return the entries, and a problem if lines that could be recent have an unknown layout.

    Three kinds of lines do not count: a first line that the size limit has cut, a last line that is still being
    written, and an indented line, which continues a message.
    """
    lines = content.decode(errors="replace").split("\n")
    partial = {len(lines) - 1, *[0] * (len(content) >= LOG_BYTES_MAX)}
    entries, unknown = [], 0
    for at, line in enumerate(lines):
        try:
            entry = parse_entry(line)
        except ValueError:
            unknown += bool(line[:1].strip()) and at not in partial
            continue
        if entry is not None:
            entries.append(entry)
            unknown = 0 if entry.logged_at < since else unknown
    return entries, f"{pluralize(unknown, 'line has', 'lines have')} an unknown layout" if unknown else ""


def summarize_entries(entries: Iterable[DeprecationEntry], properties: bytes | None, since: datetime) -> DeprecationLog:
    """Return the distinct messages that applications have caused since the given time."""
    redact = cache(redact_message)
    uses = []
    for entry in entries:
        if entry.logged_at >= since and not is_noise(entry):
            client = redact_client(entry.client) or redact_client(entry.product)
            clients = (client,) if client else ()
            uses.append(DeprecatedUse(redact(entry.message), entry.logged_at, entry.has_time_zone, clients))
    return DeprecationLog(merge_uses(uses), _find_log_level(properties or b""))


def _find_log_level(content: bytes) -> str:
    """Return the level of the deprecation logger, or of its nearest ancestor. Empty if the file does not show it."""
    matches = (_PROPERTY.match(line.strip()) for line in content.decode("latin-1").splitlines())
    properties = {match[1]: match[2] for match in matches if match}
    levels = {"": properties.get("rootLogger.level", "")}
    for key, name in properties.items():
        level = properties.get(f"{key.removesuffix('.name')}.level")
        if level and re.fullmatch(r"org\.(elastic|open)search(\.deprecation)?", name):
            levels[name] = level
    return levels[max(levels, key=len)].lower()
