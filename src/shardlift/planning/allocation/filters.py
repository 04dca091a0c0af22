"""Allocation filters of cluster and index, after DiscoveryNodeFilters and FilterAllocationDecider of both engines."""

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
    """The part of a node that filters read. `id`: empty if the node will get a new one."""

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
    """All terms of one kind. A node must match every term of `require`, one of `include`, and none of `exclude`.

    `scope`: `cluster` or `index`. Each term is a key, such as `_name` or `zone`, with its words.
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
        """Whether the answer may change when a node gets a new id."""
        return any(key == "_id" for key, _ in self.terms)


def filters_of(settings: Mapping[str, str], scope: str) -> tuple[Filter, ...]:
    """Return the filters in these flat settings. Tiers have a decider of their own. Empty values do not count."""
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
    """Whether the node matches one term of a filter of that kind."""
    if key == "_id":
        hits = [word == node.id for word in words]
    elif key in {"_ip", "_host_ip", "_publish_ip", "_host"}:
        host = node.address.rpartition(":")[0].strip("[]")
        hit = any(_like(word).fullmatch(one) is not None for word in words for one in (node.address, host))
        # Shardlift does not know host names, so a filter by one has no objection here. The engine checks the moves too.
        return hit or (key == "_host" and kind != "exclude" and any(re.search("[^0-9.:*]", word) for word in words))
    else:
        own = node.name if key in {"_name", "name"} else node.attributes.get(key)
        hits = [own is not None and _like(word).fullmatch(own) is not None for word in words]
    return all(hits) if kind == "require" else any(hits)


@lru_cache(maxsize=4096)
def _like(word: str) -> re.Pattern[str]:
    """Return the pattern of a word. Only `*` is special: it matches any characters."""
    return re.compile(fnmatch.translate(re.sub(r"[?[]", r"[\g<0>]", word)))  # fnmatch's `*` never backtracks
