"""A step counter for regular expressions, which finds inputs that cause excessive backtracking.

Python cannot count steps, so this module has its own matcher that backtracks in the same way. Python still parses the
pattern and matches single characters.
"""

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
_UNBOUNDED_REPEAT = 300  # a repeat whose maximum is below this counts as constant cost
_STEPS_MAX = 1000  # per repetition
_COUNTS = (8, 150)
_SAMPLES = 4


class _StepLimitError(Exception):
    pass


class StepCountingMatcher:
    """A backtracking matcher that counts the steps of one pattern with one method, such as `fullmatch` or `sub`."""

    def __init__(self, pattern: re.Pattern[Any], method: str) -> None:
        source = pattern.pattern.decode("latin-1") if isinstance(pattern.pattern, bytes) else pattern.pattern
        self._real, self._method = re.compile(source, pattern.flags), method
        self._tree = _parser.parse(source, pattern.flags)
        self._steps, self._limit, self._text, self._groups = 0, 0, "", dict[int, str]()
        self._single: Callable[[Any, Any], re.Pattern[str]] = cache(self._compile_node)

    def find_superlinear_input(self) -> str | None:
        """Describe an input whose step count more than triples when its repeated part doubles, or return None."""
        rng = random.Random(self._real.pattern)
        candidates = {
            candidate for _ in range(_SAMPLES) for candidate in self._generate_attack_inputs(self._tree, "", rng)
        }
        for prefix, part in sorted(candidates):
            for suffix in ("\0", "\n\0"):
                # Short inputs are fast to try, but only long ones distinguish a bound such as {0,64} from no bound.
                if all(self._is_superlinear(prefix, part, suffix, count) for count in _COUNTS):
                    return f"{prefix!r} + {part!r} * n + {suffix!r}"
        return None

    def count_steps(self, text: str, limit: int) -> int:
        """Return the number of matching steps for the text, up to `limit`."""
        self._steps, self._limit, self._text, start = 0, limit, text, 0
        try:
            while start <= len(text):
                ends = self._match_sequence(self._tree.data, start)
                end = next(
                    (position for position in ends if self._method != "fullmatch" or position == len(text)), None
                )
                real = (self._real.fullmatch if self._method == "fullmatch" else self._real.match)(text, start)
                assert end == (real and real.end()), f"Python matches {self._real} differently on {text!r}"
                if self._method in {"match", "fullmatch"} or (self._method == "search" and end is not None):
                    break
                start = max(end or 0, start + 1)
        except _StepLimitError:
            return limit
        return self._steps

    def _is_superlinear(self, prefix: str, part: str, suffix: str, count: int) -> bool:
        shorter = self.count_steps(prefix + part * count + suffix, _STEPS_MAX * count)
        limit = int(shorter * (2.3 if count == _COUNTS[0] else 3))
        return shorter == _STEPS_MAX * count or self.count_steps(prefix + part * 2 * count + suffix, limit) == limit

    def _compile_node(self, kind: Any, key: Any) -> re.Pattern[str]:
        value = list(key) if kind.name == "IN" else key
        pattern: re.Pattern[str] = _compiler.compile(_parser.SubPattern(self._tree.state, [(kind, value)]))
        return pattern

    def _get_node_pattern(self, kind: Any, value: Any) -> re.Pattern[str]:
        return self._single(kind, tuple(value) if kind.name == "IN" else value)

    def _match_sequence(self, nodes: Sequence[Node], at: int) -> Iterator[int]:
        """Yield each position at which a match of the nodes from `at` can end, in Python's backtracking order."""
        if not nodes:
            yield at
            return
        for end in self._match_node(*nodes[0], at):
            yield from self._match_sequence(nodes[1:], end)

    def _match_node(self, kind: Any, value: Any, at: int) -> Iterator[int]:  # noqa: C901  (one branch per kind)
        self._steps += 1
        if self._steps >= self._limit:
            raise _StepLimitError
        if kind.name in _REPEATS:
            yield from self._match_repeat(value, at, greedy=kind.name == "MAX_REPEAT")
        elif kind.name == "BRANCH":
            for branch in value[1]:
                yield from self._match_sequence(branch.data, at)
        elif kind.name == "SUBPATTERN":
            for end in self._match_sequence(value[3].data, at):
                self._groups[value[0]] = self._text[at:end]
                yield end
        elif kind.name == "GROUPREF":
            if self._text.startswith(self._groups[value], at):
                yield at + len(self._groups[value])
        elif kind.name.startswith("ASSERT") and value[0] > 0:  # lookahead
            if (next(self._match_sequence(value[1].data, at), None) is not None) == (kind.name == "ASSERT"):
                yield at
        else:
            assert kind.name in {*_ONE_CHARACTER, "AT", "ASSERT", "ASSERT_NOT"}, f"this matcher does not support {kind}"
            if match := self._get_node_pattern(kind, value).match(self._text, at):
                yield match.end()

    def _match_repeat(self, value: Any, at: int, *, greedy: bool) -> Iterator[int]:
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
                stack.append((new, iter(()) if empty or len(stack) >= most else self._match_sequence(body.data, new)))
            new = next(stack[-1][1], None)
            if new is None:
                end, _ = stack.pop()
                if greedy and len(stack) >= least:
                    yield end

    def _generate_attack_inputs(self, nodes: Any, prefix: str, rng: random.Random) -> Iterator[tuple[str, str]]:
        """For each unbounded repeat, yield a prefix that reaches it and a fragment that it matches repeatedly."""
        for kind, value in nodes:
            for inner in _get_subpatterns(kind, value):
                if kind.name in _REPEATS and value[1] > _UNBOUNDED_REPEAT:
                    part = self._generate_sample(inner, rng)
                    yield from ((prefix, part), ("", prefix + part), ("", prefix or part))
                    yield prefix, part + self._generate_sample(nodes, rng)[len(part) :][-3:-1]
                yield from self._generate_attack_inputs(inner, prefix, rng)
            prefix += self._generate_sample([(kind, value)], rng)

    def _generate_sample(self, nodes: Any, rng: random.Random) -> str:
        """Return a random string that the given pattern nodes are likely to match."""
        text = ""
        for kind, value in nodes:
            if kind.name == "LITERAL":
                text += chr(value)
            elif kind.name in _ONE_CHARACTER:
                literals = (
                    "".join(chr(item[1]) for item in value if item[0].name == "LITERAL") if kind.name == "IN" else ""
                )
                fitting = [
                    char for char in _CHARACTERS + literals if self._get_node_pattern(kind, value).match(char)
                ] or ["b"]
                text += rng.choice(fitting[: rng.choice((1, len(fitting)))])
            elif kind.name in _REPEATS:
                text += self._generate_sample(value[2], rng) * max(value[0], rng.randint(0, 1))
            elif kind.name in {"BRANCH", "SUBPATTERN"}:
                text += self._generate_sample(rng.choice(_get_subpatterns(kind, value)), rng)
        return text


def _get_subpatterns(kind: Any, value: Any) -> list[Any]:
    if kind.name == "BRANCH":
        return list(value[1])
    return [value[-1]] if kind.name in {*_REPEATS, "SUBPATTERN", "ASSERT", "ASSERT_NOT"} else []
