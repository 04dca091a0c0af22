"""Settings that newer releases have removed, as used by the rules and for translating configuration files."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import Any

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_tables, parse_engine_versions


@dataclass(frozen=True, slots=True)
class RemovedSetting:
    """A setting in removed_settings.toml. See that file for the fields and the name syntax."""

    name: str
    gone: Mapping[EngineKind, Version]
    source: str
    back: Version | None = None
    new: str | None = None
    reason: str = "it was removed"
    alternative: str | None = None
    consequence: str | None = None
    usual: bool = False
    decide: bool = False
    automatic: bool = False
    added_by: str | None = None

    def is_match(self, key: str) -> bool:
        return _compile_name_pattern(self.name).fullmatch(key) is not None

    def is_removed_in(self, engine: EngineKind, version: Version) -> bool:
        return engine in self.gone and version >= self.gone[engine] and (self.back is None or version < self.back)

    def rename_key(self, key: str) -> str:
        """Return the new name for a matching key, or the key itself if the setting was not renamed."""
        match = _compile_name_pattern(self.name).fullmatch(key)
        if self.new is None or match is None:
            return key
        return _add_trailing_wildcard(self.new).replace("*", "{}").format(*match.groups())


def _add_trailing_wildcard(name: str) -> str:
    return f"{name}*" if name.endswith(".") else name


@cache
def _compile_name_pattern(name: str) -> re.Pattern[str]:
    return re.compile(re.escape(name).replace(r"\*", "([^.]+)") + ("((?:(?!: ).)+)" if name.endswith(".") else ""))


def find_removed_setting(key: str, engine: EngineKind, version: Version) -> RemovedSetting | None:
    """Return the entry for a setting that this release has removed, or None if it is supported or not listed."""
    return next((setting for setting in _list_removed_settings(engine, version) if setting.is_match(key)), None)


def find_removed_setting_value(key: str, value: str, engine: EngineKind, version: Version) -> RemovedSetting | None:
    """Return the removal entry for this exact key and value, falling back to the entry for the key alone."""
    return find_removed_setting(f"{key}: {value}", engine, version) or find_removed_setting(key, engine, version)


@lru_cache(maxsize=64)
def _list_removed_settings(engine: EngineKind, version: Version) -> tuple[RemovedSetting, ...]:
    return tuple(setting for setting in load_removed_settings() if setting.is_removed_in(engine, version))


@cache
def load_removed_settings() -> tuple[RemovedSetting, ...]:
    """Return all removed settings in file order. The first match takes precedence."""
    return tuple(
        entry for table in load_toml_tables("removed_settings.toml", "setting") for entry in _parse_entries(table)
    )


def _parse_entries(table: Mapping[str, Any]) -> tuple[RemovedSetting, ...]:
    rest = {name: value for name, value in table.items() if name not in {"names", "back", *EngineKind}}
    gone = parse_engine_versions(table)
    reintroduced = Version.parse(table["back"]) if "back" in table else None
    return tuple(RemovedSetting(name=name, gone=gone, back=reintroduced, **rest) for name in table["names"])
