"""Matching of the index patterns in roles.

Sources: Elasticsearch's `Automatons`, and the security plugin's `WildcardMatcher` and `IndexPattern`.
"""

import re
from fnmatch import fnmatchcase
from itertools import combinations

from shardlift.model import EngineKind
from shardlift.model.rebuilt_names import get_original_name
from shardlift.planning.reindex.role_regex import match_regex

_USER_VARIABLE = re.compile(r"\$\{[^{}]{0,255}\}")
_DATE_VARIABLE = re.compile(r"\{[^{}]{0,255}(?:\{[^{}]{0,255}\})?\}")
_ESCAPE = re.compile(r"\\(.)")
_SEPARATOR = re.compile(r"[\W_]")


def match_pattern(pattern: str, name: str, engine: EngineKind) -> bool | None:
    """Return whether a pattern without variables matches the name, or None if that is unknown."""
    if is_regex(pattern):
        return match_regex(pattern[1:-1], name, engine)
    pattern = pattern.replace("[", "[[]")
    if engine is EngineKind.ELASTICSEARCH and "\\" in pattern:
        pattern = _ESCAPE.sub(r"[\1]", pattern)
    return fnmatchcase(name, pattern)


def is_regex(pattern: str) -> bool:
    return len(pattern) > 1 and pattern[0] == pattern[-1] == "/"


def adapt_pattern(pattern: str, old: str, new: str) -> str:
    """Return a pattern for the new name, in place of one for the old name. It also covers similar indices if it can."""
    name = get_original_name(old).removeprefix(".")
    adapted = new.removesuffix(name) + pattern.removeprefix(".")
    is_simple = not pattern.startswith(("/", "*", "?")) and fnmatchcase(new, fill_variables(adapted, "*"))
    return adapted if is_simple else new


def has_variables(pattern: str, engine: EngineKind) -> bool:
    """Return whether the pattern depends on the user or the date, as in `${user.name}-*` and `<logs-{now/d}>`."""
    return engine is EngineKind.OPENSEARCH and ("${" in pattern or _is_date_math(pattern))


def _is_date_math(pattern: str) -> bool:
    return pattern.startswith("<") and pattern.endswith(">")


def list_variable_values(index: str) -> list[str]:
    """Return the values of a variable that can matter for an index, which are the runs of words in its name.

    This assumes that no user is named after the prefix of rebuilt indices.
    """
    cuts = [-1, *(match.start() for match in _SEPARATOR.finditer(index)), len(index)]
    return [index[before + 1 : after] for before, after in combinations(cuts, 2) if after > before + 1]


def fill_variables(pattern: str, value: str) -> str:
    """Return the pattern with the value in its first variable. Any further variable matches everything."""
    first, *rest = _DATE_VARIABLE.split(pattern[1:-1]) if _is_date_math(pattern) else _USER_VARIABLE.split(pattern)
    return first + value + (".*" if is_regex(pattern) else "*").join(rest) if rest else first
