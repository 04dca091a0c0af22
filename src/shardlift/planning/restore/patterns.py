"""Index pattern matching with the engines' syntax, in which only `*` is special."""

from collections.abc import Iterable, Sequence


def is_pattern_match(pattern: str, name: str) -> bool:
    first, *parts = pattern.split("*")
    if not parts:
        return name == pattern
    at = len(first)
    for part in parts[:-1]:
        if (at := name.find(part, at)) < 0:
            return False
        at += len(part)
    return name.startswith(first) and name[at:].endswith(parts[-1])


class PatternIndex:
    """A lookup table that finds the groups of wildcard patterns that match a name.

    Patterns are keyed by the text before their first `*`, so a lookup tries only those whose prefix matches.
    """

    def __init__(self, groups: Iterable[Sequence[str]]) -> None:
        self._by_prefix: dict[str, list[tuple[int, str]]] = {}
        for position, patterns in enumerate(groups):
            for pattern in patterns:
                self._by_prefix.setdefault(pattern.partition("*")[0], []).append((position, pattern))
        self._lengths = {len(prefix) for prefix in self._by_prefix}

    def find(self, name: str) -> list[int]:
        """Return the positions of the groups with a matching pattern, in ascending order."""
        candidates = (entry for length in self._lengths for entry in self._by_prefix.get(name[:length], ()))
        return sorted({position for position, pattern in candidates if is_pattern_match(pattern, name)})
