"""Known incompatibilities between old `jvm.options` files and newer releases."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import tables, versions


@dataclass(frozen=True, slots=True)
class OldOptions:
    """An entry in jvm_options.toml. See that file for the meaning of the fields."""

    refused: Mapping[EngineKind, Version]
    collector: str | None
    what: str
    source: str


def refused_options(engine: EngineKind, version: Version) -> tuple[OldOptions, ...]:
    """Return the kinds of old `jvm.options` files that prevent this release from starting."""
    return tuple(one for one in _all() if engine in one.refused and version >= one.refused[engine])


@cache
def _all() -> tuple[OldOptions, ...]:
    return tuple(
        OldOptions(versions(table), table.get("collector"), table["what"], table["source"])
        for table in tables("jvm_options.toml", "file")
    )
