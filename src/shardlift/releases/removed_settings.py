"""Settings that newer releases have removed, as used by the rules and for translating configuration files."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import Any

from shardlift.model import EngineKind, Version
from shardlift.releases.data import tables, versions


@dataclass(frozen=True, slots=True)
class RemovedSetting:
    """A setting in removed_settings.toml. See that file for the fields and the name syntax."""

    name: str
    gone: Mapping[EngineKind, Version]
    source: str
    back: Version | None = None
    new: str | None = None
    why: str = "it was removed"
    instead: str | None = None
    harm: str | None = None
    usual: bool = False
    decide: bool = False
    automatic: bool = False
    added_by: str | None = None

    def matches(self, key: str) -> bool:
        return _pattern(self.name).fullmatch(key) is not None

    def is_gone(self, engine: EngineKind, version: Version) -> bool:
        return engine in self.gone and version >= self.gone[engine] and (self.back is None or version < self.back)

    def renamed(self, key: str) -> str:
        """Return the new name for a matching key, or the key itself if the setting was not renamed."""
        found = _pattern(self.name).fullmatch(key)
        if self.new is None or found is None:
            return key
        return _open(self.new).replace("*", "{}").format(*found.groups())


def _open(name: str) -> str:
    return f"{name}*" if name.endswith(".") else name


@cache
def _pattern(name: str) -> re.Pattern[str]:
    return re.compile(re.escape(name).replace(r"\*", "([^.]+)") + ("((?:(?!: ).)+)" if name.endswith(".") else ""))


def removed_in(key: str, engine: EngineKind, version: Version) -> RemovedSetting | None:
    """Return the entry for a setting that this release has removed, or None if it is supported or not listed."""
    return next((one for one in _gone(engine, version) if one.matches(key)), None)


def removed_with(key: str, value: str, engine: EngineKind, version: Version) -> RemovedSetting | None:
    """Return the removal entry for this exact key and value, falling back to the entry for the key alone."""
    return removed_in(f"{key}: {value}", engine, version) or removed_in(key, engine, version)


@lru_cache(maxsize=64)
def _gone(engine: EngineKind, version: Version) -> tuple[RemovedSetting, ...]:
    return tuple(one for one in all_removed() if one.is_gone(engine, version))


@cache
def all_removed() -> tuple[RemovedSetting, ...]:
    """Return all removed settings in file order. The first match takes precedence."""
    return tuple(entry for table in tables("removed_settings.toml", "setting") for entry in _entries(table))


def _entries(table: Mapping[str, Any]) -> tuple[RemovedSetting, ...]:
    rest = {name: value for name, value in table.items() if name not in {"names", "back", *EngineKind}}
    gone, back = versions(table), Version.parse(table["back"]) if "back" in table else None
    return tuple(RemovedSetting(name=name, gone=gone, back=back, **rest) for name in table["names"])
