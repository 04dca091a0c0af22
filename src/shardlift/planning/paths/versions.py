"""Version compatibility: the supported upgrades, and the oldest indices that each version can open.

Sources: the Elastic and OpenSearch upgrade guides and the join checks of both engines (JoinTaskExecutor), collected in
docs/paths.md.
"""

from collections.abc import Iterable

from shardlift.model import EngineKind, Image, ObservedIndex, Version
from shardlift.releases.dates import ReleaseOrder, find_release_date, find_release_order

_ES = EngineKind.ELASTICSEARCH
_OS = EngineKind.OPENSEARCH

# (target engine, target major) -> (source engine, lowest version, lowest version no longer allowed); the target itself
# bounds a source of the same engine from above. An entry with a minor version replaces that of its major version.
_SOURCES: dict[
    tuple[EngineKind, int] | tuple[EngineKind, int, int], tuple[tuple[EngineKind, Version, Version], ...]
] = {
    (_ES, 6): ((_ES, Version(5, 6, 0), Version(7, 0, 0)),),
    (_ES, 7): ((_ES, Version(6, 8, 0), Version(8, 0, 0)),),
    (_ES, 7, 0): ((_ES, Version(7, 0, 0), Version(8, 0, 0)),),
    (_ES, 8): ((_ES, Version(7, 17, 0), Version(9, 0, 0)),),
    (_ES, 9): ((_ES, Version(8, 19, 0), Version(10, 0, 0)),),
    # 9.0 lacks the node feature `data_stream.failure_store`, so it cannot join 8.19 (`NodeJoinExecutor`).
    (_ES, 9, 0): ((_ES, Version(8, 18, 0), Version(8, 19, 0)), (_ES, Version(9, 0, 0), Version(9, 1, 0))),
    # The transport handshake fails between Elasticsearch 7.0 and OpenSearch.
    (_OS, 1): (
        (_ES, Version(6, 8, 0), Version(7, 0, 0)),
        (_ES, Version(7, 1, 0), Version(7, 11, 0)),
        (_OS, Version(1, 0, 0), Version(2, 0, 0)),
    ),
    (_OS, 2): ((_ES, Version(7, 10, 0), Version(7, 11, 0)), (_OS, Version(1, 0, 0), Version(3, 0, 0))),
    (_OS, 3): ((_OS, Version(2, 19, 0), Version(4, 0, 0)),),
}

# (target engine, target major) -> oldest Elasticsearch and oldest OpenSearch version an index may have been created on.
_OLDEST_INDEX: dict[tuple[EngineKind, int], tuple[Version | None, Version | None]] = {
    (_ES, 6): (Version(5, 0, 0), None),
    (_ES, 7): (Version(6, 0, 0), None),
    (_ES, 8): (Version(7, 0, 0), None),
    (_ES, 9): (Version(8, 0, 0), None),
    (_OS, 1): (Version(6, 0, 0), Version(1, 0, 0)),
    (_OS, 2): (Version(7, 0, 0), Version(1, 0, 0)),
    (_OS, 3): (None, Version(2, 0, 0)),
}

# The same limit for read-only indices.
_OLDEST_READ_ONLY: dict[tuple[EngineKind, int], Version] = {(_ES, 9): Version(7, 0, 0)}

_BREAKING = {
    _ES: "https://www.elastic.co/docs/release-notes/elasticsearch/breaking-changes",
    _OS: "https://docs.opensearch.org/latest/breaking-changes/",
}
_EARLIER_BREAKING = {
    (_ES, 7): "https://www.elastic.co/guide/en/elasticsearch/reference/7.17/breaking-changes-7.0.html",
    (_ES, 8): "https://www.elastic.co/guide/en/elasticsearch/reference/8.19/migrating-8.0.html",
}
# From this major version on, a node must know the transport protocol of all older releases.
_FIRST_IN_ORDER = 8


def is_upgrade_supported(engine: EngineKind, version: Version, to_engine: EngineKind, to_version: Version) -> bool:
    """Return whether a rolling upgrade between the two versions is supported."""
    for source, low, high in _get_sources(to_engine, to_version):
        if source is engine and low <= version < high:
            is_downgrade = engine is to_engine and to_version < version
            return not is_downgrade and not is_out_of_order(engine, version, to_engine, to_version)
    return False


def find_upgrade_problem(
    engine: EngineKind, version: Version, to_engine: EngineKind, to_version: Version
) -> str | None:
    """Return the reason why a rolling upgrade between the two versions is unsupported, or None."""
    if is_upgrade_supported(engine, version, to_engine, to_version):
        return None
    if engine is to_engine and to_version < version:
        return f"{to_version} is older than {version}, and an older engine cannot read data written by a newer one"
    sources = _get_sources(to_engine, to_version)
    if not sources:
        return f"Shardlift does not support {to_engine} {to_version.major}"
    if is_out_of_order(engine, version, to_engine, to_version):
        days = f"{find_release_date(_ES, to_version) or 'earlier'}", f"{find_release_date(_ES, version) or 'later'}"
        return (
            f"Elastic released {to_version} ({days[0]}) before {version} ({days[1]}), and does not support this upgrade"
        )
    allowed = " or ".join(f"{source} {low} or later, before {high}" for source, low, high in sources)
    return f"{to_engine} {to_version} requires {allowed}; the cluster runs {engine} {version}"


def _get_sources(engine: EngineKind, version: Version) -> tuple[tuple[EngineKind, Version, Version], ...]:
    return _SOURCES.get((engine, version.major, version.minor)) or _SOURCES.get((engine, version.major), ())


def is_out_of_order(engine: EngineKind, version: Version, to_engine: EngineKind, to_version: Version) -> bool:
    """Return whether the release list proves that the target was released too early."""
    return (
        requires_release_order(engine, version, to_engine, to_version)
        and find_release_order(engine, version, to_version, {}) is ReleaseOrder.OUT_OF_ORDER
    )


def requires_release_order(engine: EngineKind, version: Version, to_engine: EngineKind, to_version: Version) -> bool:
    """Return whether release dates can rule out the upgrade. The patches of one minor version are always in order."""
    is_patch = (version.major, version.minor) == (to_version.major, to_version.minor)
    return engine is to_engine is _ES and to_version.major >= _FIRST_IN_ORDER and not is_patch


def find_breaking_changes_url(running: Iterable[tuple[EngineKind, Version]], image: Image) -> str | None:
    """Return the URL of the vendor's breaking changes, or None if the major version stays the same."""
    if all((engine, version.major) == (image.engine, image.version.major) for engine, version in running):
        return None
    return _EARLIER_BREAKING.get((image.engine, image.version.major), _BREAKING[image.engine])


def find_index_version_problem(
    engine: EngineKind, created_by: EngineKind, created_on: Version, to_version: Version
) -> str | None:
    """Return the reason why the target version cannot open an index from the given version, or None."""
    bounds = _OLDEST_INDEX.get((engine, to_version.major))
    if bounds is None:
        return f"Shardlift does not support {engine} {to_version.major}"
    oldest = bounds[0] if created_by is _ES else bounds[1]
    if oldest is None:
        return f"{engine} {to_version} cannot open an index created by {created_by} {created_on}"
    if created_on < oldest:
        return f"{engine} {to_version} opens indices created on {created_by} {oldest} or later, not {created_on}"
    return None


def find_index_incompatibility(image: Image, index: ObservedIndex) -> str | None:
    """Return the reason why the engine image cannot open the index, or None."""
    if index.created_by is None or index.created_on is None:
        return "the version that created it is unknown"
    if index.is_verified_read_only and can_open_read_only(image, index):
        return None
    return find_index_version_problem(image.engine, index.created_by, index.created_on, image.version)


def is_opened_read_only(engine: EngineKind, version: Version, index: ObservedIndex) -> bool:
    """Return whether the release opens the index as it is now, but never accepts a write to it."""
    if not (index.is_verified_read_only and index.created_by and index.created_on):
        return False
    is_too_old = find_index_version_problem(engine, index.created_by, index.created_on, version) is not None
    return is_too_old and _supports_read_only(engine, version, index)


def can_open_read_only(image: Image, index: ObservedIndex) -> bool:
    """Return whether the image could open the index if it were read-only."""
    return _supports_read_only(image.engine, image.version, index)


def _supports_read_only(engine: EngineKind, version: Version, index: ObservedIndex) -> bool:
    oldest = _OLDEST_READ_ONLY.get((engine, version.major))
    if oldest is None or index.created_by is not _ES or index.created_on is None or index.created_on < oldest:
        return False
    return index.is_searchable_snapshot or not (index.is_frozen or index.is_follower)
