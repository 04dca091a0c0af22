"""The published end-of-life dates of major engine versions."""

from dataclasses import dataclass
from datetime import date
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_tables


@dataclass(frozen=True, slots=True)
class EndOfLife:
    """The end-of-life dates of a major version, which apply to its `last` minor version.

    `fixes_end` is None unless bug fixes end before support does.
    """

    engine: str
    major: int
    last: str
    ends: date
    source: str
    fixes_end: date | None = None


def find_end_of_life(engine: EngineKind, version: Version) -> EndOfLife | None:
    """Return the end-of-life dates for the release's major version, or None if the vendor has published none."""
    return next(
        (entry for entry in _load_end_of_life_dates() if (entry.engine, entry.major) == (engine, version.major)), None
    )


@cache
def _load_end_of_life_dates() -> tuple[EndOfLife, ...]:
    return tuple(EndOfLife(**table) for table in load_toml_tables("end_of_life.toml", "line"))
