"""Findings for a terminal. A large cluster has the same one for thousands of indices, and a person reads it once."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from shardlift.readable import some

_EACH_MAX = 3


def folded(findings: Iterable[Mapping[str, str]]) -> list[Mapping[str, str]]:
    """Return the findings, with one for all that have the same rule and reason, if there are more than a few."""
    groups: dict[tuple[str, str, str], list[Mapping[str, str]]] = defaultdict(list)
    for found in findings:
        groups[found["rule"], found["severity"], found["reason"]].append(found)
    return [one for group in groups.values() for one in (group if len(group) <= _EACH_MAX else [_as_one(group)])]


def _as_one(group: list[Mapping[str, str]]) -> Mapping[str, str]:
    first = group[0]
    one = {**first, "subject": some([found["subject"] for found in group])}
    for part in ("evidence", "remedy"):
        if any(found[part] != first[part] for found in group):
            one[part] = f"for {first['subject']}: {first[part]} (--json has the others)"
    return one
