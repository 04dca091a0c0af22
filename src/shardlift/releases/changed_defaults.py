"""The changed defaults that an application or operator will notice."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum, auto
from functools import cache
from typing import Any

from shardlift.model import EngineKind, Version
from shardlift.model.defaults import ChangedDefault
from shardlift.releases.data import load_toml_file, load_toml_tables, parse_engine_versions

DEFAULTS_FILE = "changed_defaults.toml"


class SettingPlace(StrEnum):
    """Where an operator sets a setting."""

    CLUSTER = auto()
    INDEX = auto()
    TEMPLATE = auto()
    FILE = auto()
    REMOTE = auto()


@dataclass(frozen=True, slots=True)
class ReviewedDefault:
    """A `change` in changed_defaults.toml. See that file for the fields."""

    setting: str
    values: Mapping[EngineKind, Mapping[Version, str]]
    place: SettingPlace
    effect: str
    old: str | None = None
    keep: str | None = None
    only_if: str | None = None
    overridden_by: str | None = None

    def find_change(
        self, source: tuple[EngineKind, Version], target: tuple[EngineKind, Version]
    ) -> ChangedDefault | None:
        """Return the change if the source release has the old behavior, and the target release has the new one."""
        new = self._find_new_value(*target)
        if not new or self._find_new_value(*source):
            return None
        return ChangedDefault(self.setting, self.old, new, self.effect)

    def _find_new_value(self, engine: EngineKind, version: Version) -> str:
        since = max((first for first in self.values[engine] if first <= version), default=None)
        return "" if since is None else self.values[engine][since]


@cache
def load_reviewed_defaults() -> tuple[ReviewedDefault, ...]:
    return tuple(_parse_entry(table) for table in load_toml_tables(DEFAULTS_FILE, "change"))


@cache
def load_last_reviewed_versions() -> Mapping[EngineKind, Version]:
    return parse_engine_versions(load_toml_file(DEFAULTS_FILE)["reviewed"])


def _parse_entry(table: Mapping[str, Any]) -> ReviewedDefault:
    values = {
        engine: {Version.parse(since): value for since, value in table.get(engine, {}).items()} for engine in EngineKind
    }
    rest = {name: value for name, value in table.items() if name not in {"place", *EngineKind}}
    return ReviewedDefault(values=values, place=SettingPlace(table["place"]), **rest)
