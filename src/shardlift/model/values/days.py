"""Parser for days of the week, such as `sat,sun`, `Mon..Fri` or `weekdays except fri`."""

import re

from shardlift.model.values import InvalidValueError, require_short_input

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
EVERY_DAY = frozenset(range(len(DAYS)))
_GROUPS = {"daily": EVERY_DAY, "weekdays": frozenset(range(5)), "weekend": frozenset({5, 6})}
_REMEDY = "write days as mon-fri, sat,sun, weekdays or weekend"


def parse_days(text: str) -> frozenset[int]:
    """Parse days into their numbers, where 0 is Monday. Raises InvalidValueError."""
    included, *excluded = require_short_input(text).lower().split(" except ", 1)
    days = _parse_day_list(included).difference(*map(_parse_day_list, excluded))
    if not days:
        raise InvalidValueError(f"{text.strip()!r} excludes every day", _REMEDY)
    return days


def _parse_day_list(text: str) -> frozenset[int]:
    parts = [part.strip() for part in re.split("[,/]", text)]
    return frozenset(day for part in parts for day in _GROUPS.get(part) or _parse_day_range(part))


def _parse_day_range(part: str) -> frozenset[int]:
    """Parse a single day or a range, which may wrap around the end of the week, as in `fri-mon`."""
    names = re.split(r"-|\.\.", part, maxsplit=1)
    if not set(names) <= set(DAYS):
        raise InvalidValueError(f"{part!r} is not a day or a range of days", _REMEDY)
    first = DAYS.index(names[0])
    count = (DAYS.index(names[-1]) - first) % len(DAYS) + 1
    return frozenset((first + step) % len(DAYS) for step in range(count))
