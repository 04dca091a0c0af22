"""Matching of user-defined names of clusters, nodes, zones, indices and snapshots.

Names must match exactly. A similar name is suggested in the error message but never used automatically, because it may
belong to a different cluster or node.
"""

import difflib
import fnmatch
import re
from collections.abc import Sequence
from functools import lru_cache

from shardlift.model.values import normalize_keyword

_MAX_SUGGESTIONS = 3
_NAME_MAX = 255  # the maximum length of an index name
_PART_MIN = 2
_RATIO_MIN = 0.7
_COMPARED_MAX = 5000


def find_similar_names(typed: str, names: Sequence[str]) -> list[str]:
    """Return up to three names that the user may have meant, most likely first.

    In order of preference: names that differ only in case or separators, names that start with the input or contain it
    as whole words, and likely typos.
    """
    normalized = normalize_keyword(typed)
    if not normalized or len(normalized) > _NAME_MAX:
        return []
    plain = {name: normalize_keyword(name) for name in names if name and name != typed}
    if same := [name for name, spelling in plain.items() if spelling == normalized]:
        return same[:_MAX_SUGGESTIONS]
    if len(normalized) >= _PART_MIN:
        delimited = _delimit_words(normalized)
        if longer := [
            name
            for name, spelling in plain.items()
            if spelling.startswith(normalized) or delimited in _delimit_words(spelling)
        ]:
            return sorted(longer, key=len)[:_MAX_SUGGESTIONS]
    by_spelling = {spelling: name for name, spelling in list(plain.items())[:_COMPARED_MAX]}
    return [
        by_spelling[spelling]
        for spelling in difflib.get_close_matches(normalized, by_spelling, _MAX_SUGGESTIONS, _RATIO_MIN)
    ]


def format_name_suggestion(typed: str, names: Sequence[str]) -> str:
    """Return a remedy prefix such as `did you mean books? `, or an empty string if no name is similar."""
    similar = find_similar_names(typed, names)
    return f"did you mean {' or '.join(similar)}? " if similar else ""


def is_wildcard_match(name: str, pattern: str) -> bool:
    """Return whether a name matches a pattern with `*` wildcards, as in the engines' node filters."""
    if len(pattern) - pattern.count("*") > len(name):  # a long pattern is slow to compile, and any client can send one
        return False
    return _compile_wildcard(pattern).fullmatch(name) is not None


@lru_cache(maxsize=4096)
def _compile_wildcard(pattern: str) -> re.Pattern[str]:
    return re.compile(fnmatch.translate(re.sub(r"[?[]", r"[\g<0>]", pattern)))  # fnmatch's `*` never backtracks


def _delimit_words(name: str) -> str:
    return f"-{re.sub(r'[ .:/]', '-', name)}-"
