"""Tests for parsing numbers, percentages, sizes and durations from user input."""

from collections.abc import Callable

import pytest

from shardlift.model.values import InvalidValueError
from shardlift.model.values.numbers import (
    parse_duration,
    parse_number,
    parse_percent,
    parse_rate,
    parse_retention_days,
    parse_size,
)


@pytest.mark.parametrize(
    ("read", "typed", "value"),
    [
        (parse_number, "200", 200),
        (parse_number, " 50,5 ", 50.5),
        (parse_number, "0,125", 0.125),
        (parse_number, "1e3", 1000),
        (parse_number, 7, 7),
        (parse_percent, "85", 85),
        (parse_percent, "85%", 85),
        (parse_percent, "85,5 %", 85.5),
        (parse_percent, "0.85%", 0.85),
        (parse_percent, 0, 0),
        (parse_percent, 0.001, 0.001),  # no node meets this limit, whether it is a fraction or a percentage
        (parse_percent, 1, 1),
        (parse_duration, "900", 900),
        (parse_duration, "15m", 900),
        (parse_duration, "15 min", 900),
        (parse_duration, "1h30m", 5400),
        (parse_duration, "1 hour 30 minutes", 5400),
        (parse_duration, "2 days", 172_800),
        (parse_duration, "1,5h", 5400),
        (parse_duration, "500ms", 0.5),
        (parse_size, "1024", 1024),
        (parse_size, "1g", 2**30),
        (parse_size, "1GB", 2**30),
        (parse_size, "1 GiB", 2**30),
        (parse_size, "1,5TB", 3 * 2**39),
        (parse_size, "512M", 2**29),
        (parse_retention_days, "1440M", 1),
        *((parse_size, typed, 2**31) for typed in ("2Gi", "2 gigabytes", "2 048 MiB")),
        *((parse_number, typed, 10_000) for typed in ("10 000", "10\u202f000")),
        (parse_number, "1 234,5", 1234.5),
        (parse_number, "1.500", 1.5),
        (parse_percent, "85\u202f%", 85),
        *((parse_duration, typed, 900) for typed in ("PT15M", "pt15m", "15M", "00:15:00", ".25h", "PT0,25H")),
        *((parse_duration, typed, 5400) for typed in ("P0DT1H30M", "1h29m60s")),
        *((parse_duration, typed, 604_800) for typed in ("1w", "P1W", "1 week")),
        (parse_duration, "500000micros", 0.5),
        *((parse_rate, typed, 0.5) for typed in ("0,5", "0.5/s", "30/min")),
        *((parse_retention_days, typed, 183) for typed in ("183", "183 days", "6 months", "P6M", "0.5y")),
    ],
)
def test_number_with_unit_is_parsed(read: Callable[[object], float], typed: object, value: float) -> None:
    assert read(typed) == value


def test_number_without_unit_uses_default_unit() -> None:
    assert [parse_duration(text, "ms") for text in ("200", "200ms", "0.2s")] == [200, 200, 200]
    assert [parse_size(text, "mib") for text in ("1024", "1024MiB", "1g")] == [1024, 1024, 1024]


@pytest.mark.parametrize(
    ("read", "typed", "problem"),
    [
        (parse_number, "fast", "'fast' is not a number"),
        (parse_number, "", "'' is not a number"),
        (parse_number, "nan", "is not a number"),
        *((parse_number, typed, "is not a number") for typed in ("1,000,000", "1.000.000", "1.234,5", "1,234.5")),
        (parse_number, True, "is not a number"),
        (parse_number, "1,000", "1,000 could mean 1000 or 1.000"),
        (parse_percent, "0.85", "0.85 is less than one percent: did you mean 85?; write 85, or 0.85%"),
        (parse_percent, 0.07, "did you mean 7?"),
        (parse_size, "9" * 250 + "e99", "is not a number"),
        (parse_percent, "101", "101 is not a percentage"),
        (parse_percent, "-1%", "-1% is not a percentage"),
        (parse_duration, "15x", "'15x' is not a duration; write it as"),
        (parse_duration, "15m 3", "is not a duration"),
        (parse_duration, "1:30", "could mean 1h30m or 1m30s"),
        (parse_duration, "1h30", "could mean 1h30m or 1h30s"),
        (parse_duration, "1,500s", "could mean 1500 or 1.500"),
        (parse_duration, "PT", "is not a duration"),
        (parse_duration, "-5m", "is not a duration"),
        (parse_duration, "1 5m", "is not a number"),
        (parse_retention_days, "6M", "could mean 6min or 6months"),
        (parse_retention_days, "1.5 days", "is not a whole number of days"),
        (parse_rate, "5/apple", "is not a number"),
        (parse_size, "much", "'much' is not a size; write it as"),
        (parse_size, "5 apples", "is not a size"),
    ],
)
def test_invalid_or_ambiguous_number_is_rejected(read: Callable[[object], float], typed: object, problem: str) -> None:
    with pytest.raises(InvalidValueError) as refused:
        read(typed)
    assert problem in str(refused.value)
