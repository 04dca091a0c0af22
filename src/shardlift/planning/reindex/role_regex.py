"""Evaluation of the regular expressions in roles: Java's on OpenSearch, and Lucene's on Elasticsearch.

`re` lacks Lucene's complement and intersection, and a user's pattern could make it backtrack for hours. Here, each part
of an expression is a function that returns the positions at which its matches can end.
"""

import re
import string
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache

from shardlift.model import EngineKind

_STEPS_MAX = 200_000
_DEPTH_MAX = 20
_QUANTIFIER = re.compile(r"[?*+]|\{(\d{1,3})(,?)(\d{0,3})\}")
_BOUNDS = {"?": (0, 1), "*": (0, None), "+": (1, None)}
_CLASSES = {"d": string.digits, "s": string.whitespace, "w": string.ascii_letters + string.digits + "_"}

type _Part = Callable[[_Run, int], set[int]]
type _CharacterTest = Callable[[str], bool]


class _UndecidableError(Exception):
    """The expression has unknown syntax, or is too complex."""


def match_regex(expression: str, name: str, engine: EngineKind) -> bool | None:
    """Return whether the expression matches the whole name, or None if that is unknown."""
    try:
        return len(name) in _Run(name).advance(_parse_regex(expression, engine), [0])
    except _UndecidableError:
        return None


@lru_cache(maxsize=1024)
def _parse_regex(expression: str, engine: EngineKind) -> _Part:
    return _Parser(expression, is_java=engine is EngineKind.OPENSEARCH).parse()


class _Run:
    """The matching of one name, in which each part is evaluated at most once for each position."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._ends: dict[tuple[_Part, int], set[int]] = {}
        self._steps = 0

    def advance(self, part: _Part, starts: Iterable[int]) -> set[int]:
        ends = set[int]()
        for start in starts:
            self._steps += 1
            if self._steps > _STEPS_MAX:
                raise _UndecidableError
            if (part, start) not in self._ends:
                self._ends[part, start] = part(self, start)
            ends |= self._ends[part, start]
        return ends


def _make_character(test: _CharacterTest) -> _Part:
    return lambda run, start: {start + 1} if start < len(run.name) and test(run.name[start]) else set()


def _make_assertion(test: Callable[[_Run, int], bool]) -> _Part:
    return lambda run, start: {start} if test(run, start) else set()


def _make_lookaround(part: _Part, *, is_behind: bool, is_negated: bool) -> _Part:
    def test(run: _Run, start: int) -> bool:
        is_found = start in run.advance(part, range(start + 1)) if is_behind else bool(run.advance(part, [start]))
        return is_found != is_negated

    return _make_assertion(test)


def _make_complement(part: _Part) -> _Part:
    return lambda run, start: set(range(start, len(run.name) + 1)) - run.advance(part, [start])


def _make_combination(parts: Sequence[_Part], combine: Callable[..., set[int]]) -> _Part:
    return parts[0] if len(parts) == 1 else lambda run, start: combine(*(run.advance(part, [start]) for part in parts))


def _make_sequence(parts: Sequence[_Part]) -> _Part:
    def find_ends(run: _Run, start: int) -> set[int]:
        ends = {start}
        for part in parts:
            ends = run.advance(part, ends)
        return ends

    return find_ends


def _make_repetition(part: _Part, least: int, most: int | None) -> _Part:
    def find_ends(run: _Run, start: int) -> set[int]:
        latest = {start}
        for _ in range(least):
            latest = run.advance(part, latest)
        ends, count = set(latest), least
        while latest and count != most:
            latest = run.advance(part, latest) - ends
            ends |= latest
            count += 1
        return ends

    return find_ends


_ANY_CHARACTER = _make_character(lambda _: True)
_JAVA_SYMBOLS = {
    ".": _ANY_CHARACTER,
    "^": _make_assertion(lambda _, start: start == 0),
    "$": _make_assertion(lambda run, start: start == len(run.name)),
}
_LUCENE_SYMBOLS = {
    ".": _ANY_CHARACTER,
    "@": _make_repetition(_ANY_CHARACTER, 0, None),
    "#": _make_character(lambda _: False),
}


class _Parser:
    """A parser for the common syntax of both dialects. Anything else raises _UndecidableError."""

    def __init__(self, text: str, *, is_java: bool) -> None:
        self._text = text
        self._is_java = is_java
        self._at = 0

    def parse(self) -> _Part:
        part = self._parse_union(0)
        if self._at < len(self._text):
            raise _UndecidableError
        return part

    def _accept(self, token: str) -> bool:
        if is_next := self._text.startswith(token, self._at):
            self._at += len(token)
        return is_next

    def _take(self) -> str:
        if self._at == len(self._text):
            raise _UndecidableError
        self._at += 1
        return self._text[self._at - 1]

    def _parse_union(self, depth: int) -> _Part:
        parts = [self._parse_intersection(depth)]
        while self._accept("|"):
            parts.append(self._parse_intersection(depth))
        return _make_combination(parts, set.union)

    def _parse_intersection(self, depth: int) -> _Part:
        parts = [self._parse_sequence(depth)]
        while self._accept("&"):
            parts.append(self._parse_sequence(depth))
        return _make_combination(parts, set.intersection)

    def _parse_sequence(self, depth: int) -> _Part:
        parts = []
        while self._at < len(self._text) and self._text[self._at] not in ("|)" if self._is_java else "|)&"):
            parts.append(self._parse_quantifier(self._parse_atom(depth)))
        return _make_sequence(parts)

    def _parse_quantifier(self, part: _Part) -> _Part:
        if not (match := _QUANTIFIER.match(self._text, self._at)):
            return part
        self._at = match.end()
        if self._is_java:
            self._accept("?")  # a reluctant quantifier matches the same names
        if match[0] in _BOUNDS:
            return _make_repetition(part, *_BOUNDS[match[0]])
        least, has_comma, most = match.groups()
        return _make_repetition(part, int(least), int(most) if most else None if has_comma else int(least))

    def _parse_atom(self, depth: int) -> _Part:
        symbols = _JAVA_SYMBOLS if self._is_java else _LUCENE_SYMBOLS
        char = self._take()
        if depth > _DEPTH_MAX or char in ("?*+{" if self._is_java else '?*+{<"'):
            raise _UndecidableError
        if char == "(":
            return self._parse_group(depth + 1)
        if char == "~" and not self._is_java:
            return _make_complement(self._parse_atom(depth + 1))
        if char == "[":
            return _make_character(self._parse_class())
        return symbols.get(char) or _make_character(self._parse_escape() if char == "\\" else char.__eq__)

    def _parse_group(self, depth: int) -> _Part:
        kinds = ("?:", "?=", "?!", "?<=", "?<!") if self._is_java else ()
        kind = next(filter(self._accept, kinds), "?:")
        part = self._parse_union(depth)
        if not self._accept(")"):
            raise _UndecidableError
        return part if kind == "?:" else _make_lookaround(part, is_behind="<" in kind, is_negated="!" in kind)

    def _parse_class(self) -> _CharacterTest:
        is_negated = self._accept("^")
        tests = [self._parse_class_member()]
        while not self._accept("]"):
            tests.append(self._parse_class_member())
        return lambda char: any(test(char) for test in tests) != is_negated

    def _parse_class_member(self) -> _CharacterTest:
        first = self._take()
        if self._is_java and first in "[&":  # the union or intersection of classes
            raise _UndecidableError
        escape = self._parse_escape() if first == "\\" else None
        if (self._is_java and self._text.startswith("-]", self._at)) or not self._accept("-"):
            return escape or first.__eq__
        last = self._take()
        if escape or last in "\\[]":
            raise _UndecidableError
        return lambda char: first <= char <= last

    def _parse_escape(self) -> _CharacterTest:
        escaped = self._take()
        if members := _CLASSES.get(escaped.lower()):
            return lambda char: (char in members) == escaped.islower()
        if escaped.isalnum():
            raise _UndecidableError
        return escaped.__eq__
