"""Builds a temporary repository that tests whether a definition works without the settings that the engine hides.

No response shows `access_key` and `secret_key` in the settings of an S3 repository. Registering the visible definition
again would delete them from the cluster state.
"""

from __future__ import annotations

import posixpath

from shardlift.model.abandoned_history import Definition

PROBE = "shardlift-probe"
"""The name of the temporary repository, and of its subdirectory."""
_WITHOUT_INLINE_SECRETS = frozenset({"fs", "url", "hdfs", "gcs", "azure"})


def build_probe(definition: Definition) -> Definition | None:
    """Return the definition for an empty subdirectory, or None if this type of repository has no hidden settings.

    At the same location, the probe would get the repository's UUID. Elasticsearch would then refuse to unregister it
    while searchable snapshots are mounted.
    """
    settings = definition.get("settings", {})
    if settings.get("delegate_type", definition["type"]) in _WITHOUT_INLINE_SECRETS:
        return None
    return {**definition, "settings": {**settings, "base_path": posixpath.join(settings.get("base_path", ""), PROBE)}}


def is_read_only(definition: Definition) -> bool:
    return str(definition.get("settings", {}).get("readonly")).lower() == "true"
