"""Parsers for user input, shared by the CLI, the API, the settings and the web UI.

Each parser accepts the forms that the manual shows and returns a canonical form, which it also accepts as input.
Parsing time must be proportional to the input length, because any API client can send 1 MiB.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Self

_SHORT_MAX = 256  # enough for a list of several maintenance windows
_PREVIEW_LENGTH = 20
_SPACES = " \t\r\n\u00a0\u2009\u200b\u202f\u3000\ufeff"
_QUOTES = "\"'`\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb"


class InvalidValueError(ValueError):
    """A value is invalid or ambiguous. `problem` gives the value and the cause, and `remedy` suggests a correction."""

    def __init__(self, problem: str, remedy: str) -> None:
        super().__init__(f"{problem}; {remedy}")
        self.problem = problem
        self.remedy = remedy


def strip_input(value: object) -> str:
    """Strip surrounding whitespace and quotes, which users often copy from documents and shells."""
    return str(value).strip(_SPACES + _QUOTES)


def require_short_input(value: object) -> str:
    """Strip surrounding whitespace and quotes from a value, and enforce a length limit.

    Use this for short values, such as a number or a maintenance window. Raises InvalidValueError if the value is too
    long.
    """
    text = strip_input(value)
    if len(text) > _SHORT_MAX:
        raise InvalidValueError(
            f"{text[:_PREVIEW_LENGTH] + '...'!r} has {len(text)} characters, and the limit is {_SHORT_MAX}",
            "specify only the value",
        )
    return text


def normalize_keyword(word: object) -> str:
    """Normalize case and separators, so that `In_Place`, `in-place` and `in_place` are equal."""
    return strip_input(word).lower().replace("_", "-")


def match_keyword(word: object, keywords: Iterable[str]) -> str:
    """Return the keyword that matches the input, ignoring case and separators, or else the normalized input."""
    typed = normalize_keyword(word)
    return next(
        (keyword for keyword in keywords if normalize_keyword(keyword).replace("-", "") == re.sub("[- ]", "", typed)),
        typed,
    )


class Choice(StrEnum):
    """A string enum whose lookup ignores case and separators."""

    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        return member if isinstance(member := match_keyword(value, cls), cls) else None


def parse_comma_list(value: object) -> tuple[str, ...]:
    """Split a comma-separated string, or a list of such strings, into its non-empty items."""
    if isinstance(value, list | tuple):
        return tuple(part for item in value for part in parse_comma_list(item))
    return tuple(part for item in str(value).split(",") if (part := strip_input(item)))
