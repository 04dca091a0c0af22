"""Parser for time zones: an IANA name such as `Europe/Berlin`, or an offset such as `+02:00` or `UTC+2`."""

import re
from contextlib import suppress
from datetime import UTC, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from shardlift.model.values import InvalidValueError, require_short_input

_EAST_MAX_H = 14
_WEST_MAX_H = 12
_ZONE_DEPTH_MAX = 3  # as in posix/America/Argentina/Salta
_OFFSET = re.compile(r"(?:UTC)?([+-])(\d{1,2})(?::([0-5]\d))?", re.IGNORECASE | re.ASCII)


def parse_time_zone(name: str) -> tzinfo:
    """Parse a time zone from an IANA name or a UTC offset. Raises InvalidValueError."""
    text = require_short_input(name)
    if text.upper() == "UTC":
        return UTC
    if offset := _OFFSET.fullmatch(text):
        delta = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0))
        if delta <= timedelta(hours=_WEST_MAX_H if offset[1] == "-" else _EAST_MAX_H):
            return timezone(-delta if offset[1] == "-" else delta)
    if text.count("/") <= _ZONE_DEPTH_MAX:  # ZoneInfo tries to import a package for each part of the name
        with suppress(OSError, ValueError, LookupError):  # an unknown name, a directory, or a path outside the database
            return ZoneInfo(text)
    raise InvalidValueError(f"{text!r} is not a time zone", "write Europe/Berlin or +02:00")


def normalize_time_zone(name: str) -> str:
    """Return the canonical time zone name that `Window` stores, such as `Europe/Berlin`, `UTC` or `+02:00`."""
    zone = parse_time_zone(name)
    return zone.key if isinstance(zone, ZoneInfo) else str(zone).removeprefix("UTC") or "UTC"
