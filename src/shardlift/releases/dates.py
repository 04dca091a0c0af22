"""Engine release dates. Vendors maintain several release lines, so a higher version can be the older release."""

from __future__ import annotations

from collections.abc import Collection
from datetime import date, timedelta
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_file

# The maximum gap between the builds of simultaneous releases, and the minimum gap between patch releases of one line.
_SAME_DAY_TOLERANCE = timedelta(days=4)
_PATCH_INTERVAL_MIN = timedelta(days=6)


def find_release_date(engine: EngineKind, version: Version) -> date | None:
    """Return the release date of a version, or None if it is unknown."""
    return _load_release_dates(engine).get(version)


def is_released_before(engine: EngineKind, version: Version, other: Version) -> bool:
    """Return whether `version` was definitely released before `other`.

    The date of an unknown release is bounded by its neighbors with the same minor version.
    """
    latest = _estimate_release_date(engine, version, latest=True)
    earliest = _estimate_release_date(engine, other, latest=False)
    return latest is not None and earliest is not None and latest + _SAME_DAY_TOLERANCE < earliest


def list_known_releases(engine: EngineKind) -> Collection[Version]:
    return _load_release_dates(engine).keys()


def _estimate_release_date(engine: EngineKind, version: Version, *, latest: bool) -> date | None:
    """Return the release date of a version, estimating it if the version is unknown.

    The estimate is the latest possible date if `latest` is true, and the earliest possible date otherwise.
    """
    days = _load_release_dates(engine)
    if version in days:
        return days[version]
    line = [release for release in days if (release.major, release.minor) == (version.major, version.minor)]
    if latest:
        return min((days[release] - _PATCH_INTERVAL_MIN for release in line if release > version), default=None)
    return max((days[release] + _PATCH_INTERVAL_MIN for release in line if release < version), default=None)


@cache
def _load_release_dates(engine: EngineKind) -> dict[Version, date]:
    return {Version.parse(name): day for name, day in load_toml_file("dates.toml")[engine].items()}
