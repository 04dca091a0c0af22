"""Known issues that affect upgrades to a release, or between two releases."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import tables

_Range = tuple[Version, Version]


@dataclass(frozen=True, slots=True)
class KnownFault:
    """An entry in known_faults.toml. See that file for the meaning of the fields."""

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
    authentication: str | None = None
    each_upgrade: bool = False

    def concerns(self, running: Collection[tuple[EngineKind, Version]], has: Collection[str]) -> bool:
        """Return whether an upgrade from the `running` releases exposes the cluster to this issue.

        `has` lists the cluster's plugins, indices, field types and authentication traits, and its settings as
        `key=value`.
        """
        needs = self.plugin, self.index, self.setting, self.mapping, self.authentication
        return any(self._affects(*release) for release in running) and all(
            need is None or need in has for need in needs
        )

    def _affects(self, engine: EngineKind, version: Version) -> bool:
        def is_in(bounds: _Range) -> bool:
            return engine is self.engine and bounds[0] <= version < bounds[1]

        return (self.running is None or is_in(self.running)) and (self.each_upgrade or not is_in(self.target))


def faults_of(engine: EngineKind, version: Version) -> tuple[KnownFault, ...]:
    """Return the known issues of the target version, in file order."""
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
