"""A temporary snapshot repository that tests whether a repository depends on hidden settings.

The engine omits an S3 repository's `access_key` and `secret_key` settings from all responses. Registering the
repository again with only its visible settings would delete those credentials from the cluster state. The probe tests
whether the visible settings work on their own.
"""

import posixpath

from shardlift.model.abandoned_history import Definition

PROBE = "shardlift-probe"
"""The name of the temporary repository, and of its subdirectory."""
_WITHOUT_INLINE_SECRETS = frozenset({"fs", "url", "hdfs", "gcs", "azure"})


def build_probe(definition: Definition) -> Definition | None:
    """Return the definition of a probe repository in an empty subdirectory of the given repository.

    Returns None if this type of repository has no hidden settings.

    The subdirectory is needed because a probe at the same location would get the original repository's UUID.
    Elasticsearch would then refuse to unregister the probe while searchable snapshots are mounted.
    """
    settings = definition.get("settings", {})
    if settings.get("delegate_type", definition["type"]) in _WITHOUT_INLINE_SECRETS:
        return None
    return {**definition, "settings": {**settings, "base_path": posixpath.join(settings.get("base_path", ""), PROBE)}}


def is_read_only(definition: Definition) -> bool:
    return str(definition.get("settings", {}).get("readonly")).lower() == "true"
