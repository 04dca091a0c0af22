"""Plugins that are built into newer engine releases, and so have no separate download."""

from shardlift.model import EngineKind, Image

# https://www.elastic.co/guide/en/elasticsearch/reference/8.0/migrating-8.0.html, "Plugin changes"
_SINCE_ELASTICSEARCH_8 = frozenset({"ingest-attachment", "repository-azure", "repository-gcs", "repository-s3"})
_FIRST = 8


def is_built_in_plugin(plugin: str, image: Image) -> bool:
    """Return whether the plugin is built into this release. The host agent makes the same check in `is_built_in`."""
    return (
        image.engine is EngineKind.ELASTICSEARCH and image.version.major >= _FIRST and plugin in _SINCE_ELASTICSEARCH_8
    )
