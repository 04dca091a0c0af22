"""Index pattern matching with the engines' syntax, in which only `*` is special."""

from collections.abc import Iterable, Sequence

from shardlift.model.rebuilt_names import get_original_name, is_rebuilt_name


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


def is_index_match(pattern: str, index: str) -> bool:
    """Return whether the pattern matches the name of an index, or the one that it had before a rebuild."""
    return is_pattern_match(pattern, index) or (
        is_rebuilt_name(index) and is_pattern_match(pattern, get_original_name(index))
    )


def add_rebuilt_indices(patterns: str, indices: Iterable[str]) -> str:
    """Extend a comma-separated list, so that the engine selects each rebuilt index as it would its original.

    This adds patterns where it can, because the list must fit in a request path.
    """
    rebuilt, parts = sorted(filter(is_rebuilt_name, indices)), []
    for part in patterns.split(","):
        sign, pattern = "-" * part.startswith("-"), part.removeprefix("-")
        missed = (name for name in rebuilt if is_index_match(pattern, name) and not is_pattern_match(pattern, name))
        parts += [part, *dict.fromkeys(sign + _adapt_pattern(pattern, name) for name in missed)]
    return ",".join(parts)


def _adapt_pattern(pattern: str, rebuilt: str) -> str:
    """Return a pattern for a rebuilt index, given one for its original."""
    prefix = rebuilt.removesuffix(get_original_name(rebuilt).removeprefix("."))
    adapted = prefix + pattern.removeprefix(".")
    return adapted if is_pattern_match(adapted, rebuilt) else rebuilt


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
