"""Parser for weekly time ranges.

Examples: `mon-fri 22:00-04:00 Europe/Berlin`, `22h30-4h`, `Sat 22:00 - Mon 06:00`, `T22:00Z/PT6H`.
"""

import re
from dataclasses import dataclass

from shardlift.model.values import InvalidValueError, require_short_input
from shardlift.model.values.days import DAYS, EVERY_DAY, parse_days
from shardlift.model.values.numbers import parse_duration
from shardlift.model.values.zones import normalize_time_zone

DAY_MIN = 24 * 60
_WEEK_MIN = len(DAYS) * DAY_MIN
_HOUR_MIN = 60
_NOON_H = 12
_EXAMPLE = '"mon-fri 01:00-05:00 Europe/Berlin"'

_TIME = r"(?:\d{1,2}(?::\d\d)?(?:[ap]m)?|\d{1,2}h(?:\d\d)?|midnight)"
_WINDOW = re.compile(
    rf"""
    (?:(?P<days>[a-z][a-z\ ,/.-]{{0,80}}?)\ )?
    (?:
        all\ day
      | (?P<begin>{_TIME})\ ?-\ ?(?:(?P<end_day>[a-z]{{3}})\ )?(?P<end>{_TIME})
      | (?P<start>{_TIME})\ for\ (?P<span>(?:\d[\d.,]{{0,5}}\ ?)?[a-z]\w{{0,20}})
      | t(?P<iso_start>\d\d:\d\d)(?P<utc>z)?/(?P<iso_span>p\w{{1,20}})
    )
    (?:\ (?P<zone>\S+))?
    """,
    re.IGNORECASE | re.ASCII | re.VERBOSE,
)
_TIME_12_HOUR = re.compile(r"(1[0-2]|0?[1-9])(?::([0-5]\d))?([ap]m)")
_TIME_24_HOUR = re.compile(r"(\d\d(?=:)|\d{1,2}(?=h))[:h]([0-5]\d)?")


@dataclass(frozen=True, slots=True)
class WeeklyHours:
    """A weekly time range on `days` (0 is Monday), in minutes since midnight. The time zone is empty if not given."""

    days: frozenset[int]
    begin_min: int
    end_min: int
    zone: str

    def __str__(self) -> str:
        on = "daily" if self.days == EVERY_DAY else ",".join(DAYS[day] for day in sorted(self.days))
        return f"{on} {_format_time(self.begin_min)}-{_format_time(self.end_min)} {self.zone}".rstrip()


def parse_weekly_hours(text: str) -> tuple[WeeklyHours, ...]:
    """Parse days (every day by default), times and a time zone into weekly ranges. Raises InvalidValueError.

    The result has several ranges if they are separated by semicolons, or if a range is longer than a day.
    """
    parts = [" ".join(part.split()) for part in require_short_input(text).split(";")]
    return tuple(hours for part in dict.fromkeys(parts) for hours in _parse_window(part))


def _parse_window(text: str) -> tuple[WeeklyHours, ...]:
    match = _WINDOW.fullmatch(text)
    if match is None:
        raise InvalidValueError(f"{text!r} does not have the form [DAYS] START-END [ZONE]", f"write it as {_EXAMPLE}")
    on = parse_days(match["days"] or "daily")
    zone = _resolve_time_zone(match["utc"] and "UTC", match["zone"])
    if start := match["start"] or match["iso_start"]:
        length_min = _parse_duration_minutes(match["span"] or match["iso_span"])
        return _split_into_days(on, _parse_start_time(start), length_min, zone)
    if not match["begin"]:
        return (WeeklyHours(on, 0, DAY_MIN, zone),)
    hours = WeeklyHours(on, *_parse_time_range(match["begin"].lower(), match["end"].lower()), zone)
    return _expand_multi_day_range(text, hours, parse_days(match["end_day"])) if match["end_day"] else (hours,)


def _resolve_time_zone(start_zone: str | None, end_zone: str | None) -> str:
    names = sorted({normalize_time_zone(name) for name in (start_zone, end_zone) if name})
    if names[1:]:
        raise InvalidValueError(f"it contains two time zones, {' and '.join(names)}", "specify one, at the end")
    return names[0] if names else ""


def _parse_duration_minutes(text: str) -> int:
    minutes = parse_duration(text, "m")
    if not 0 < minutes <= _WEEK_MIN or minutes != int(minutes):
        raise InvalidValueError(f"a window cannot last {text.strip()}", "specify whole minutes, up to a week")
    return int(minutes)


def _expand_multi_day_range(text: str, typed: WeeklyHours, last: frozenset[int]) -> tuple[WeeklyHours, ...]:
    on = typed.days
    begin = typed.begin_min
    end = typed.end_min
    zone = typed.zone
    if len(on) != 1 or len(last) != 1:
        raise InvalidValueError(
            f"{text!r} has an end day, so it needs exactly one start day and one end day",
            'write "fri 22:00 - mon 06:00", or only the start days: "mon-fri 22:00-04:00"',
        )
    length_min = ((min(last) - min(on)) * DAY_MIN + end - begin) % _WEEK_MIN or _WEEK_MIN
    if on == last and end <= begin:
        raise InvalidValueError(
            f"{text!r} could end on the next day or in the next week", 'write "sat 22:00 - sun 04:00", with the end day'
        )
    return _split_into_days(on, begin, length_min, zone)


def _split_into_days(on: frozenset[int], begin: int, length_min: int, zone: str) -> tuple[WeeklyHours, ...]:
    """Split a range longer than 24 hours into its first day, full days and last day. Shorter ranges stay intact."""
    ahead, end = divmod(begin + length_min, DAY_MIN)
    if length_min <= DAY_MIN:
        return (WeeklyHours(on, begin, end or DAY_MIN, zone),)
    parts = (
        WeeklyHours(on if begin else frozenset(), begin, DAY_MIN, zone),
        WeeklyHours(_shift_days(on, *range(1 if begin else 0, ahead)), 0, DAY_MIN, zone),
        WeeklyHours(_shift_days(on, ahead) if end else frozenset(), 0, end, zone),
    )
    return tuple(part for part in parts if part.days)


def _shift_days(on: frozenset[int], *steps: int) -> frozenset[int]:
    return frozenset((day + step) % len(DAYS) for day in on for step in steps)


def _format_time(minute: int) -> str:
    return f"{minute // _HOUR_MIN:02}:{minute % _HOUR_MIN:02}"


def _parse_time_range(first: str, last: str) -> tuple[int, int]:
    """Return the start and end of a range in minutes since midnight."""
    begin = _parse_start_time(first)
    end = _parse_time(last)
    if last != "midnight" and first.endswith("m") != last.endswith("m"):  # as in 10pm-11:00
        raise InvalidValueError(f"{first}-{last} mixes the 12-hour and 24-hour clocks", "write 22:00-04:00 or 10pm-4am")
    return begin, end


def _parse_start_time(text: str) -> int:
    minute = _parse_time(text.lower())
    if minute == DAY_MIN:
        raise InvalidValueError(
            f"a start at {text} could mean the night before or after a day", "write 00:00, with the day that it starts"
        )
    return minute


def _parse_time(text: str) -> int:
    if text == "midnight":
        return DAY_MIN
    if match := _TIME_12_HOUR.fullmatch(text):
        hour = int(match[1]) % _NOON_H + (_NOON_H if match[3] == "pm" else 0)
        return hour * _HOUR_MIN + int(match[2] or 0)
    if match := _TIME_24_HOUR.fullmatch(text):
        minute = int(match[1]) * _HOUR_MIN + int(match[2] or 0)
        if minute <= DAY_MIN:
            return minute
    raise InvalidValueError(f"{text} is not a time of day as HH:MM, or with am or pm", "write 09:00-17:00 or 9am-5pm")
