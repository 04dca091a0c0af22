"""Which settings real releases know, as `tools/engine_settings.py` has recorded it."""

from __future__ import annotations

import json
from pathlib import Path

from shardlift.model import EngineKind, Version

_RECORDED = json.loads((Path(__file__).parents[1] / "data" / "settings.json").read_text("utf-8"))
_FORK = Version(7, 10, 2)

# By release, in the order of upgrades: what a node lists although its file does not have it.
ADDS: dict[str, list[str]] = _RECORDED["adds"]


def release(reference: str) -> tuple[EngineKind, Version]:
    engine, version = reference.split(":")
    return EngineKind(engine), Version.parse(version)


def _of(reference: str, part: str) -> set[str]:
    found = (names for releases, names in _RECORDED[part].items() if reference in releases.split())
    return {name.replace("*", "x") for names in found for name in names}


def known(reference: str) -> set[str]:
    """Return what a node accepts, and what X-Pack declares for the modules that the node lacked."""
    return _of(reference, "knows") | _of(reference, "declares")


def gone(reference: str) -> set[str]:
    """Return the settings of earlier releases that this one does not know."""
    engine, version = release(reference)

    def precedes(other: tuple[EngineKind, Version]) -> bool:
        return other[1] < version if other[0] is engine else engine is EngineKind.OPENSEARCH and other[1] <= _FORK

    return {name for other in ADDS if precedes(release(other)) for name in known(other)} - known(reference)
