"""Parser for days of the week, such as `Fri, Sat`, `Mon..Fri`, `weekdays` or `daily except sunday`."""

import re

from shardlift.model.values import InvalidValueError, normalize_ranges

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
EVERY_DAY = frozenset(range(len(DAYS)))
_MIN_PREFIX_LENGTH = 2
# Only whole words, because `di` is Tuesday in German and Sunday in French.
_FOREIGN = {
    name.removesuffix("s"): day
    for day_names in (
        "montag dienstag mittwoch donnerstag freitag samstag sonntag",
        "lundi mardi mercredi jeudi vendredi samedi dimanche",
        "lunes martes miércoles jueves viernes sábado domingo",
    )
    for day, name in enumerate(day_names.split())
}
# These words are ignored when specific days are given, as in `friday night` or `daily mon-fri`.
_ANY = frozenset({"daily", "day", "days", "everyday", "nightly", "night", "nights", "always", "täglich", "*"})
_GROUPS = {
    **dict.fromkeys(("weekday", "weekdays", "workday", "workdays"), frozenset(range(5))),
    **dict.fromkeys(("weekend", "weekends"), frozenset({5, 6})),
}
_WEEKDAYS = re.compile(r"\b(?:work|working|business|week) days?\b")
_FILLER = re.compile(r"\b(?:every|each|on|at|from|and|or|von|und|de|du|et|y)\b|[ ,;:&+/|]")
_EXCEPT = re.compile(r"\b(?:except|but not)\b")


def parse_days(text: str) -> frozenset[int]:
    """Parse days such as `Fri, Sat`, `fri-mon` or `weekdays`. Empty text means every day. Raises InvalidValueError."""
    included, *excluded = _EXCEPT.split(_WEEKDAYS.sub("weekdays", normalize_ranges(text).lower()), maxsplit=1)
    days = _parse_day_list(included).difference(*map(_parse_day_list, excluded))
    if not days:
        raise InvalidValueError(
            f"{text.strip()!r} excludes every day", "write days as mon-fri, sat,sun, weekdays or weekend"
        )
    return days


def is_day_token(word: str) -> bool:
    """Return whether a word belongs to a list of weekdays.

    This distinguishes the days from a time zone name that follows them.
    """
    first = next(filter(None, _FILLER.split(normalize_ranges(word).lower())), "").partition("-")[0]
    return first in {"", "except", *_ANY, *_GROUPS} or _parse_day(first) is not None


def _parse_day_list(text: str) -> frozenset[int]:
    parts = [part for part in dict.fromkeys(_FILLER.split(text)) if part and part not in _ANY]
    return frozenset(day for part in parts for day in _GROUPS.get(part) or _parse_day_range(part)) or EVERY_DAY


def _parse_day_range(part: str) -> frozenset[int]:
    """Parse a single day or a range, which may wrap around the end of the week, as in `fri-mon`."""
    named = []
    for name in part.split("-"):
        if (day := _parse_day(name)) is None:
            raise InvalidValueError(
                f"{name or part!r} is not a day", "write days as mon-fri, sat,sun, weekdays or weekend"
            )
        named.append(day)
    days = frozenset((named[0] + step) % len(DAYS) for step in range((named[-1] - named[0]) % len(DAYS) + 1))
    if named[2:] and days != {*named}:  # `fri-sat-sun` is unambiguous
        abbreviations = [DAYS[day][:3] for day in named]
        raise InvalidValueError(
            f"{part!r} could mean a list of days or a range",
            f"write {','.join(abbreviations)} or {abbreviations[0]}-{abbreviations[-1]}",
        )
    return days


def _parse_day(name: str) -> int | None:
    stem = name.rstrip(".").removesuffix("s")  # fridays, thurs
    english = (number for number, day in enumerate(DAYS) if len(stem) >= _MIN_PREFIX_LENGTH and day.startswith(stem))
    return next(english, _FOREIGN.get(stem))
