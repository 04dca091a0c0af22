"""Which numbers, percentages, sizes and time spans people may type, and what Shardlift reads."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from shardlift.model.values import WrongValueError
from shardlift.model.values.numbers import duration, number, percent, size


@pytest.mark.parametrize(
    ("read", "typed", "value"),
    [
        (number, "200", 200),
        (number, " 50,5 ", 50.5),
        (number, "0,125", 0.125),
        (number, "1e3", 1000),
        (number, 7, 7),
        (percent, "85", 85),
        (percent, "85%", 85),
        (percent, "85,5 %", 85.5),
        (percent, "85 percent", 85),
        (percent, "0.85%", 0.85),
        (percent, 0, 0),
        (percent, 0.001, 0.001),  # no node meets it in either meaning
        (percent, 1, 1),
        (duration, "900", 900),
        (duration, "15m", 900),
        (duration, "15 min", 900),
        (duration, "1h30m", 5400),
        (duration, "1 hour 30 minutes", 5400),
        (duration, "2 days", 172_800),
        (duration, "1,5h", 5400),
        (duration, "500ms", 0.5),
        (size, "1024", 1024),
        (size, "1g", 2**30),
        (size, "1GB", 2**30),
        (size, "1 GiB", 2**30),
        (size, "1,5TB", 3 * 2**39),
        (size, "512M", 2**29),
    ],
)
def test_a_number_is_read_with_its_unit(read: Callable[[object], float], typed: object, value: float) -> None:
    assert read(typed) == value


def test_a_number_without_a_unit_has_that_of_its_setting() -> None:
    assert [duration(text, "ms") for text in ("200", "200ms", "0.2s")] == [200, 200, 200]
    assert [size(text, "mib") for text in ("1024", "1024MiB", "1g")] == [1024, 1024, 1024]


@pytest.mark.parametrize(
    ("read", "typed", "problem"),
    [
        (number, "fast", "'fast' is not a number"),
        (number, "", "'' is not a number"),
        (number, "nan", "is not a number"),
        (number, True, "is not a number"),
        (number, "1,000", "1,000 can mean 1000 or 1.000"),
        (percent, "0.85", "0.85 is less than one percent: do you mean 85?; write 85, or 0.85%"),
        (percent, 0.07, "do you mean 7?"),
        (size, "9" * 250 + "e99", "is not a number"),
        (percent, "101", "101 is not a percentage"),
        (percent, "-1%", "-1% is not a percentage"),
        (duration, "15x", "'15x' is not a time span; write it as"),
        (duration, "15m 3", "is not a time span"),
        (duration, "1:30", "is not a time span"),
        (size, "much", "'much' is not a size; write it as"),
        (size, "5 apples", "is not a size"),
    ],
)
def test_an_unclear_number_is_refused(read: Callable[[object], float], typed: object, problem: str) -> None:
    with pytest.raises(WrongValueError) as refused:
        read(typed)
    assert problem in str(refused.value)
