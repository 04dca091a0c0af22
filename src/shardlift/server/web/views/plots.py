"""The shapes of the plots. All positions are percentages of one axis of time, so a plot fits any width."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property

from markupsafe import Markup

from shardlift.model.time_series import GAP_STEPS, Served, TimeSeries
from shardlift.server.web.views.markup import iso
from shardlift.summary.wording import ms, span, text

_STEPS_S = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400, 604_800)
_TICKS_MAX, _TICKS_OF_PHONES = 8, 3
_NEAR, _NEAR_ON_PHONES, _EDGE = 0.06, 0.2, 0.02
_MINUTE_S, _LONG_S = 60, 21_600
_POINTS_IN_LINE = 10  # a live page gets only the lines of its text that have changed

Points = Sequence[tuple[float, float]]


def round_up(value: float) -> float:
    """Return a round number that is not smaller. Scales that use it change rarely."""
    unit = 10.0 ** math.floor(math.log10(max(value, 0.1)))
    return next(unit * times for times in (1, 1.5, 2, 3, 4, 5, 6, 8, 10) if unit * times >= value)


@dataclass(frozen=True, slots=True)
class Tick:
    """A mark of the axis. `at`, `form`: for our script, which shows it in the reader's zone. `minor`: not on phones."""

    x: str
    label: str
    at: str
    form: str
    minor: bool


@dataclass(frozen=True)
class Axis:
    """Seconds since 1970, or since the start of a plan if it is `relative`."""

    begin: float
    end: float
    every: float
    now: float | None = None
    relative: bool = False

    @classmethod
    def over(cls, begin: float, end: float, now: float | None = None, *, relative: bool = False) -> Axis:
        """Return an axis with round ends, so that it stays as it is while a task goes on."""
        every = next((step for step in _STEPS_S if (end - begin) / step <= _TICKS_MAX), _STEPS_S[-1])
        unit = every / 4 if now is None else every / 2
        return cls(begin // unit * unit, (end // unit + 1) * unit, every, now, relative)

    def share(self, at: float) -> float:
        return min(max((at - self.begin) / (self.end - self.begin), 0), 1)

    def x(self, at: float) -> str:
        return f"{round(100 * self.share(at), 2):g}%"

    def width(self, begin: float, end: float) -> str:
        return f"{max(round(100 * (self.share(end) - self.share(begin)), 2), 0.15):g}%"

    @cached_property
    def ticks(self) -> tuple[Tick, ...]:
        numbers = range(math.ceil(self.begin / self.every), math.floor(self.end / self.every) + 1)
        each = math.ceil(len(numbers) / _TICKS_OF_PHONES)
        return tuple(self._tick(number * self.every, minor=number % each > 0) for number in numbers)

    def _tick(self, at: float, *, minor: bool) -> Tick:
        away = 1.0 if self.now is None else abs(self.share(at) - self.share(self.now))
        if self.relative:
            return Tick(self.x(at), span(at) if at else "start", "", "", minor)
        moment = datetime.fromtimestamp(at, UTC)
        form, pattern = ("seconds", "%H:%M:%S") if self.every < _MINUTE_S else ("clock", "%H:%M")
        form, pattern = ("short-day", "%a %H:%M") if self.every >= _LONG_S else (form, pattern)
        label = "" if away < _NEAR or not _EDGE <= self.share(at) <= 1 - _EDGE else f"{moment:{pattern}}"
        return Tick(self.x(at), label, iso(moment), form, minor or away < _NEAR_ON_PHONES)

    def path(self, pieces: Iterable[Points], top: float) -> Markup:
        """Return a path in a box of 1000 by 100, whose top is `top`. Between its pieces, it has gaps."""
        words = [
            f"{'L' if number else 'M'}{round(1000 * self.share(at))} {round(100 - 100 * value / top, 1):g}"
            for points in pieces
            for number, (at, value) in enumerate(points if len(points) > 1 else (*points, *points))
        ]
        lines = ("".join(words[at : at + _POINTS_IN_LINE]) for at in range(0, len(words), _POINTS_IN_LINE))
        return Markup("\n").join(lines)


@dataclass(frozen=True, slots=True)
class Curve:
    """A line of a plot. `now`: its present value, empty if unknown. `level`: height of the dotted line.

    `peak`: x, y and label of its highest point. `words`: the same for those who cannot see it.
    """

    name: str
    now: str
    path: Markup
    note: str
    words: str
    forecast: str = ""
    level: str = ""
    peak: tuple[str, str, str] | None = None


def speed(
    name: str, series: TimeSeries, mean: Callable[[Served], float | None], axis: Axis, now: Served | None
) -> Curve | None:
    """Return the times of searches or writes. None if the cluster has had none."""
    pieces: list[list[tuple[float, float]]] = []
    last_s = -math.inf
    for point in series.points:
        value, at = None if point.load is None else mean(point.load), point.at.timestamp()
        if value is not None:
            if at - last_s > GAP_STEPS * series.step_s:
                pieces.append([])
            pieces[-1].append((at, value))
        last_s = -math.inf if value is None else at
    if not pieces:
        return None
    before, present = mean(series.before or Served()), mean(now or Served())
    peak_at, peak = max((point for piece in pieces for point in piece), key=lambda point: point[1])
    top = round_up(1.4 * max(peak, before or 0))
    note = "" if before is None else text("{} before", ms(before))
    return Curve(
        name=name,
        now="" if present is None else ms(present),
        path=axis.path(pieces, top),
        note=note,
        words=text("{}: at most {}. {}", name, ms(peak), note),
        level="" if before is None else f"{100 - 100 * before / top:.1f}%",
        peak=(f"{min(max(100 * axis.share(peak_at), 3), 97):.1f}%", f"{92 - 100 * peak / top:.0f}%", ms(peak)),
    )


def growth(name: str, axis: Axis, done: Points, expected: Points, *, now: str, note: str) -> Curve:
    """Return a number that only grows, and how it should go on."""
    top = round_up(1.05 * max(value for _, value in (*done, *expected)))
    forecast = axis.path([expected], top) if len(expected) > 1 else ""
    return Curve(name, now, axis.path([done], top), note, text("{}: {} so far. {}", name, now, note), forecast)
