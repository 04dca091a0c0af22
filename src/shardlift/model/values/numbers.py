"""Numbers with their units: `50,5`, `85%`, `1g`, `1h 30min`."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping

from shardlift.model.values import WrongValueError, short, tidy

_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}(,\d{3})+")
_PLAIN = re.compile(r"[-+.,\d]+(e\d+)?")
_PART = re.compile(r"(?<!\d)(\d+(?:[.,]\d+)?)\s*([a-z]+)\s*", re.ASCII)
_PARTS = re.compile(f"({_PART.pattern})+", re.ASCII)
_POWERS = ("", "k", "m", "g", "t", "p")
_BYTES = {f"{power}{end}": 1024.0**number for number, power in enumerate(_POWERS) for end in ("", "b", "ib")}
_BYTES |= {"byte": 1.0, "bytes": 1.0}
_SECONDS = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86_400.0),
}


def number(value: object) -> float:
    """Return a number. A comma is a decimal one: `50,5`. Raises WrongValueError, also for `1,000`."""
    text = short(value)
    if _THOUSANDS.fullmatch(text):
        raise WrongValueError(
            f"{text} can mean {text.replace(',', '')} or {text.replace(',', '.', 1)}", "write it without a comma"
        )
    try:
        found = math.nan if isinstance(value, bool) else float(text.replace(",", "."))
    except ValueError:
        found = math.nan
    if not math.isfinite(found):
        raise WrongValueError(f"{text!r} is not a number", "write it as 200 or 50.5")
    return found


def percent(value: object) -> float:
    """Return a percentage: `85`, `85%`, `85 percent`. Raises WrongValueError, also for `0.85` without a sign."""
    text = short(value).lower()
    digits = re.sub(r"(%|percent)$", "", text)
    found = number(digits)
    if digits == text and 1 <= found * 100 < 100:  # noqa: PLR2004  (a share, as the engines' settings take it)
        raise WrongValueError(
            f"{text} is less than one percent: do you mean {found * 100:g}?", f"write {found * 100:g}, or {text}%"
        )
    if not 0 <= found <= 100:  # noqa: PLR2004  (that is what a percentage is)
        raise WrongValueError(f"{tidy(value)} is not a percentage", "write a number from 0 to 100, such as 85%")
    return found


def size(value: object, unit: str = "b") -> int:
    """Return a size in `unit`, rounded down. A number without a unit is in `unit`. All units are powers of 1024.

    Raises WrongValueError.
    """
    return int(_sum(value, _BYTES, unit, "a size", "50GiB, 512m or 0"))


def duration(value: object, unit: str = "s") -> float:
    """Return a time span in `unit`. A number without a unit is in `unit`. Raises WrongValueError."""
    return _sum(value, _SECONDS, unit, "a time span", "90s, 15m, 1h30m or 2 days")


def whole_days(value: object) -> int:
    """Return a time span in days. Raises WrongValueError."""
    days = duration(value, "d")
    if days != int(days):
        raise WrongValueError(f"{tidy(value)!r} is not a whole number of days", "write it as 30 or 30d")
    return int(days)


def _sum(value: object, units: Mapping[str, float], unit: str, what: str, examples: str) -> float:
    """Add up the parts of a text such as `1h 30m`."""
    text = short(value).lower()
    if _PLAIN.fullmatch(text):
        return number(text)
    parts = _PART.findall(text)
    if not _PARTS.fullmatch(text) or any(name not in units for _, name in parts):
        raise WrongValueError(f"{tidy(value)!r} is not {what}", f"write it as {examples}")
    return sum(number(count) * units[name] for count, name in parts) / units[unit]
