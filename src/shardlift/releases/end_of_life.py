"""When the vendors stop supporting a major version, as far as they have published a day."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import tables


@dataclass(frozen=True, slots=True)
class EndOfLife:
    """The days are those of the `last` minor version. `fixes_end`: None unless fixes end before the support."""

    engine: str
    major: int
    last: str
    ends: date
    source: str
    fixes_end: date | None = None


def end_of_life(engine: EngineKind, version: Version) -> EndOfLife | None:
    """Return the end of this release's major version, None if its vendor has published no day."""
    return next((one for one in _lines() if (one.engine, one.major) == (engine, version.major)), None)


@cache
def _lines() -> tuple[EndOfLife, ...]:
    return tuple(EndOfLife(**table) for table in tables("end_of_life.toml", "line"))
