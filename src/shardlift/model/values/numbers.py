"""Parsers for numbers with units, such as `50,5`, `85%`, `500Mi`, `1h30m`, `PT15M` or `30/min`."""

import math
import re
from collections.abc import Mapping

from shardlift.model.values import InvalidValueError, require_short_input, strip_input

_AMBIGUOUS_COMMA = re.compile(r"[+-]?[1-9]\d{0,2},\d{3}")
_GROUPED = re.compile(r"[+-]?[1-9]\d{0,2}(?: \d{3}){1,20}(?:[.,]\d+)?")
_PLAIN = re.compile(r"[-+.,\d ]+(e[+-]?\d+)?")
_PART = re.compile(r"([\d.,][\d., ]{0,40})([a-z]{1,20}) ?")
_ISO_NUMBER = r"(?:(\d{1,20}(?:[.,]\d{1,20})?)"
_ISO = re.compile(
    rf"p{_ISO_NUMBER}y)?{_ISO_NUMBER}m)?{_ISO_NUMBER}w)?{_ISO_NUMBER}d)?"
    rf"(?:t{_ISO_NUMBER}h)?{_ISO_NUMBER}m)?{_ISO_NUMBER}s)?)?"
)
_ISO_UNITS = ("y", "month", "w", "d", "h", "m", "s")
_STOPWATCH = re.compile(r"(\d{1,4}):([0-5]\d)(?::([0-5]\d))?")
_BARE_END = re.compile(r"(\d{1,4}) ?h ?([0-5]?\d)")

_BYTES = dict.fromkeys(("b", "byte", "bytes"), 1.0) | {
    name: 1024.0**power
    for power, word in enumerate(("kilo", "mega", "giga", "tera", "peta"), 1)
    for name in (word[0], f"{word[0]}b", f"{word[0]}i", f"{word[0]}ib", f"{word}byte", f"{word}bytes")
}
_DAY_S = 86_400.0
_YEAR_S = 365.25 * _DAY_S  # as in systemd.time(7)
_SECONDS = {
    "nanos": 1e-9,  # the engines' settings use this unit and the next
    "micros": 1e-6,
    "ms": 0.001,
    **dict.fromkeys(("s", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), _DAY_S),
    **dict.fromkeys(("w", "week", "weeks"), 7 * _DAY_S),
    **dict.fromkeys(("month", "months"), _YEAR_S / 12),
    **dict.fromkeys(("y", "year", "years"), _YEAR_S),
}


def parse_number(value: object) -> float:
    """Parse a number such as `50,5` or `10 000`.

    Raises InvalidValueError if it is invalid or ambiguous, like `1,500`.
    """
    text = " ".join(require_short_input(value).split())
    if _AMBIGUOUS_COMMA.fullmatch(text):
        raise InvalidValueError(
            f"{text} could mean {text.replace(',', '')} or {text.replace(',', '.')}", "write it without a comma"
        )
    digits = (text.replace(" ", "") if _GROUPED.fullmatch(text) else text).replace(",", ".")
    try:
        number = math.nan if isinstance(value, bool) else float(digits)
    except ValueError:
        number = math.nan
    if not math.isfinite(number):
        raise InvalidValueError(f"{text!r} is not a number", "write it as 200 or 50.5")
    return number


def parse_percent(value: object) -> float:
    """Parse a percentage such as `85` or `85%`.

    Raises InvalidValueError if it is invalid or ambiguous, like `0.85` without a percent sign.
    """
    text = require_short_input(value).lower()
    digits = text.removesuffix("%")
    percent = parse_number(digits)
    if digits == text and 1 <= percent * 100 < 100:  # noqa: PLR2004  (looks like a ratio, as in engine settings)
        raise InvalidValueError(
            f"{text} is less than one percent: did you mean {percent * 100:g}?", f"write {percent * 100:g}, or {text}%"
        )
    if not 0 <= percent <= 100:  # noqa: PLR2004  (the range of a percentage)
        raise InvalidValueError(
            f"{strip_input(value)} is not a percentage", "write a number from 0 to 100, such as 85%"
        )
    return percent


def parse_rate(value: object) -> float:
    """Convert a rate such as `5`, `5/s` or `30/min` to events per second. Raises InvalidValueError."""
    count, _, unit = _normalize_text(value).partition("/")
    return parse_number(count) / _SECONDS[unit] if unit in _SECONDS else parse_number(value)


def parse_size(value: object, unit: str = "b") -> int:
    """Parse a size and convert it to `unit`, rounding down.

    A bare number is already in `unit`. All units are powers of 1024. Raises InvalidValueError.
    """
    size = _sum_quantities(_normalize_text(value), _BYTES, unit)
    if size is None:
        raise InvalidValueError(f"{strip_input(value)!r} is not a size", "write it as 50GiB, 512m or 0")
    return int(size)


def parse_duration(value: object, unit: str = "s") -> float:
    """Parse a duration and convert it to `unit`, which also applies to a bare number. Raises InvalidValueError."""
    text = _normalize_text(value)
    if (iso := _ISO.fullmatch(text)) and any(iso.groups()):
        counts = zip(iso.groups(), _ISO_UNITS, strict=True)
        return sum(float(count.replace(",", ".")) * _SECONDS[name] for count, name in counts if count) / _SECONDS[unit]
    if watch := _STOPWATCH.fullmatch(text):
        if not watch[3]:
            raise _make_ambiguity_error(value, f"{int(watch[1])}h{watch[2]}m", f"{int(watch[1])}m{watch[2]}s")
        text = "{}h{}m{}s".format(*watch.groups())
    if bare := _BARE_END.fullmatch(text):  # systemd treats the trailing number as seconds
        raise _make_ambiguity_error(value, f"{bare[1]}h{bare[2]}m", f"{bare[1]}h{bare[2]}s")
    seconds = _sum_quantities(text, _SECONDS, unit)
    if seconds is None:
        raise InvalidValueError(f"{strip_input(value)!r} is not a duration", "write it as 90s, 15m, 1h30m or 2 days")
    return seconds


def parse_retention_period(value: object, unit: str = "s") -> float:
    """Parse a retention period and convert it to `unit`.

    This works like `parse_duration`, but rejects a value such as `6M` as ambiguous. The user may mean minutes, whereas
    systemd uses `M` for months.
    """
    if match := re.fullmatch(r"([\d.,]+) ?M", require_short_input(value)):
        raise _make_ambiguity_error(value, f"{match[1]}min", f"{match[1]}months")
    return parse_duration(value, unit)


def parse_retention_days(value: object) -> int:
    """Parse a retention period in whole days. Months and years are rounded up. Raises InvalidValueError."""
    days = parse_duration(value, "d")
    if days != int(days):  # accept `1440M` as one day, because 120 years is implausible
        days = parse_retention_period(value, "d")
    if days != int(days) and not re.search(r"mo|(?<!a)y|^p\d{1,9}m", _normalize_text(value)):
        raise InvalidValueError(f"{strip_input(value)!r} is not a whole number of days", "write it as 30 or 30d")
    return math.ceil(days)


def _make_ambiguity_error(value: object, meaning: str, other: str) -> InvalidValueError:
    return InvalidValueError(f"{strip_input(value)!r} could mean {meaning} or {other}", "specify which one you mean")


def _normalize_text(value: object) -> str:
    return " ".join(require_short_input(value).lower().split())


def _sum_quantities(text: str, units: Mapping[str, float], unit: str) -> float | None:
    """Sum the parts of a value such as `1h 30m`, or return None if any part is not recognized."""
    if _PLAIN.fullmatch(text):
        return parse_number(text)
    parts = _PART.findall(text)
    if not parts or _PART.sub("", text) or any(name not in units for _, name in parts):
        return None
    return sum(parse_number(count) * units[name] for count, name in parts) / units[unit]
