"""Chart geometry. All positions are percentages of a shared time axis, so a chart fits any width."""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property

from markupsafe import Markup

from shardlift.model.time_series import GAP_STEPS, LoadCounters, TimeSeries
from shardlift.server.web.views.markup import format_iso_seconds
from shardlift.summary.wording import format_ms, format_timespan, text

_STEPS_S = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400, 604_800)
_TICKS_MAX = 8
_PHONE_TICKS_MAX = 3
_NEAR = 0.06
_NEAR_ON_PHONES = 0.2
_EDGE = 0.02
_GAP_SHARE = 0.15  # drawn length of a long wait, as a fraction of the total working time
_TICK_SPACING_MIN = 0.9  # minimum distance between the ticks around a gap, as a fraction of a step
_MINUTE_S = 60
_LONG_S = 21_600
_DAY_S = 86_400
_POINTS_PER_LINE = 10  # short lines keep live updates small, because only changed lines are sent

Points = Sequence[tuple[float, float]]


def round_up(value: float) -> float:
    """Round a value up to a convenient axis limit, so that chart scales rarely change."""
    unit = 10.0 ** math.floor(math.log10(max(value, 0.1)))
    return next(unit * times for times in (1, 1.5, 2, 3, 4, 5, 6, 8, 10) if unit * times >= value)


def _find_gaps(begin: float, end: float, work: Points) -> tuple[Points, float]:
    """Find the long waits that should be compressed on the time axis.

    A wait is long if it lasts longer than all periods of activity combined. Returns those waits, and the length in
    seconds at which each is drawn.
    """
    waits = []
    at = begin
    for first, last in (*sorted(work), (end, end)):
        if first > at:
            waits.append((at, first))
        at = max(at, last)
    work_s = end - begin - sum(last - first for first, last in waits)
    gaps = tuple((first, last) for first, last in waits if 0 < work_s < last - first)
    return gaps, _GAP_SHARE * work_s


@dataclass(frozen=True, slots=True)
class Tick:
    """A tick mark on the time axis.

    page.js uses the timestamp (`at`) and format (`form`) to show the label in the user's time zone. Minor ticks are
    hidden on phones.
    """

    x: str
    label: str
    at: str
    form: str
    minor: bool


@dataclass(frozen=True)
class Axis:
    """A time axis in seconds since the epoch, or since the start of a plan if `relative` is set.

    `gaps` lists the long waits in order. Each is drawn as if it had lasted `gap_s`, to keep the rest readable.
    """

    begin: float
    end: float
    every: float
    now: float | None = None
    relative: bool = False
    gaps: Points = ()
    gap_s: float = 0.0

    @classmethod
    def from_range(
        cls, begin: float, end: float, now: float | None = None, *, relative: bool = False, work: Points = ()
    ) -> Axis:
        """Create an axis with rounded limits, so that it stays stable while a task progresses.

        `work` lists the time spans in which the task was active on at least one node. All other time counts as waiting.
        """
        gaps, gap_s = _find_gaps(begin, end, work)
        length_s = end - begin - sum(last - first - gap_s for first, last in gaps)
        every = next((step for step in _STEPS_S if length_s / step <= _TICKS_MAX), _STEPS_S[-1])
        unit = every / 4 if now is None else every / 2
        return cls(begin // unit * unit, (end // unit + 1) * unit, every, now, relative, gaps, gap_s)

    def to_fraction(self, at: float) -> float:
        return min(max(self._compress_time(at) / self._compress_time(self.end), 0), 1)

    def _compress_time(self, at: float) -> float:
        """Return the seconds since the start of the axis, with long waits shortened to their drawn length."""
        waited = (
            (min(at, last) - first) * (1 - self.gap_s / (last - first)) for first, last in self.gaps if at > first
        )
        return at - self.begin - sum(waited)

    def format_x(self, at: float) -> str:
        return f"{round(100 * self.to_fraction(at), 2):g}%"

    def format_width(self, begin: float, end: float) -> str:
        return f"{max(round(100 * (self.to_fraction(end) - self.to_fraction(begin)), 2), 0.15):g}%"

    @cached_property
    def ticks(self) -> tuple[Tick, ...]:
        edges = (self.begin, *(edge for gap in self.gaps for edge in gap), self.end)
        times: list[float] = []
        for first, last in zip(edges[::2], edges[1::2], strict=True):
            for number in range(math.ceil(first / self.every), math.floor(last / self.every) + 1):
                if (
                    not times
                    or self._compress_time(number * self.every) - self._compress_time(times[-1])
                    >= _TICK_SPACING_MIN * self.every
                ):
                    times.append(number * self.every)
        stride = max(math.ceil(len(times) / _PHONE_TICKS_MAX), 1)
        first_number = 0 if self.gaps else math.ceil(self.begin / self.every)
        return tuple(self._build_tick(at, minor=number % stride > 0) for number, at in enumerate(times, first_number))

    @property
    def _is_multi_day(self) -> bool:
        return bool(self.gaps) and self.end - self.begin > _DAY_S

    def _build_tick(self, at: float, *, minor: bool) -> Tick:
        distance = 1.0 if self.now is None else abs(self.to_fraction(at) - self.to_fraction(self.now))
        if self.relative:
            return Tick(self.format_x(at), format_timespan(at) if at else "start", "", "", minor)
        moment = datetime.fromtimestamp(at, UTC)
        form, pattern = ("seconds", "%H:%M:%S") if self.every < _MINUTE_S else ("clock", "%H:%M")
        form, pattern = ("short-day", "%a %H:%M") if self.every >= _LONG_S or self._is_multi_day else (form, pattern)
        label = "" if distance < _NEAR or not _EDGE <= self.to_fraction(at) <= 1 - _EDGE else f"{moment:{pattern}}"
        return Tick(self.format_x(at), label, format_iso_seconds(moment), form, minor or distance < _NEAR_ON_PHONES)

    def build_svg_path(self, pieces: Iterable[Points], top: float) -> Markup:
        """Build an SVG path with a separate line for each list of points in `pieces`.

        The path is scaled to a box of 1000 by 100 units. `top` is the data value at the upper edge of the box.
        """
        commands = [
            f"{'L' if number else 'M'}{round(1000 * self.to_fraction(at))} {round(100 - 100 * value / top, 1):g}"
            for points in pieces
            for number, (at, value) in enumerate(points if len(points) > 1 else (*points, *points))
        ]
        lines = ("".join(commands[at : at + _POINTS_PER_LINE]) for at in range(0, len(commands), _POINTS_PER_LINE))
        return Markup("\n").join(lines)


@dataclass(frozen=True, slots=True)
class Curve:
    """A line in a chart.

    `current_value`: its current value, or empty if unknown.
    `level`: the height of the dotted baseline.
    `peak`: the x, y and label of its highest point.
    `alt_text`: a text alternative for screen readers.
    """

    name: str
    current_value: str
    path: Markup
    note: str
    alt_text: str
    forecast: str = ""
    level: str = ""
    peak: tuple[str, str, str] | None = None


def build_latency_curve(
    name: str,
    series: TimeSeries,
    mean: Callable[[LoadCounters], float | None],
    axis: Axis,
    now: LoadCounters | None,
    *,
    now_s: float,
) -> Curve | None:
    """Build the curve of search or write latency, or return None if there were no such requests.

    `now` is the current load, which is newer than the stored series. It is added as the last point, so that the end of
    the curve matches the current value in the label.
    """
    samples = [(point.at.timestamp(), point.load) for point in series.points]
    if samples:
        samples.append((now_s, now))
    pieces: list[list[tuple[float, float]]] = []
    last_s = -math.inf
    for at, load in samples:
        value = None if load is None else mean(load)
        if value is not None:
            if at - last_s > GAP_STEPS * series.step_s:
                pieces.append([])
            pieces[-1].append((at, value))
        last_s = -math.inf if value is None else at
    if not pieces:
        return None
    before = mean(series.before or LoadCounters())
    current = mean(now or LoadCounters())
    peak_at, peak = max((point for piece in pieces for point in piece), key=lambda point: point[1])
    top = round_up(1.4 * max(peak, before or 0))
    note = "" if before is None else text("{} before", format_ms(before))
    return Curve(
        name=name,
        current_value="" if current is None else format_ms(current),
        path=axis.build_svg_path(pieces, top),
        note=note,
        alt_text=text("{}: at most {}. {}", name, format_ms(peak), note),
        level="" if before is None else f"{100 - 100 * before / top:.1f}%",
        peak=(
            f"{min(max(100 * axis.to_fraction(peak_at), 3), 97):.1f}%",
            f"{92 - 100 * peak / top:.0f}%",
            format_ms(peak),
        ),
    )


def build_cumulative_curve(name: str, axis: Axis, done: Points, expected: Points, *, now: str, note: str) -> Curve:
    """Build the curve of a running total, with its forecast."""
    top = round_up(1.05 * max(value for _, value in (*done, *expected)))
    forecast = axis.build_svg_path([expected], top) if len(expected) > 1 else ""
    return Curve(
        name, now, axis.build_svg_path([done], top), note, text("{}: {} so far. {}", name, now, note), forecast
    )
