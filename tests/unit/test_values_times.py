"""Which days, times and zones people may type, and what Shardlift reads."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from shardlift.model.policy import Window, here_words
from shardlift.model.values import WrongValueError
from shardlift.model.values.times import DAYS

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
    ],
)
def test_a_window_that_can_mean_only_one_thing_is_read(typed: str, read: str) -> None:
    assert str(Window.parse(typed)) == read
    assert str(Window.parse(read)) == read


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("", "does not say from when until when"),
        ("mon-fri", "does not say from when until when"),
        ("fri 22:00 - mon 06:00", "names a day for its end"),
        ("9 to 5", "9-5 can be in the morning or in the evening"),
        ("1:00-5:00", "can be in the morning or in the evening"),
        ("10:00-4:00", "can be in the morning or in the evening"),
        ("10pm-4", "can be in the morning or in the evening"),
        ("25:00-26:00", "25:00 is not a time of the day"),
        ("22:60-23:00", "22:60 is not a time of the day"),
        ("13pm-4am", "13:00pm is not a time of the day"),
        ("Mon-Wed-Fri 22:00-04:00", "'mon-wed-fri' can be a list of days or a range; write mon,wed,fri or mon-fri"),
        ("22:00-04:00 mon - wed - fri", "write mon,wed,fri or mon-fri"),
        pytest.param(f"a{' ' * 300}b", "has 302 characters, and such a value has at most 256", id="long"),
        ("fryday 22-4", "'fryday' is not a day"),
        ("22-4 local", "'local' is no time zone"),
        ("22-4 CEST", "'CEST' is no time zone"),
        ("22-4 +15", "'+15' is no time zone"),
        ("22-4 istanbul", "write Asia/Istanbul"),
        ("22-4 ../etc/passwd", "is no time zone"),
    ],
)
def test_a_window_that_can_mean_several_things_is_refused(typed: str, problem: str) -> None:
    with pytest.raises(WrongValueError) as refused:
        Window.parse(typed)
    assert problem in str(refused.value)


def test_a_window_without_a_zone_names_its_hours_here() -> None:
    monday, berlin = datetime(2026, 1, 5, tzinfo=UTC), ZoneInfo("Europe/Berlin")
    assert here_words("22-4", monday, berlin) == "daily 22:00-04:00 UTC is Sun 23:00 to Mon 05:00 here"
    assert here_words("fri 22-4", monday, timezone(timedelta(hours=12))) == (
        "fri 22:00-04:00 UTC is Sat 10:00 to Sat 16:00 here"
    )
    assert here_words("22-4", monday, UTC) is None
    assert here_words("22-4 UTC", monday, berlin) is None, "somebody has chosen UTC"
