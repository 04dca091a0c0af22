"""Cluster and index allocation filters, modeled on the engines' DiscoveryNodeFilters and FilterAllocationDecider."""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Protocol

from shardlift.planning.allocation.limits import words

_KINDS = ("require", "include", "exclude")


class Named(Protocol):
    """The node properties that allocation filters match on. `id` is empty if the node will get a new one."""

    @property
    def name(self) -> str: ...
    @property
    def id(self) -> str: ...
    @property
    def address(self) -> str: ...
    @property
    def attributes(self) -> Mapping[str, str]: ...


@dataclass(frozen=True, slots=True)
class Filter:
    """An allocation filter. A node must match every `require` term, one `include` term, and no `exclude` term.

    `scope` is `cluster` or `index`. Each term is a key, such as `_name` or `zone`, and its values.
    """

    scope: str
    kind: str
    terms: tuple[tuple[str, tuple[str, ...]], ...]

    def objection(self, node: Named) -> str | None:
        hits = [matches(node, key, words, self.kind) for key, words in self.terms]
        allowed = all(hits) if self.kind == "require" else any(hits) is (self.kind == "include")
        if allowed:
            return None
        does = "matches" if self.kind == "exclude" else "does not match"
        filters = " and ".join(f'{key}:"{",".join(words)}"' for key, words in self.terms)
        return f"node {does} {self.scope} setting [{self.scope}.routing.allocation.{self.kind}] filters [{filters}]"

    @property
    def names_ids(self) -> bool:
        """Whether the filter's result can change when a node gets a new ID."""
        return any(key == "_id" for key, _ in self.terms)


def filters_of(settings: Mapping[str, str], scope: str) -> tuple[Filter, ...]:
    """Parse the allocation filters in flat settings, ignoring empty values. Tier filters have their own decider."""
    filters = []
    for kind in _KINDS:
        prefix = f"{scope}.routing.allocation.{kind}."
        terms = tuple(
            (key.removeprefix(prefix), found)
            for key, value in sorted(settings.items())
            if key.startswith(prefix) and not key.startswith(f"{prefix}_tier") and (found := words(value))
        )
        if terms:
            filters.append(Filter(scope, kind, terms))
    return tuple(filters)


def matches(node: Named, key: str, words: tuple[str, ...], kind: str) -> bool:
    """Return whether the node matches one term of a `require`, `include` or `exclude` filter."""
    if key == "_id":
        hits = [word == node.id for word in words]
    elif key in {"_ip", "_host_ip", "_publish_ip", "_host"}:
        host = node.address.rpartition(":")[0].strip("[]")
        hit = any(_like(word).fullmatch(one) is not None for word in words for one in (node.address, host))
        # Host names are unknown here, so a filter on one never rejects a node. The engine also checks the moves.
        return hit or (key == "_host" and kind != "exclude" and any(re.search("[^0-9.:*]", word) for word in words))
    else:
        own = node.name if key in {"_name", "name"} else node.attributes.get(key)
        hits = [own is not None and _like(word).fullmatch(own) is not None for word in words]
    return all(hits) if kind == "require" else any(hits)


@lru_cache(maxsize=4096)
def _like(word: str) -> re.Pattern[str]:
    """Compile a filter value to a regular expression. Only `*` is special, and matches any characters."""
    return re.compile(fnmatch.translate(re.sub(r"[?[]", r"[\g<0>]", word)))  # fnmatch's `*` never backtracks
