"""Days, times of the day and time zones: `Fri, Sat 10pm-4am europe/berlin`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, timedelta, timezone, tzinfo
from functools import cache
from zoneinfo import ZoneInfo, available_timezones

from shardlift.model.values import WrongValueError, short, tidy

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_SHORTEST = 3
_MIDNIGHT_MIN = 24 * 60
_NOON_H = 12
_EAST_MAX_H, _WEST_MAX_H = 14, 12
_EVERY = frozenset(range(len(DAYS)))
_GROUPS = {
    **dict.fromkeys(("daily", "day", "everyday", "nightly", "night", "always"), _EVERY),
    **dict.fromkeys(("weekday", "weekdays", "workday", "workdays"), frozenset(range(5))),
    **dict.fromkeys(("weekend", "weekends"), frozenset({5, 6})),
}
_EXAMPLE = '"mon-fri 01:00-05:00 Europe/Berlin"'

_DASH = re.compile(r"(?<!\s)\s+(?:to|until|through)\s+|(?:(?<!\s)\s+)?[-\u2010-\u2015\u2212]\s*", re.IGNORECASE)
_FILLER = re.compile(r"\b(?:every|each|on|from|and)\b|[\s,;&+]+", re.IGNORECASE)
_TIME = r"(\d{1,2})(?:[:.]?(\d{2}))?\s*([ap]m)?"
_TIMES = re.compile(rf"(?<![\w:.-]){_TIME}-{_TIME}(?![\w:.])", re.IGNORECASE | re.ASCII)
_OFFSET = re.compile(r"(?:UTC|GMT|Z)?(?:([+-])(\d{1,2})(?::?([0-5]\d))?)?", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True, slots=True)
class Hours:
    """Hours of the week: on `days` (0 is Monday), in minutes of the day. `zone` is empty if the text names none."""

    days: frozenset[int]
    begin_min: int
    end_min: int
    zone: str


def hours(text: str) -> Hours:
    """Return the hours of a text: days (else every day), times, and a time zone. Raises WrongValueError."""
    plain = _DASH.sub("-", short(text))
    found = _TIMES.search(plain)
    if found is None and re.search(r"\d[^-\d]*-[a-z]", plain, re.IGNORECASE):
        raise WrongValueError(
            f"{tidy(text)!r} names a day for its end, and a window has at most 24 hours",
            'name only the days on which it begins: "fri 22:00-04:00"',
        )
    if found is None:
        raise WrongValueError(f"{tidy(text)!r} does not say from when until when", f"write it as {_EXAMPLE}")
    before, after = plain[: found.start()], plain[found.end() :].strip(" ()")
    if not before and after and _are_days(after.split()[0]):
        before, _, after = after.partition(" ")
    begin, end = _clock(found)
    return Hours(days(before), begin % _MIDNIGHT_MIN, end, zone_name(after) if after else "")


def days(text: str) -> frozenset[int]:
    """Return the days of `Fri, Sat`, `fri-mon` or `weekdays`; every day for an empty text. Raises WrongValueError."""
    parts = filter(None, _FILLER.split(_DASH.sub("-", short(text)).lower()))
    return frozenset(day for part in parts for day in _GROUPS.get(part) or _range(part)) or _EVERY


def zone(name: str) -> tzinfo:
    """Return the time zone of `Europe/Berlin`, `berlin`, `UTC`, `GMT+2` or `+0200`. Raises WrongValueError."""
    word = re.sub(r"(?:(?<!\s)\s+)?([+/-])\s*", r"\1", short(name)).replace(" ", "_")
    offset = _OFFSET.fullmatch(word)
    if word and offset is not None:
        ahead = timedelta(hours=int(offset[2] or 0), minutes=int(offset[3] or 0))
        if ahead <= timedelta(hours=_WEST_MAX_H if offset[1] == "-" else _EAST_MAX_H):
            return timezone(-ahead if offset[1] == "-" else ahead) if ahead else UTC
    try:
        return ZoneInfo(word)
    except (OSError, ValueError, LookupError):  # an unknown name, a folder's name, or one that leads out of the folder
        known = _zones().get(word.lower(), ())
    if len(known) == 1:
        return ZoneInfo(known[0])
    raise WrongValueError(
        f"{tidy(name)!r} is no time zone", f"write {known[0] if known else 'Europe/Berlin or +02:00'}"
    )


def zone_name(name: str) -> str:
    """Return the name in the one form that `Window` keeps: `Europe/Berlin`, `UTC` or `+02:00`."""
    found = zone(name)
    return found.key if isinstance(found, ZoneInfo) else str(found).removeprefix("UTC") or "UTC"


@cache
def _zones() -> dict[str, tuple[str, ...]]:
    """Return the names of all time zones, by the whole name in lower case, and by that of the city."""
    found: dict[str, tuple[str, ...]] = {}
    for name in sorted(available_timezones()):
        city = name.lower().rpartition("/")[2]
        found[city] = (*found.get(city, ()), name)
    return found | {name.lower(): (name,) for name in available_timezones()}


def _range(part: str) -> frozenset[int]:
    """Return the days of `fri`, or of `fri-mon`, which goes over the end of the week."""
    named = [_day(name) for name in part.split("-")]
    found = frozenset((named[0] + step) % len(DAYS) for step in range((named[-1] - named[0]) % len(DAYS) + 1))
    if named[2:] and found != {*named}:  # `fri-sat-sun` has only one meaning
        words = [DAYS[day][:_SHORTEST] for day in named]
        raise WrongValueError(
            f"{part!r} can be a list of days or a range", f"write {','.join(words)} or {words[0]}-{words[-1]}"
        )
    return found


def _are_days(word: str) -> bool:
    try:
        return bool(days(word.partition("-")[0] or word))
    except WrongValueError:
        return False


def _day(name: str) -> int:
    word = name.rstrip(".").removesuffix("s")  # fridays, thurs
    for number, day in enumerate(DAYS):
        if len(word) >= _SHORTEST and day.startswith(word):
            return number
    raise WrongValueError(f"{name!r} is not a day", "write days as mon-fri, sat,sun, weekdays or weekend")


def _clock(found: re.Match[str]) -> tuple[int, int]:
    """Return begin and end in minutes of the day.

    `1-5` can be a night or an afternoon. Only `am`, `pm`, a leading zero or an hour above twelve shows what it is.
    """
    times = (found.group(1, 2, 3), found.group(4, 5, 6))
    sure = [bool(half) or hour.startswith("0") or int(hour) > _NOON_H for hour, _, half in times]
    by_24 = any(known and not half for known, (_, _, half) in zip(sure, times, strict=True))
    whole = all(minute and len(hour) == len("10") and not half for hour, minute, half in times)
    if not (all(sure) or by_24 or whole):
        raise WrongValueError(
            f"{found[0]} can be in the morning or in the evening", "write it as 09:00-17:00, or as 9am-5pm"
        )
    begin, end = (_minute(hour, minute or "00", half) for hour, minute, half in times)
    return begin, end


def _minute(hour: str, minute: str, half: str | None) -> int:
    at = int(hour) * 60 + int(minute)
    right = int(minute) < 60 and at <= _MIDNIGHT_MIN  # noqa: PLR2004  (minutes in an hour)
    if half:
        right = right and 1 <= int(hour) <= _NOON_H
        at = (int(hour) % _NOON_H + (_NOON_H if half.lower() == "pm" else 0)) * 60 + int(minute)
    if not right:
        raise WrongValueError(f"{hour}:{minute}{half or ''} is not a time of the day", "write times as 22:00-04:00")
    return at
