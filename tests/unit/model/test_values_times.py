"""Tests for parsing the days, times and time zones of maintenance windows from user input."""

from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from shardlift.model.policy import Window, describe_window_in_local_time
from shardlift.model.values import InvalidValueError
from shardlift.model.values.days import DAYS
from shardlift.service.tasks.policies import parse_policy

DAILY = "daily 22:00-04:00 UTC"


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        ("22:00-04:00", DAILY),
        ("22:00 - 04:00", DAILY),
        ("22:00\u201304:00", DAILY),
        ("22:00 to 04:00", DAILY),
        ("from 22:00 until 4:00", DAILY),
        ("22.00-04.00", DAILY),
        ("2200-0400", DAILY),
        ("22-4", DAILY),
        ("10pm-4am", DAILY),
        ("10 PM - 04:00", DAILY),
        ('"22:00-04:00"', DAILY),
        ("every day 22:00-04:00 gmt", DAILY),
        ("9am to 5pm", "daily 09:00-17:00 UTC"),
        ("9-17", "daily 09:00-17:00 UTC"),
        ("12am-12pm", "daily 00:00-12:00 UTC"),
        ("10:00-12:00", "daily 10:00-12:00 UTC"),
        ("friday 22-4", "fri 22:00-04:00 UTC"),
        ("Fridays 22-4", "fri 22:00-04:00 UTC"),
        ("monday-friday 22-4", "mon,tue,wed,thu,fri 22:00-04:00 UTC"),
        ("weekdays 22-4", "mon,tue,wed,thu,fri 22:00-04:00 UTC"),
        ("mon to thurs 22-4", "mon,tue,wed,thu 22:00-04:00 UTC"),
        ("fri-sat-sun 22-4", "fri,sat,sun 22:00-04:00 UTC"),
        (
            f"every {', '.join(DAYS)} from 10:00 pm until 04:00 am (America/North_Dakota/New_Salem)",
            "daily 22:00-04:00 America/North_Dakota/New_Salem",
        ),
        ("fri-mon 22-4", "mon,fri,sat,sun 22:00-04:00 UTC"),
        ("Fri, Sat 22-4", "fri,sat 22:00-04:00 UTC"),
        ("sat and sun 00:00-24:00", "sat,sun 00:00-24:00 UTC"),
        ("weekend 22-4", "sat,sun 22:00-04:00 UTC"),
        ("22-4 weekends berlin", "sat,sun 22:00-04:00 Europe/Berlin"),
        ("22-4 europe/berlin", "daily 22:00-04:00 Europe/Berlin"),
        ("22-4 (America/New York)", "daily 22:00-04:00 America/New_York"),
        ("22-4 UTC+2", "daily 22:00-04:00 +02:00"),
        ("22-4 GMT + 2", "daily 22:00-04:00 +02:00"),
        ("22-4 +0200", "daily 22:00-04:00 +02:00"),
        ("22-4 +2", "daily 22:00-04:00 +02:00"),
        ("22-4 -3:30", "daily 22:00-04:00 -03:30"),
        ("22-4 istanbul", "daily 22:00-04:00 Europe/Istanbul"),
        ("22-4 JST", "daily 22:00-04:00 Asia/Tokyo"),
        ("22-4 etc/gmt-2", "daily 22:00-04:00 Etc/GMT-2"),
        *(
            (typed, DAILY)
            for typed in (
                *("22:00:00-04:00:00", "22:00-03:59:59", "22:00..04:00", "22:00~04:00", "between 22:00 and 04:00"),
                *(
                    "22h-4h",
                    "de 22h00 \u00e0 4h00",
                    "von 22 bis 4 Uhr",
                    "22.00\u00a0Uhr\u00a0\u2013\u00a04.00\u00a0Uhr",
                ),
                *("10 p.m. to 4 a.m.", "10:00\u202fPM \u2013 4:00\u202fAM", "22:00 UTC - 04:00 UTC", "22:00-04:00Z"),
                *("22:00/04:00", "T22:00Z/T04:00Z", "T22:00Z/PT6H", "22:00 for 6 hours", "*-*-* 22:00-04:00"),
            )
        ),
        ("22:00+02:00/04:00+02:00", "daily 22:00-04:00 +02:00"),
        ("10pm for 1h 30m berlin", "daily 22:00-23:30 Europe/Berlin"),
        ("1h30-5h", "daily 01:30-05:00 UTC"),
        ("10pm-midnight", "daily 22:00-24:00 UTC"),
        ("midnight-4am", "daily 00:00-04:00 UTC"),
        ("12 noon till 2pm", "daily 12:00-14:00 UTC"),
        ("sunday all day", "sun 00:00-24:00 UTC"),
        ("All day on Sat, Sun (Berlin)", "sat,sun 00:00-24:00 Europe/Berlin"),
        ("Sat 22:00 - Sun 04:00", "sat 22:00-04:00 UTC"),
        ("sun:23:00-mon:01:30", "sun 23:00-01:30 UTC"),
        ("sun:05:00-sun:09:00", "sun 05:00-09:00 UTC"),
        ("Mon/Wed/Fri 22:00-04:00", "mon,wed,fri 22:00-04:00 UTC"),
        ("Mon..Wed,Sat *-*-* 22:00-04:00", "mon,tue,wed,sat 22:00-04:00 UTC"),
        ("Mo-We: 22-4", "mon,tue,wed 22:00-04:00 UTC"),
        ("Samstag und Sonntag 22-4 Uhr", "sat,sun 22:00-04:00 UTC"),
        ("du lundi au mardi de 22h \u00e0 4h", "mon,tue 22:00-04:00 UTC"),
        ("friday night 22-4", "fri 22:00-04:00 UTC"),
        ("working days except fri 22-4", "mon,tue,wed,thu 22:00-04:00 UTC"),
        ("* 1-4 * * 6,0", "sat,sun 01:00-05:00 UTC"),
        ("* * * * SUN Europe/Berlin", "sun 00:00-24:00 Europe/Berlin"),
    ],
)
def test_unambiguous_maintenance_window_is_parsed(typed: str, read: str) -> None:
    assert str(Window.parse(typed)) == read
    assert str(Window.parse(read)) == read


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("", "has no start and end time"),
        ("mon-fri", "has no start and end time"),
        ("sunday", 'write "sunday all day"'),
        ("Mon..Fri *-*-* 22:00:00", "has no start and end time"),
        ("Mon..Fri 01..04:00", "has no start and end time"),
        ("0 22 * * 1-5", "is a cron expression, which has no end time"),
        ("2026-12-28 22:00-04:00", "contains a date"),
        ("mon-fri 22:00 - sat 06:00", "has an end day, so it needs exactly one start day and one end day"),
        ("sat 22:00 - sat 04:00", "could end on the next day or in the next week"),
        ("fri midnight-4am", 'write "fri 00:00-04:00" or "sat 00:00-04:00"'),
        ("sunday night 01:00-04:00", 'write "sun 01:00-04:00" or "mon 01:00-04:00"'),
        ("22:00:30-04:00:00", "includes seconds"),
        ("22:00Z-04:00 berlin", "two time zones, Europe/Berlin and UTC"),
        ("10 for 2h", "write 10:00 or 22:00"),
        ("22:00/P2W", "cannot last P2W"),
        ("di 22-4", "'di' is not a day"),
        ("sun except sun 22-4", "excludes every day"),
        ("10-midnight", "write 22:00-24:00 or 10:00-24:00"),
        ("9 to 5", "9-5 could be in the morning or in the evening; write 09:00-17:00 or 21:00-05:00"),
        ("1:00-5:00", "could be in the morning or in the evening"),
        ("10:00-4:00", "could be in the morning or in the evening"),
        ("10pm-4", "could be in the morning or in the evening"),
        ("25:00-26:00", "25:00 is not a valid time of day"),
        ("22:60-23:00", "22:60 is not a valid time of day"),
        ("13pm-4am", "13pm is not a valid time of day"),
        ("Mon-Wed-Fri 22:00-04:00", "'mon-wed-fri' could mean a list of days or a range; write mon,wed,fri or mon-fri"),
        ("22:00-04:00 mon - wed - fri", "write mon,wed,fri or mon-fri"),
        pytest.param(f"a{' ' * 300}b", "has 302 characters, and the limit is 256", id="long"),
        ("fryday 22-4", "'fryday' is not a day"),
        ("22-4 local", "'local' is not a time zone"),
        ("22-4 CEST", "'CEST' could mean Europe/Berlin or +02:00"),
        ("22-4 +15", "'+15' is not a time zone"),
        ("22-4 ../etc/passwd", "is not a time zone"),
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
        ("mon 22-4; sun all day", ["mon 22:00-04:00", "sun 00:00-24:00"]),
        ("fri;sat 22-4", ["fri,sat 22:00-04:00"]),
    ],
)
def test_one_expression_can_expand_to_several_windows(typed: str, read: list[str]) -> None:
    assert [str(window).removesuffix(" UTC") for window in parse_policy(False, {}, [typed]).windows] == read


def test_window_without_time_zone_is_shown_in_local_time() -> None:
    monday, berlin = datetime(2026, 1, 5, tzinfo=UTC), ZoneInfo("Europe/Berlin")
    assert (
        describe_window_in_local_time("22-4", monday, berlin)
        == "daily 22:00-04:00 UTC is Sun 23:00 to Mon 05:00 local time"
    )
    assert describe_window_in_local_time("fri 22-4", monday, timezone(timedelta(hours=12))) == (
        "fri 22:00-04:00 UTC is Sat 10:00 to Sat 16:00 local time"
    )
    assert describe_window_in_local_time("22-4", monday, UTC) is None
    assert describe_window_in_local_time("22-4 UTC", monday, berlin) is None, "UTC was specified explicitly"
