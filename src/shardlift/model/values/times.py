"""Parser for weekly time ranges.

Examples: `Fri, Sat 10pm-4am europe/berlin`, `22h30-4h`, `Sat 22:00 - Mon 06:00`, `T22:00Z/PT6H`.
"""

import re
from dataclasses import dataclass

from shardlift.model.values import InvalidValueError, normalize_ranges, require_short_input
from shardlift.model.values.days import DAYS, EVERY_DAY, is_day_token, parse_days
from shardlift.model.values.numbers import parse_duration
from shardlift.model.values.zones import normalize_time_zone

DAY_MIN = 24 * 60
_WEEK_MIN = len(DAYS) * DAY_MIN
_HOUR_MIN = 60
_NOON_H = 12
_EXAMPLE = '"mon-fri 01:00-05:00 Europe/Berlin"'

_TIME = (
    r"(?:(?:12 ?)?(noon|midday|midnight)"
    r"|(t)?(\d{1,2})(?:([:.hu])?(\d{2})(?::(\d{2}))?)?"
    r"(?: ?(?:([ap])\.? ?m\.?|(h|u|hrs)|uhr|uur|o'clock))?)"
)
_ONE_TIME = re.compile(_TIME, re.IGNORECASE | re.ASCII)
# Not precompiled, because compiling is slow and every command imports this module.
_TIMES = (
    rf"(?<![\w:.-])(?P<begin>{_TIME})(?: ?(?P<zone>z|[a-z]{{3,4}}|\+\d\d:?\d\d))?"
    rf"(?:(?:-(?:(?P<day>[^\d ,-]{{2,10}}),? )?|(?<=:\d\d)\.\.| ?/ ?(?=t?\d\d:))(?P<end>{_TIME})(?=z\b|[^\w:.]|\.?$)"
    r"|(?:/(?=p)| for )(?P<span>p[\d.,wdthms]{2,20}|(?: ?[\d.,]{1,6} ?(?:h|m|d)[a-z]{0,6}){1,3})(?!\w))"
)
_REWRITES = (
    (re.compile(r"\b(?:all|whole) day\b", re.IGNORECASE), "00:00-24:00"),
    (re.compile(r"\bbetween (.{1,20}) and ", re.IGNORECASE), r"\1-"),
    (re.compile(r"(?<=[a-z]{3}):(?=\d\d:)", re.IGNORECASE), " "),  # the AWS format, sat:22:00-sun:04:00
)
_EVERY_DATE = "*-*-*"  # systemd calendar syntax
_DATE = re.compile(r"\b20\d\d-[01]\d-[0-3]\d(?![\d:])|\b\d{1,2}[./]\d{1,2}[./]\d{4}\b")
_CRON = re.compile(r"([\d*,/-]+) ([\d*,/-]+) ([\d*?,/-]+) ([\w*,/-]+) ([\w*?,/-]+)(?: (\S+))?")
_CRON_HOURS = re.compile(r"(\d{1,2})(?:-(\d{1,2}))?")


@dataclass(frozen=True, slots=True)
class WeeklyHours:
    """A weekly time range on `days` (0 is Monday), in minutes since midnight. The time zone is empty if not given."""

    days: frozenset[int]
    begin_min: int
    end_min: int
    zone: str

    def __str__(self) -> str:
        on = "daily" if self.days == EVERY_DAY else ",".join(DAYS[day][:3] for day in sorted(self.days))
        return f"{on} {_format_time(self.begin_min)}-{_format_time(self.end_min)} {self.zone}".rstrip()


@dataclass(frozen=True, slots=True)
class _TimeOfDay:
    """A parsed time of day.

    `is_unambiguous`: whether the input makes clear if the time is AM or PM.
    `is_24_hour`: whether the input uses the 24-hour clock. If so, the other end of the time range is read the same way.
    """

    minute: int
    is_unambiguous: bool = True
    is_24_hour: bool = False
    whole: bool = False  # written in full, like 10:00

    @property
    def interpretations(self) -> tuple[int, ...]:
        return (self.minute,) if self.is_unambiguous else (self.minute, (self.minute + DAY_MIN // 2) % DAY_MIN)


def parse_weekly_hours(text: str) -> tuple[WeeklyHours, ...]:
    """Parse days (every day by default), times and a time zone into weekly ranges. Raises InvalidValueError.

    The result has several ranges if they are separated by semicolons, or if a range is longer than a day.
    """
    parts = require_short_input(text).split(";")
    several = all(re.search(r"\d|all day", part) for part in parts)
    return tuple(
        hours
        for part in (dict.fromkeys(parts) if several else [text])
        for hours in _parse_window(require_short_input(part))
    )


def _parse_window(text: str) -> tuple[WeeklyHours, ...]:
    if _DATE.search(text):
        raise InvalidValueError(f"{text!r} contains a date, but a window repeats every week", f"write it as {_EXAMPLE}")
    plain = normalize_ranges(_convert_cron_expression(" ".join(text.split())).replace(_EVERY_DATE, ""))
    for pattern, replacement in _REWRITES:
        plain = pattern.sub(replacement, plain)
    match = re.search(_TIMES, plain, flags=re.IGNORECASE | re.ASCII)
    if match is None:
        only_days = plain and not re.search(r"\d", plain) and all(map(is_day_token, plain.split()))
        raise InvalidValueError(
            f"{text!r} has no start and end time",
            f'write "{plain} all day", or "{plain} 01:00-05:00"' if only_days else f"write it as {_EXAMPLE}",
        )
    before = plain[: match.start()]
    after = plain[match.end() :].strip(" (),.").split()
    if not before:
        count = next((at for at, token in enumerate(after) if token[0] in "+-" or not is_day_token(token)), len(after))
        before, after = " ".join(after[:count]), after[count:]
    zone = _resolve_time_zone(match["zone"], " ".join(after).strip("()"))
    on = parse_days(before)
    if match["span"]:
        return _split_into_days(
            on,
            _parse_time_range(match["begin"], match["begin"])[0] % DAY_MIN,
            _parse_duration_minutes(match["span"]),
            zone,
        )
    begin, end = _parse_time_range(match["begin"], match["end"])
    if match["day"]:
        return _expand_multi_day_range(text, WeeklyHours(on, begin, end, zone), parse_days(match["day"]))
    is_night = "midnight" in match["begin"].lower() or ("night" in before.lower() and begin < DAY_MIN // 2)
    if is_night and on != EVERY_DAY and end != DAY_MIN:
        first, second = (WeeklyHours(_shift_days(on, ahead), begin, end, zone) for ahead in (0, 1))
        raise InvalidValueError(
            f"{text!r} could mean the night before or after that day", f'write "{first}" or "{second}"'
        )
    return (WeeklyHours(on, begin % DAY_MIN, end, zone),)


def _convert_cron_expression(text: str) -> str:
    """Convert a cron expression that matches whole hours, such as `* 1-4 * * 1-5`, to a time range.

    Text that is not a cron expression is returned unchanged.
    """
    match = _CRON.fullmatch(text)
    if match is None or not {"*", "?"} & {*match.groups()}:
        return text
    minute, hour, *dates, weekdays, zone = match.groups()
    span = _CRON_HOURS.fullmatch("0-23" if hour == "*" else hour)
    if minute not in {"*", "0-59"} or span is None or {*dates} - {"*"} or "/" in weekdays:
        raise InvalidValueError(f"{text!r} is a cron expression, which has no end time", f"write it as {_EXAMPLE}")
    named = re.sub(r"\b[0-7]\b", lambda day: DAYS[int(day[0]) - 1], re.sub(r"\b0-7\b", "*", weekdays))
    return f"{named} {int(span[1]):02}:00-{int(span[2] or span[1]) + 1:02}:00 {zone or ''}"


def _resolve_time_zone(start_zone: str | None, end_zone: str) -> str:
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
    return _split_into_days(_shift_days(on, begin // DAY_MIN), begin % DAY_MIN, length_min, zone)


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
    """Return the start and end of a range in minutes since midnight.

    A range such as `1-5` is ambiguous. It needs `am`, `pm`, a leading zero, an hour above 12, or a notation specific to
    the 24-hour clock.
    """
    begin = _parse_time(first, midnight=0)
    end = _parse_time(last, midnight=DAY_MIN)
    if (
        (begin.is_unambiguous and end.is_unambiguous)
        or begin.is_24_hour
        or end.is_24_hour
        or (begin.whole and end.whole)
    ):
        return begin.minute, end.minute
    if first == last:
        typed = first
        both = [_format_time(start) for start in begin.interpretations]
    else:
        pairs = [(start, other) for start in begin.interpretations for other in end.interpretations]
        pairs.sort(key=lambda pair: (pair[1] - pair[0]) % DAY_MIN or DAY_MIN)
        typed, both = f"{first}-{last}", [f"{_format_time(start)}-{_format_time(other)}" for start, other in pairs[:2]]
    raise InvalidValueError(f"{typed} could be in the morning or in the evening", f"write {' or '.join(both)}")


def _parse_time(text: str, *, midnight: int) -> _TimeOfDay:
    match = _ONE_TIME.fullmatch(text.lower())
    assert match is not None, "the text has already matched _TIMES"
    word, iso, hour, separator, minute, second, am_pm, suffix = match.groups()
    if word:
        return _TimeOfDay(midnight if word == "midnight" else DAY_MIN // 2)
    if second not in {None, "00", "59" if midnight else "00"}:
        raise InvalidValueError(
            f"{text} includes seconds, but a window uses whole minutes", "write times as 22:00-04:00"
        )
    hour_h = int(hour)
    rest_min = int(minute or 0)
    valid = rest_min < _HOUR_MIN and (1 <= hour_h <= _NOON_H or not am_pm)
    if am_pm:
        hour_h = hour_h % _NOON_H + (_NOON_H if am_pm == "p" else 0)
    at = hour_h * _HOUR_MIN + rest_min + (second == "59")  # 23:59:59 is the end of the day
    if not valid or at > DAY_MIN:
        raise InvalidValueError(f"{text} is not a valid time of day", "write times as 22:00-04:00")
    by_24 = not am_pm and bool(hour.startswith("0") or hour_h > _NOON_H or iso or suffix or separator in {"h", "u"})
    return _TimeOfDay(at, by_24 or bool(am_pm), by_24, bool(minute) and len(hour) == len("10") and not am_pm)
