"""A step counter for regular expressions, which finds inputs that cause excessive backtracking.

Python cannot count steps, so this module has its own matcher that backtracks in the same way. Python still parses the
pattern and matches single characters.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from re import _compiler, _parser  # type: ignore[attr-defined]
from typing import Any

Node = tuple[Any, Any]
_CHARACTERS = " \ta1.,-/_:A=\n\"'\\*[(é!"
_REPEATS = {"MAX_REPEAT", "MIN_REPEAT"}
_ONE_CHARACTER = {"LITERAL", "NOT_LITERAL", "IN", "ANY"}
_MANY = 300  # a repeat whose maximum is below this counts as constant cost
_STEPS_MAX = 1000  # per repetition
_COUNTS = (8, 150)
_SAMPLES = 4


class _TooManyError(Exception):
    pass


class Matcher:
    """A backtracking matcher that counts the steps of one pattern with one method, such as `fullmatch` or `sub`."""

    def __init__(self, pattern: re.Pattern[Any], method: str) -> None:
        source = pattern.pattern.decode("latin-1") if isinstance(pattern.pattern, bytes) else pattern.pattern
        self._real, self._method = re.compile(source, pattern.flags), method
        self._tree = _parser.parse(source, pattern.flags)
        self._steps, self._limit, self._text, self._groups = 0, 0, "", dict[int, str]()
        self._single: Callable[[Any, Any], re.Pattern[str]] = cache(self._compiled)

    def costly_text(self) -> str | None:
        """Describe an input whose step count more than triples when its repeated part doubles, or return None."""
        chance = random.Random(self._real.pattern)
        tries = {one for _ in range(_SAMPLES) for one in self._pumps(self._tree, "", chance)}
        for begin, part in sorted(tries):
            for end in ("\0", "\n\0"):
                # Short inputs are fast to try, but only long ones distinguish a bound such as {0,64} from no bound.
                if all(self._grows(begin, part, end, count) for count in _COUNTS):
                    return f"{begin!r} + {part!r} * n + {end!r}"
        return None

    def steps(self, text: str, limit: int) -> int:
        """Return the number of matching steps for the text, up to `limit`."""
        self._steps, self._limit, self._text, begin = 0, limit, text, 0
        try:
            while begin <= len(text):
                ends = self._ends(self._tree.data, begin)
                end = next((one for one in ends if self._method != "fullmatch" or one == len(text)), None)
                real = (self._real.fullmatch if self._method == "fullmatch" else self._real.match)(text, begin)
                assert end == (real and real.end()), f"Python matches {self._real} differently on {text!r}"
                if self._method in {"match", "fullmatch"} or (self._method == "search" and end is not None):
                    break
                begin = max(end or 0, begin + 1)
        except _TooManyError:
            return limit
        return self._steps

    def _grows(self, begin: str, part: str, end: str, count: int) -> bool:
        shorter = self.steps(begin + part * count + end, _STEPS_MAX * count)
        limit = int(shorter * (2.3 if count == _COUNTS[0] else 3))
        return shorter == _STEPS_MAX * count or self.steps(begin + part * 2 * count + end, limit) == limit

    def _compiled(self, kind: Any, key: Any) -> re.Pattern[str]:
        value = list(key) if kind.name == "IN" else key
        made: re.Pattern[str] = _compiler.compile(_parser.SubPattern(self._tree.state, [(kind, value)]))
        return made

    def _one(self, kind: Any, value: Any) -> re.Pattern[str]:
        return self._single(kind, tuple(value) if kind.name == "IN" else value)

    def _ends(self, nodes: Sequence[Node], at: int) -> Iterator[int]:
        """Yield each position at which a match of the nodes from `at` can end, in Python's backtracking order."""
        if not nodes:
            yield at
            return
        for end in self._ends_of(*nodes[0], at):
            yield from self._ends(nodes[1:], end)

    def _ends_of(self, kind: Any, value: Any, at: int) -> Iterator[int]:  # noqa: C901  (one branch per kind)
        self._steps += 1
        if self._steps >= self._limit:
            raise _TooManyError
        if kind.name in _REPEATS:
            yield from self._repeated(value, at, greedy=kind.name == "MAX_REPEAT")
        elif kind.name == "BRANCH":
            for branch in value[1]:
                yield from self._ends(branch.data, at)
        elif kind.name == "SUBPATTERN":
            for end in self._ends(value[3].data, at):
                self._groups[value[0]] = self._text[at:end]
                yield end
        elif kind.name == "GROUPREF":
            if self._text.startswith(self._groups[value], at):
                yield at + len(self._groups[value])
        elif kind.name.startswith("ASSERT") and value[0] > 0:  # lookahead
            if (next(self._ends(value[1].data, at), None) is not None) == (kind.name == "ASSERT"):
                yield at
        else:
            assert kind.name in {*_ONE_CHARACTER, "AT", "ASSERT", "ASSERT_NOT"}, f"teach this matcher {kind}"
            if found := self._one(kind, value).match(self._text, at):
                yield found.end()

    def _repeated(self, value: Any, at: int, *, greedy: bool) -> Iterator[int]:
        """Yield the end positions of a repeat.

        Uses an explicit stack, because long inputs exceed the recursion limit.
        """
        least, most, body = value
        stack: list[tuple[int, Iterator[int]]] = []
        new: int | None = at
        while new is not None or stack:
            if new is not None:
                if not greedy and len(stack) >= least:
                    yield new
                empty = bool(stack) and stack[-1][0] == new and len(stack) >= least
                stack.append((new, iter(()) if empty or len(stack) >= most else self._ends(body.data, new)))
            new = next(stack[-1][1], None)
            if new is None:
                end, _ = stack.pop()
                if greedy and len(stack) >= least:
                    yield end

    def _pumps(self, nodes: Any, begin: str, chance: random.Random) -> Iterator[tuple[str, str]]:
        """For each unbounded repeat, yield a prefix that reaches it and a fragment that it matches repeatedly."""
        for kind, value in nodes:
            for inner in _inner(kind, value):
                if kind.name in _REPEATS and value[1] > _MANY:
                    part = self._sample(inner, chance)
                    yield from ((begin, part), ("", begin + part), ("", begin or part))
                    yield begin, part + self._sample(nodes, chance)[len(part) :][-3:-1]
                yield from self._pumps(inner, begin, chance)
            begin += self._sample([(kind, value)], chance)

    def _sample(self, nodes: Any, chance: random.Random) -> str:
        """Return a random string that the given pattern nodes are likely to match."""
        text = ""
        for kind, value in nodes:
            if kind.name == "LITERAL":
                text += chr(value)
            elif kind.name in _ONE_CHARACTER:
                own = "".join(chr(one[1]) for one in value if one[0].name == "LITERAL") if kind.name == "IN" else ""
                fitting = [one for one in _CHARACTERS + own if self._one(kind, value).match(one)] or ["b"]
                text += chance.choice(fitting[: chance.choice((1, len(fitting)))])
            elif kind.name in _REPEATS:
                text += self._sample(value[2], chance) * max(value[0], chance.randint(0, 1))
            elif kind.name in {"BRANCH", "SUBPATTERN"}:
                text += self._sample(chance.choice(_inner(kind, value)), chance)
        return text


def _inner(kind: Any, value: Any) -> list[Any]:
    if kind.name == "BRANCH":
        return list(value[1])
    return [value[-1]] if kind.name in {*_REPEATS, "SUBPATTERN", "ASSERT", "ASSERT_NOT"} else []
