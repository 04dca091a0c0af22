"""Known incompatibilities between old `jvm.options` files and newer releases."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_tables, parse_engine_versions


@dataclass(frozen=True, slots=True)
class IncompatibleJvmOptions:
    """An entry in jvm_options.toml. See that file for the meaning of the fields."""

    refused: Mapping[EngineKind, Version]
    collector: str | None
    what: str
    source: str


def list_incompatible_jvm_options(engine: EngineKind, version: Version) -> tuple[IncompatibleJvmOptions, ...]:
    """Return the known problems in old `jvm.options` files that prevent this release from starting."""
    return tuple(option for option in _load_entries() if engine in option.refused and version >= option.refused[engine])


@cache
def _load_entries() -> tuple[IncompatibleJvmOptions, ...]:
    return tuple(
        IncompatibleJvmOptions(parse_engine_versions(table), table.get("collector"), table["what"], table["source"])
        for table in load_toml_tables("jvm_options.toml", "file")
    )
