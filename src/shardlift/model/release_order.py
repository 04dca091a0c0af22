"""The order of versions across both engines.

Snapshots and stored plans have a version without its engine. The supported majors of the two engines do not overlap.
"""

from shardlift.model.image import EngineKind, Version

_FIRST_ELASTICSEARCH_MAJOR = 5  # OpenSearch restarted at 1


def get_release_order(version: Version) -> tuple[bool, Version]:
    """Return a sort key that places OpenSearch after Elasticsearch, like `ObservedNode.release`."""
    return version.major < _FIRST_ELASTICSEARCH_MAJOR, version


def is_newer(version: Version, other: Version) -> bool:
    return get_release_order(version) > get_release_order(other)


def get_engine_of_version(version: Version) -> EngineKind:
    return EngineKind.OPENSEARCH if version.major < _FIRST_ELASTICSEARCH_MAJOR else EngineKind.ELASTICSEARCH
