"""Engine release dates. Vendors maintain several release lines, so a higher version can be the older release."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import date, timedelta
from enum import Enum, auto
from functools import cache, lru_cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_file

# The longest gaps since Elasticsearch 7.17: between the builds of releases that were published on the same day, and
# from a build to its publication. A test compares both with dates.toml.
SAME_DAY_TOLERANCE = timedelta(days=5)
PUBLICATION_DELAY_MAX = timedelta(days=13)


class ReleaseOrder(Enum):
    """Whether the target of an upgrade was released on the same day as its source or later."""

    IN_ORDER = auto()
    OUT_OF_ORDER = auto()
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class ReleaseDates:
    """When a release was built and published. None means unknown."""

    built: date | None = None
    published: date | None = None


def get_release_dates(engine: EngineKind, version: Version) -> ReleaseDates:
    return _load_release_dates(engine).get(version) or ReleaseDates()


def find_release_date(engine: EngineKind, version: Version) -> date | None:
    """Return the build date of a version, or else its publication date. None if both are unknown."""
    dates = get_release_dates(engine, version)
    return dates.built or dates.published


def list_known_releases(engine: EngineKind) -> Collection[Version]:
    return _load_release_dates(engine).keys()


def needs_build_date(engine: EngineKind, version: Version) -> bool:
    """Return whether a node or a package must supply the build date. Only Elastic requires a release order."""
    return engine is EngineKind.ELASTICSEARCH and get_release_dates(engine, version).built is None


def find_release_order(
    engine: EngineKind, source: Version, target: Version, observed: Mapping[Version, date]
) -> ReleaseOrder:
    """Return the order of two releases. `observed` has the build dates that nodes and packages have reported.

    A gap of a few days never proves that the target is older: simultaneous releases are built on different days, and
    some publication dates are recorded late.
    """
    old, new = get_release_dates(engine, source), get_release_dates(engine, target)
    if old.published and new.published:
        if old.published <= new.published:
            return ReleaseOrder.IN_ORDER
        gap = old.built - new.built if old.built and new.built else old.published - new.published
        return ReleaseOrder.OUT_OF_ORDER if gap > SAME_DAY_TOLERANCE else ReleaseOrder.UNKNOWN
    source_earliest, source_latest = _bound_build_date(engine, source, observed)
    target_earliest, target_latest = _bound_build_date(engine, target, observed)
    if source_earliest - target_latest > SAME_DAY_TOLERANCE:
        return ReleaseOrder.OUT_OF_ORDER
    return ReleaseOrder.IN_ORDER if source_latest <= target_earliest else ReleaseOrder.UNKNOWN


def _bound_build_date(engine: EngineKind, version: Version, observed: Mapping[Version, date]) -> tuple[date, date]:
    """Return the earliest and the latest day on which a release can have been built."""
    dates = get_release_dates(engine, version)
    if built := dates.built or observed.get(version):
        return built, built
    if dates.published:
        return dates.published - PUBLICATION_DELAY_MAX, dates.published
    return _bound_by_neighbors(engine, version)


@lru_cache(maxsize=64)
def _bound_by_neighbors(engine: EngineKind, version: Version) -> tuple[date, date]:
    known = {release: _bound_build_date(engine, release, {}) for release in list_known_releases(engine)}
    earliest = max((day for release, (day, _) in known.items() if _is_ancestor(release, version)), default=date.min)
    latest = min((day for release, (_, day) in known.items() if _is_ancestor(version, release)), default=date.max)
    return earliest, latest


def _is_ancestor(version: Version, other: Version) -> bool:
    """Return whether the version numbers alone prove that `version` was built before `other`."""
    return version < other and version.major == other.major and (version.minor == other.minor or version.patch == 0)


@cache
def _load_release_dates(engine: EngineKind) -> dict[Version, ReleaseDates]:
    return {Version.parse(name): ReleaseDates(**dates) for name, dates in load_toml_file("dates.toml")[engine].items()}
