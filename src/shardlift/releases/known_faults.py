"""Releases, and pairs of releases, that are known to cause trouble in an upgrade."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import tables

_Range = tuple[Version, Version]


@dataclass(frozen=True, slots=True)
class KnownFault:
    """One entry of known_faults.toml, which explains the fields."""

    engine: EngineKind
    target: _Range
    running: _Range | None
    blocks: bool
    what: str
    better: str
    source: str
    plugin: str | None = None
    index: str | None = None
    setting: str | None = None
    mapping: str | None = None

    def concerns(self, running: Collection[tuple[EngineKind, Version]], has: Collection[str]) -> bool:
        """Return whether a cluster with these releases has the conditions of the fault.

        `has`: its plugins, indices and field types, and its settings as `key=value`.
        """
        pair = self.running is None or any(
            engine is self.engine and self.running[0] <= version < self.running[1] for engine, version in running
        )
        return pair and all(
            need is None or need in has for need in (self.plugin, self.index, self.setting, self.mapping)
        )


def faults_of(engine: EngineKind, version: Version) -> tuple[KnownFault, ...]:
    """Return the known faults of this target, in the order of the file."""
    return tuple(one for one in _all() if one.engine is engine and one.target[0] <= version < one.target[1])


@cache
def _all() -> tuple[KnownFault, ...]:
    faults = []
    for table in tables("known_faults.toml", "fault"):
        engine, target = EngineKind(table.pop("engine")), _range(table.pop("target"))
        running = _range(table.pop("running")) if "running" in table else None
        faults.append(KnownFault(engine, target, running, **table))
    return tuple(faults)


def _range(bounds: list[str]) -> _Range:
    first, end = bounds
    return Version.parse(first), Version.parse(end)
