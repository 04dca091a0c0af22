"""Loading of the TOML data files that ship with this package."""

import tomllib
from collections.abc import Mapping
from importlib import resources
from typing import Any

from shardlift.model import EngineKind, Version


def load_toml_tables(file: str, name: str) -> list[dict[str, Any]]:
    """Return the array of tables with the given name from a bundled TOML file."""
    tables: list[dict[str, Any]] = load_toml_file(file)[name]
    return tables


def load_toml_file(file: str) -> dict[str, Any]:
    return tomllib.loads(resources.files(__package__).joinpath(file).read_text("utf-8"))


def parse_engine_versions(table: Mapping[str, Any]) -> dict[EngineKind, Version]:
    """Return the version that a TOML table specifies for each engine."""
    return {engine: Version.parse(table[engine]) for engine in EngineKind if engine in table}
