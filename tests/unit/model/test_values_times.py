"""Tests for parsing the days, times and time zones of maintenance windows from user input."""

from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from shardlift.model.policy import Window, describe_window_in_local_time
from shardlift.model.values import InvalidValueError
from shardlift.service.tasks.policies import parse_policy

DAILY = "daily 22:00-04:00 UTC"


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        ("22:00-04:00", DAILY),
        ("22:00 - 04:00", DAILY),
        ("10pm-4am", DAILY),
        ('"22:00-04:00"', DAILY),
        ("22:00-04:00 utc", DAILY),
        ("22:00 for 6h", DAILY),
        ("22:00 for 6 hours", DAILY),
        ("T22:00Z/PT6H", DAILY),
        ("22h30-4h", "daily 22:30-04:00 UTC"),
        ("10pm-midnight", "daily 22:00-24:00 UTC"),
        ("12am-12:30PM", "daily 00:00-12:30 UTC"),
        ("10:00-12:00", "daily 10:00-12:00 UTC"),
        ("all day", "daily 00:00-24:00 UTC"),
        ("Sat, Sun all day Europe/Berlin", "sat,sun 00:00-24:00 Europe/Berlin"),
        ("10pm for 1h30m Europe/Berlin", "daily 22:00-23:30 Europe/Berlin"),
        ("sat T22:00Z/PT6H", "sat 22:00-04:00 UTC"),
        ("mon-fri 22:00-04:00", "mon,tue,wed,thu,fri 22:00-04:00 UTC"),
        ("Mon..Fri 22h30-4h", "mon,tue,wed,thu,fri 22:30-04:00 UTC"),
        ("Mon/Wed/Fri 22:00-04:00", "mon,wed,fri 22:00-04:00 UTC"),
        ("fri-mon 22:00-04:00", "mon,fri,sat,sun 22:00-04:00 UTC"),
        ("weekend 22:00-04:00", "sat,sun 22:00-04:00 UTC"),
        ("weekdays except fri 22:00-04:00", "mon,tue,wed,thu 22:00-04:00 UTC"),
        ("Sat 22:00 - Sun 04:00", "sat 22:00-04:00 UTC"),
        ("22:00-04:00 UTC+2", "daily 22:00-04:00 +02:00"),
        ("22:00-04:00 -3:30", "daily 22:00-04:00 -03:30"),
    ],
)
def test_unambiguous_maintenance_window_is_parsed(typed: str, read: str) -> None:
    assert str(Window.parse(typed)) == read
    assert str(Window.parse(read)) == read


@pytest.mark.parametrize(
    "zone", ["UTC", "+14:00", "+05:45", "-12:00", "CET", "EST5EDT", "Etc/GMT+5", "America/Port-au-Prince"]
)
@pytest.mark.parametrize(("begin_min", "end_min"), [(0, 1440), (1320, 0), (600, 600), (1439, 1)])
def test_stored_window_is_parsed(begin_min: int, end_min: int, zone: str) -> None:
    window = Window(frozenset({0, 1, 2, 3, 4, 6}), begin_min, end_min, zone)
    assert Window.parse(str(window)) == window


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        *(
            (typed, "does not have the form [DAYS] START-END [ZONE]")
            for typed in ("", "mon-fri", "* 1-4 * * 6,0", "2026-12-28 22:00-04:00", "22:00 for 6", "22:00:30-04:00:00")
        ),
        ("mon-fri 22:00 - sat 06:00", "has an end day, so it needs exactly one start day and one end day"),
        ("sat 22:00 - sat 04:00", "could end on the next day or in the next week"),
        ("fri midnight-4am", "could mean the night before or after"),
        ("fri 24:00-04:00", "could mean the night before or after"),
        ("T22:00Z/PT6H Europe/Berlin", "two time zones, Europe/Berlin and UTC"),
        ("T22:00/P2W", "cannot last P2W"),
        ("sun except sun 22:00-04:00", "excludes every day"),
        ("9-5", "9 is not a time of day as HH:MM, or with am or pm; write 09:00-17:00 or 9am-5pm"),
        ("10 for 2h", "10 is not a time of day"),
        ("10:00-4:00", "4:00 is not a time of day"),
        ("10pm-11:00", "mixes the 12-hour and 24-hour clocks"),
        ("25:00-26:00", "25:00 is not a time of day"),
        ("22:60-23:00", "22:60 is not a time of day"),
        ("13pm-4am", "13pm is not a time of day"),
        ("Mon-Wed-Fri 22:00-04:00", "'mon-wed-fri' is not a day or a range of days"),
        ("Samstag 22:00-04:00", "'samstag' is not a day"),
        pytest.param(f"a{' ' * 300}b", "has 302 characters, and the limit is 256", id="long"),
        *(
            (f"22:00-04:00 {zone}", f"'{zone}' is not a time zone")
            for zone in ("berlin", "CEST", "+15", "../etc/passwd", "Europe")
        ),
    ],
)
def test_invalid_or_ambiguous_maintenance_window_is_rejected(typed: str, problem: str) -> None:
    with pytest.raises(InvalidValueError) as refused:
        Window.parse(typed)
    assert problem in str(refused.value)


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        ("fri 22:00 - mon 06:00", ["fri 22:00-24:00", "sat,sun 00:00-24:00", "mon 00:00-06:00"]),
        ("sat 00:00 - mon 00:00", ["sat,sun 00:00-24:00"]),
        ("sat 20:00 for 30h", ["sat 20:00-24:00", "sun 00:00-24:00", "mon 00:00-02:00"]),
        ("mon 22:00-04:00; sun all day", ["mon 22:00-04:00", "sun 00:00-24:00"]),
    ],
)
def test_one_expression_can_expand_to_several_windows(typed: str, read: list[str]) -> None:
    assert [str(window).removesuffix(" UTC") for window in parse_policy(False, {}, [typed]).windows] == read


def test_window_without_time_zone_is_shown_in_local_time() -> None:
    monday, berlin = datetime(2026, 1, 5, tzinfo=UTC), ZoneInfo("Europe/Berlin")
    assert (
        describe_window_in_local_time("22:00-04:00", monday, berlin)
        == "daily 22:00-04:00 UTC is Sun 23:00 to Mon 05:00 local time"
    )
    assert describe_window_in_local_time("fri 22:00-04:00", monday, timezone(timedelta(hours=12))) == (
        "fri 22:00-04:00 UTC is Sat 10:00 to Sat 16:00 local time"
    )
    assert describe_window_in_local_time("22:00-04:00", monday, UTC) is None
    assert describe_window_in_local_time("22:00-04:00 UTC", monday, berlin) is None, "UTC was specified explicitly"
