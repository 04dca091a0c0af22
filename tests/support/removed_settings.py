"""The settings that real releases support, as recorded by `tools/engine_settings.py`."""

import json
from pathlib import Path

from shardlift.model import EngineKind, Version

_RECORDED = json.loads((Path(__file__).parents[1] / "data" / "settings.json").read_text("utf-8"))
_FORK = Version(7, 10, 2)

# For each release, in upgrade order: the settings that a node reports although its configuration file lacks them.
IMPLICIT_SETTINGS: dict[str, list[str]] = _RECORDED["adds"]


def parse_release(reference: str) -> tuple[EngineKind, Version]:
    engine, version = reference.split(":")
    return EngineKind(engine), Version.parse(version)


def _get_recorded_settings(reference: str, part: str) -> set[str]:
    matches = (names for releases, names in _RECORDED[part].items() if reference in releases.split())
    return {name.replace("*", "x") for names in matches for name in names}


def get_known_settings(reference: str) -> set[str]:
    """Return the settings that a release accepts, including those of X-Pack modules that the recorded node lacked."""
    return _get_recorded_settings(reference, "knows") | _get_recorded_settings(reference, "declares")


def get_removed_settings(reference: str) -> set[str]:
    """Return the settings of earlier releases that the given release no longer supports."""
    engine, version = parse_release(reference)

    def is_predecessor(other: tuple[EngineKind, Version]) -> bool:
        return other[1] < version if other[0] is engine else engine is EngineKind.OPENSEARCH and other[1] <= _FORK

    return {
        name
        for other in IMPLICIT_SETTINGS
        if is_predecessor(parse_release(other))
        for name in get_known_settings(other)
    } - get_known_settings(reference)
