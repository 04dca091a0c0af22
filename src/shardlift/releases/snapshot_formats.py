"""The releases that cannot read the snapshots that an earlier release of their own line has taken."""

from shardlift.model import EngineKind, Version
from shardlift.model.release_order import get_engine_of_version

FIRST_TOLERANT = Version(3, 8, 0)
"""From OpenSearch 3.0 until this release, one snapshot by Elasticsearch fails each detailed listing."""
VERSION_ERROR = "must contain OpenSearch mask"
"""A part of the engine's error in that case. The snapshot is intact."""


def rejects_elasticsearch_snapshots(version: Version) -> bool:
    return get_engine_of_version(version) is EngineKind.OPENSEARCH and Version(3, 0, 0) <= version < FIRST_TOLERANT
