"""Parts of sentences: times, sizes, releases, and the names of nodes."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Self

from shardlift.model import EngineKind, TaskKind
from shardlift.text import readable
from shardlift.text.printed import printable

ENGINES = {EngineKind.OPENSEARCH: "OpenSearch", EngineKind.ELASTICSEARCH: "Elasticsearch"}
NOUNS = {
    TaskKind.UPGRADING: "upgrade",
    TaskKind.AZ_MIGRATION: "zone change",
    TaskKind.REPLACING: "replacement",
    TaskKind.REBOOTING: "restart",
    TaskKind.ROLLING_BACK: "rollback",
    TaskKind.REJECTING: "rejection",
}
_MINUTE_S, _HOUR_S, _DAY_S = 60, 3600, 86_400
_NAMES_MAX, _CAUSE_MAX, _WHOLE_MS = 3, 120, 10


@dataclass(frozen=True, slots=True)
class NodeName:
    words: str


@dataclass(frozen=True, slots=True)
class Message:
    """A message of Shardlift, with commands between backticks."""

    words: str


@dataclass(frozen=True, slots=True)
class Quantity:
    words: str


@dataclass(frozen=True, slots=True)
class Time:
    """`form`: `clock`, `day` or `date`. `utc`: the time in that form."""

    at: datetime
    form: str
    utc: str

    @property
    def words(self) -> str:
        return f"{self.utc} UTC"


Part = str | NodeName | Message | Quantity | Time


class Text(str):
    """Plain, printable text that remembers its parts, so that the page can show a time in the reader's zone.

    Join texts with `text` and `joined`: an f-string keeps the words, but forgets the parts.
    """

    __slots__ = ("parts",)
    parts: tuple[Part, ...]

    def __new__(cls, *parts: Part) -> Self:
        made = super().__new__(cls, "".join(printable(one if isinstance(one, str) else one.words) for one in parts))
        made.parts = parts
        return made


def text(template: str, *values: object) -> Text:
    """Return the template with a value for each `{}`."""
    pieces = zip_longest(template.split("{}"), values, fillvalue="")
    return Text(*(part for pair in pieces for one in pair for part in _parts(one)))


def joined(values: Iterable[object], between: str = " ") -> Text:
    """Return the values that are not empty, one after the other."""
    return Text(*[part for one in values if one for part in (between, *_parts(one))][1:])


def _parts(value: object) -> tuple[Part, ...]:
    return value.parts if isinstance(value, Text) else (str(value),)


def message(words: str) -> Text:
    return Text(Message(words))


def sentence(words: str) -> str:
    """Return a message with a capital letter and a full stop. A name at its beginning stays as it is."""
    first = words.partition(" ")[0]
    return f"{words[:1].upper() if first.isalpha() else words[:1]}{words[1:]}".rstrip(".") + "."


def cut(cause: str) -> str:
    """Return the beginning of a long cause. The log has the rest."""
    words = cause[: _CAUSE_MAX + 1].rpartition(" ")[0]
    return (
        cause if len(cause) <= _CAUSE_MAX else f"{words if len(words) > _CAUSE_MAX / 2 else cause[:_CAUSE_MAX]} [...]"
    )


def release(engine: EngineKind, version: object) -> str:
    return f"{ENGINES[engine]} {version}"


def count(number: int, one: str, many: str = "") -> str:
    """Return `1 copy is` or `2 copies are`. Without `many`, the plural has an s."""
    return f"{number:,} {one if number == 1 else many or f'{one}s'}"


def quantity(words: str) -> Text:
    """Return a number with its unit."""
    return Text(Quantity(words))


def size(size_bytes: float) -> Text:
    return quantity(readable.size(size_bytes))


def part_of(part_bytes: float, whole_bytes: float) -> Text:
    """Return `10.9 of 97.7 GiB`."""
    part, whole = readable.size(part_bytes), readable.size(whole_bytes)
    return text("{} of {}", quantity(part.removesuffix(f" {whole.partition(' ')[2]}")), quantity(whole))


def span(seconds: float) -> Text:
    return quantity(readable.duration(seconds))


def ms(value: float) -> Text:
    return quantity(f"{value:.{1 if value < _WHOLE_MS else 0}f} ms")


def roughly(seconds: float) -> Text:
    """Return `7 minutes`, `3 hours` or `2 days`: at least a minute."""
    unit_s, unit = next(
        (unit_s, unit)
        for least_s, unit_s, unit in ((2 * _DAY_S, _DAY_S, "day"), (1.5 * _HOUR_S, _HOUR_S, "hour"), (0, 60, "minute"))
        if max(seconds, 0) >= least_s
    )
    return quantity(count(max(round(seconds / unit_s), 1), unit))


def between(low_s: float, high_s: float) -> Text:
    """Return `3 to 12 minutes`, or `40 minutes to 3 hours`."""
    low, high = roughly(low_s), roughly(high_s)
    number, _, unit = low.partition(" ")
    return text("{} to {}", number if unit in high else low, high)


def about(seconds: float) -> Text:
    return text("less than a minute") if seconds < _MINUTE_S else text("about {}", roughly(seconds))


def when(at: datetime, now: datetime, *, dated: bool = False) -> Text:
    """Return `02:08`, `Saturday at 01:00` or `12 Nov 2026 01:00`, each with ` UTC`. `dated`: always the last form."""
    away_s, utc = math.inf if dated else abs((at - now).total_seconds()), at.astimezone(UTC)
    form, words = "date", f"{utc.day} {utc:%b %Y %H:%M}"
    if away_s < _DAY_S / 2:
        form, words = "clock", f"{utc:%H:%M}"
    elif away_s < 6 * _DAY_S:
        form, words = "day", f"{utc:%A at %H:%M}"
    return Text(Time(at, form, words))


def at_time(at: datetime, now: datetime) -> Text:
    """Return `at 02:08` or `on Saturday at 01:00`."""
    return text("{} {}", "at" if abs((at - now).total_seconds()) < _DAY_S / 2 else "on", when(at, now))


def named(node: str) -> Text:
    """Return the name of a node, which the page does not break at its hyphens."""
    return Text(NodeName(node))


def some(nodes: Sequence[str]) -> Text:
    """Return `a`, `a and b`, or `a, b, c and 4 more`."""
    shown = [named(node) for node in nodes[:_NAMES_MAX]]
    if len(nodes) > _NAMES_MAX:
        shown.append(text("{} more", len(nodes) - _NAMES_MAX))
    return joined((joined(shown[:-1], ", "), *shown[-1:]), " and ")


def some_are(nodes: Sequence[str]) -> Text:
    """Return `a is`, or `a and b are`."""
    return text("{} {}", some(nodes), "is" if len(nodes) == 1 else "are")
