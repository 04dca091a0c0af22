"""Plugins that have become parts of their engine. There is no file of them for newer releases."""

from __future__ import annotations

from shardlift.model import EngineKind, Image

# https://www.elastic.co/guide/en/elasticsearch/reference/8.0/migrating-8.0.html, "Plugin changes"
_SINCE_ELASTICSEARCH_8 = frozenset({"ingest-attachment", "repository-azure", "repository-gcs", "repository-s3"})
_FIRST = 8


def is_built_in(plugin: str, image: Image) -> bool:
    """Return whether this release has the plugin as a part of itself. The host agent asks the same (`is_part`)."""
    return (
        image.engine is EngineKind.ELASTICSEARCH and image.version.major >= _FIRST and plugin in _SINCE_ELASTICSEARCH_8
    )
