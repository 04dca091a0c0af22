"""Parser for time zones, such as `Europe/Berlin`, `berlin`, `UTC`, `GMT+2` or `+0200`."""

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import cache
from zoneinfo import ZoneInfo, available_timezones

from shardlift.model.values import InvalidValueError, require_short_input, strip_input

_EAST_MAX_H = 14
_WEST_MAX_H = 12
_ZONE_DEPTH_MAX = 3  # as in posix/America/Argentina/Salta
_OFFSET = re.compile(r"(?:UTC|GMT|Z)?(?:([+-])(\d{1,2})(?::?([0-5]\d))?)?", re.IGNORECASE | re.ASCII)
# An abbreviation may cover only half of the year, or be used in several countries. CET, EET, WET, EST and MST are IANA
# zones.
_ABBREVIATIONS = {
    **dict.fromkeys(("cest", "mesz"), ("Europe/Berlin", "+02:00")),
    "mez": ("Europe/Berlin", "+01:00"),
    "eest": ("Europe/Athens", "+03:00"),
    "west": ("Europe/Lisbon", "+01:00"),
    "bst": ("Europe/London", "+01:00"),
    "edt": ("America/New_York", "-04:00"),
    "cdt": ("America/Chicago", "-05:00"),
    "cst": ("America/Chicago", "Asia/Shanghai"),
    "mdt": ("America/Denver", "-06:00"),
    "pdt": ("America/Los_Angeles", "-07:00"),
    "pst": ("America/Los_Angeles", "-08:00"),
    "ist": ("Asia/Kolkata", "Europe/Dublin", "Asia/Jerusalem"),
    "aest": ("Australia/Sydney", "+10:00"),
    "jst": ("Asia/Tokyo",),
    "kst": ("Asia/Seoul",),
    "hkt": ("Asia/Hong_Kong",),
    "sgt": ("Asia/Singapore",),
    "msk": ("Europe/Moscow",),
}


def parse_time_zone(name: str) -> tzinfo:
    """Parse a time zone from a name, city or UTC offset. Raises InvalidValueError."""
    normalized = re.sub(r"(?:(?<!\s)\s+)?([+/-])\s*", r"\1", require_short_input(name)).replace(" ", "_")
    offset = _OFFSET.fullmatch(normalized)
    if normalized and offset is not None:
        delta = timedelta(hours=int(offset[2] or 0), minutes=int(offset[3] or 0))
        if delta <= timedelta(hours=_WEST_MAX_H if offset[1] == "-" else _EAST_MAX_H):
            return timezone(-delta if offset[1] == "-" else delta) if delta else UTC
    if normalized.count("/") <= _ZONE_DEPTH_MAX:  # ZoneInfo tries to import a package for each part of the name
        with suppress(OSError, ValueError, LookupError):  # an unknown name, a directory, or a path outside the database
            return ZoneInfo(normalized)
    known = _ABBREVIATIONS.get(normalized.lower()) or _build_zone_index().get(normalized.lower().replace("-", "_"), ())
    if not known:
        raise InvalidValueError(f"{strip_input(name)!r} is not a time zone", "write Europe/Berlin or +02:00")
    if len({_sample_utc_offsets(parse_time_zone(candidate)) for candidate in known}) > 1:
        raise InvalidValueError(f"{strip_input(name)!r} could mean {' or '.join(known)}", "specify which one you mean")
    return ZoneInfo(known[-1])


def normalize_time_zone(name: str) -> str:
    """Return the canonical time zone name that `Window` stores, such as `Europe/Berlin`, `UTC` or `+02:00`."""
    zone = parse_time_zone(name)
    return zone.key if isinstance(zone, ZoneInfo) else str(zone).removeprefix("UTC") or "UTC"


def _sample_utc_offsets(tz: tzinfo) -> tuple[timedelta | None, ...]:
    """Return a zone's UTC offsets over a year, to detect aliases such as Asia/Istanbul and Europe/Istanbul."""
    return tuple(datetime(2025, month, day, tzinfo=tz).utcoffset() for month in range(1, 13) for day in (1, 15))


@cache
def _build_zone_index() -> dict[str, tuple[str, ...]]:
    """Return all time zone names, keyed by lowercase full name and by city."""
    by_city: dict[str, tuple[str, ...]] = {}
    names = {name: name.lower().replace("-", "_") for name in sorted(available_timezones())}
    for name, normalized in names.items():
        city = normalized.rpartition("/")[2]
        by_city[city] = (*by_city.get(city, ()), name)
    return by_city | {key: (name,) for name, key in names.items()}
