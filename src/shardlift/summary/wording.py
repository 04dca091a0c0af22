"""Building blocks for summary sentences: times, sizes, releases and node names."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Self

from shardlift.messages import formatting
from shardlift.messages.destructive_advice import add_warnings, strip_warnings
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import Remedy, get_commands
from shardlift.model import EngineKind, TaskKind

ENGINES = {EngineKind.OPENSEARCH: "OpenSearch", EngineKind.ELASTICSEARCH: "Elasticsearch"}
NOUNS = {
    TaskKind.UPGRADING: "upgrade",
    TaskKind.AZ_MIGRATION: "zone change",
    TaskKind.REPLACING: "replacement",
    TaskKind.REBOOTING: "restart",
    TaskKind.ROLLING_BACK: "rollback",
    TaskKind.REJECTING: "rejection",
}
_MINUTE_S = 60
_HOUR_S = 3600
_DAY_S = 86_400
_NAMES_MAX = 3
_CAUSE_MAX = 120
_WHOLE_MS = 10


@dataclass(frozen=True, slots=True)
class NodeName:
    words: str


@dataclass(frozen=True, slots=True)
class Message:
    """A message in which backticks mark commands."""

    words: str


@dataclass(frozen=True, slots=True)
class Quantity:
    words: str


@dataclass(frozen=True, slots=True)
class Time:
    """A timestamp in a sentence. `form` is "clock", "day" or "date", and `utc` is the UTC time in that form."""

    at: datetime
    form: str
    utc: str

    @property
    def words(self) -> str:
        return f"{self.utc} UTC"


Part = str | NodeName | Message | Quantity | Time


class StructuredText(str):
    """A printable string that also keeps the typed values, such as timestamps, that it was built from.

    This lets the web UI show times in the user's time zone. Combine instances with `text` and `join_text`, because an
    f-string produces a plain string without the typed values.
    """

    __slots__ = ("parts",)
    parts: tuple[Part, ...]

    def __new__(cls, *parts: Part) -> Self:
        instance = super().__new__(
            cls, "".join(to_printable(part if isinstance(part, str) else part.words) for part in parts)
        )
        instance.parts = parts
        return instance


def text(template: str, *values: object) -> StructuredText:
    """Substitute a value for each `{}` in the template, preserving the values' typed parts."""
    pieces = zip_longest(template.split("{}"), values, fillvalue="")
    return StructuredText(*(part for pair in pieces for value in pair for part in _get_parts(value)))


def join_text(values: Iterable[object], separator: str = " ") -> StructuredText:
    """Join the non-empty values with a separator, preserving their typed parts."""
    return StructuredText(*[part for value in values if value for part in (separator, *_get_parts(value))][1:])


def _get_parts(value: object) -> tuple[Part, ...]:
    return value.parts if isinstance(value, StructuredText) else (str(value),)


def as_message(content: str) -> StructuredText:
    return StructuredText(Message(content))


def as_advice(remedy: str) -> StructuredText:
    """Return a remedy as a sentence. Unlike in a quoted error, each interface may name its own controls in it."""
    return as_message(Remedy(to_sentence(remedy), get_commands(remedy)))


def to_sentence(words: str) -> str:
    """Capitalize a message and end it with a period.

    A first word that contains anything but letters, such as the node name "es-1", keeps its case.
    """
    first = words.partition(" ")[0]
    return f"{words[:1].upper() if first.isalpha() else words[:1]}{words[1:]}".rstrip(".") + "."


def truncate_cause(cause: str) -> str:
    """Truncate a long failure cause, preferably at a word boundary, and keep its warnings."""
    words = strip_warnings(cause)
    if len(words) > _CAUSE_MAX:
        truncated = words[: _CAUSE_MAX + 1].rpartition(" ")[0]
        words = f"{truncated if len(truncated) > _CAUSE_MAX / 2 else words[:_CAUSE_MAX]} [...]"
    return add_warnings(words, full_text=cause)


def format_engine_version(engine: EngineKind, version: object) -> str:
    return f"{ENGINES[engine]} {version}"


def format_count(number: int, singular: str, plural: str = "") -> str:
    """Format a count with its noun, such as "1 copy is" or "2 copies are". The plural defaults to adding an s."""
    return f"{number:,} {singular if number == 1 else plural or f'{singular}s'}"


def as_quantity(content: str) -> StructuredText:
    """Mark a string as a number with a unit."""
    return StructuredText(Quantity(content))


def format_bytes(size_bytes: float) -> StructuredText:
    return as_quantity(formatting.format_size(size_bytes))


def format_byte_progress(part_bytes: float, whole_bytes: float) -> StructuredText:
    """Format a partial and a total size, such as "10.9 of 97.7 GiB"."""
    part = formatting.format_size(part_bytes)
    whole = formatting.format_size(whole_bytes)
    return text("{} of {}", as_quantity(part.removesuffix(f" {whole.partition(' ')[2]}")), as_quantity(whole))


def format_timespan(seconds: float) -> StructuredText:
    return as_quantity(formatting.format_duration(seconds))


def format_ms(value: float) -> StructuredText:
    return as_quantity(f"{value:.{1 if value < _WHOLE_MS else 0}f} ms")


def format_rounded_duration(seconds: float) -> StructuredText:
    """Round a duration to one unit, such as "7 minutes", "3 hours" or "2 days". The minimum is one minute."""
    unit_s, unit = next(
        (unit_s, unit)
        for least_s, unit_s, unit in ((2 * _DAY_S, _DAY_S, "day"), (1.5 * _HOUR_S, _HOUR_S, "hour"), (0, 60, "minute"))
        if max(seconds, 0) >= least_s
    )
    return as_quantity(format_count(max(round(seconds / unit_s), 1), unit))


def format_duration_range(low_s: float, high_s: float) -> StructuredText:
    """Format a range of durations, such as "3 to 12 minutes" or "40 minutes to 3 hours"."""
    low = format_rounded_duration(low_s)
    high = format_rounded_duration(high_s)
    number, _, unit = low.partition(" ")
    return text("{} to {}", number if unit in high else low, high)


def format_time_estimate(seconds: float) -> StructuredText:
    return text("less than a minute") if seconds < _MINUTE_S else text("about {}", format_rounded_duration(seconds))


def format_time(at: datetime, now: datetime, *, dated: bool = False) -> StructuredText:
    """Format a UTC time as "02:08", "Saturday at 01:00" or "12 Nov 2026 01:00", depending on its distance from now.

    `dated` forces the last form. Each form is followed by "UTC".
    """
    distance_s = math.inf if dated else abs((at - now).total_seconds())
    utc = at.astimezone(UTC)
    form = "date"
    formatted = f"{utc.day} {utc:%b %Y %H:%M}"
    if distance_s < _DAY_S / 2:
        form, formatted = "clock", f"{utc:%H:%M}"
    elif distance_s < 6 * _DAY_S:
        form, formatted = "day", f"{utc:%A at %H:%M}"
    return StructuredText(Time(at, form, formatted))


def format_time_phrase(at: datetime, now: datetime) -> StructuredText:
    """Format a time with its preposition, such as "at 02:08" or "on Saturday at 01:00"."""
    return text("{} {}", "at" if abs((at - now).total_seconds()) < _DAY_S / 2 else "on", format_time(at, now))


def as_node_name(node: str) -> StructuredText:
    """Mark a string as a node name, so that the web UI does not wrap it at hyphens."""
    return StructuredText(NodeName(node))


def format_node_list(nodes: Sequence[str]) -> StructuredText:
    """Format node names as "a", "a and b", or "a, b, c and 4 more"."""
    shown = [as_node_name(node) for node in nodes[:_NAMES_MAX]]
    if len(nodes) > _NAMES_MAX:
        shown.append(text("{} more", len(nodes) - _NAMES_MAX))
    return join_text((join_text(shown[:-1], ", "), *shown[-1:]), " and ")


def format_nodes_with_verb(nodes: Sequence[str]) -> StructuredText:
    """Format node names with the matching verb, as in "a is" or "a and b are"."""
    return text("{} {}", format_node_list(nodes), "is" if len(nodes) == 1 else "are")
