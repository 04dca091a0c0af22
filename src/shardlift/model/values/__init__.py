"""Reads the values that people type. Command line, API, settings and page use the same parser for each kind.

A parser accepts every spelling that can mean only one thing. It returns the value in one form, and reads that form too.
It needs no more steps than the length of the text explains: any key can send 1 MiB.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Self

_SHORT_MAX = 256  # a window with all days in words and the longest zone has half of that
_SHOWN = 20
_SPACES = " \t\r\n\u00a0\u2009\u200b\u202f\u3000\ufeff"
_QUOTES = "\"'`\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb"
_DASH = re.compile(
    r" (?:to|until|till?|through|thru|bis|a|\u00e0|au) | ?[-~\u2010-\u2015\u2212\u301c] ?|(?<=[a-z]) ?\.\. ?",
    re.IGNORECASE,
)


class WrongValueError(ValueError):
    """Nobody can tell what the value means. `problem` names it and the cause, `remedy` says what to write instead."""

    def __init__(self, problem: str, remedy: str) -> None:
        super().__init__(f"{problem}; {remedy}")
        self.problem = problem
        self.remedy = remedy


def tidy(value: object) -> str:
    """Return the text without the spaces and quotes around it. People copy them from documents and shells."""
    return str(value).strip(_SPACES + _QUOTES)


def short(value: object) -> str:
    """Return a value that is never long, such as a number or a window, as `tidy` does. Raises WrongValueError."""
    text = tidy(value)
    if len(text) > _SHORT_MAX:
        raise WrongValueError(
            f"{text[:_SHOWN] + '...'!r} has {len(text)} characters, and the limit is {_SHORT_MAX}",
            "specify only the value",
        )
    return text


def spelled(word: object) -> str:
    """Return a word in one spelling, so that `In_Place`, `in-place` and `in_place` are the same choice."""
    return tidy(word).lower().replace("_", "-")


def match_keyword(word: object, keywords: Iterable[str]) -> str:
    """Return the keyword that the word spells, also without its separators: `inplace`. Otherwise return `spelled`."""
    typed = spelled(word)
    return next((one for one in keywords if spelled(one).replace("-", "") == re.sub("[- ]", "", typed)), typed)


def dashed(value: object) -> str:
    """Return a short text with single spaces, and `-` for all that stands between the ends of a range: `mon to fri`."""
    return _DASH.sub("-", " ".join(short(value).split()))


class Choice(StrEnum):
    """One of a few words, in any spelling."""

    @classmethod
    def _missing_(cls, value: object) -> Self | None:
        return found if isinstance(found := match_keyword(value, cls), cls) else None


def listed(value: object) -> tuple[str, ...]:
    """Return the parts of `a, b,c`, or of a list of such texts. Empty parts do not count."""
    if isinstance(value, list | tuple):
        return tuple(part for one in value for part in listed(one))
    return tuple(part for one in str(value).split(",") if (part := tidy(one)))
