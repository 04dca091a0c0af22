"""The effect of a node's storage settings on rollback data and rehearsals, shared by all installation types."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

_SHARED_DATA = "path.shared_data"
_REMOTE_ATTRIBUTES = ("node.attr.remote_store.", "node.attr.remote_publication.")
_REMOTE_SWITCHES = ("cluster.remote_store.enabled", "opensearch.experimental.feature.remote_store.enabled")
_FROZEN_CACHE = "xpack.searchable.snapshot.shared_cache.size"
_FROZEN_HEADROOM = f"{_FROZEN_CACHE}.max_headroom"
_SEARCH_CACHE = "node.search.cache.size"
_POSITIVE_SIZE = re.compile(r"[0.]{0,9}[1-9]")


def find_external_storage(settings: Mapping[str, str]) -> str | None:
    """Return why a copy of the node's data paths would be incomplete, or None.

    OpenSearch downloads segments and cluster state from a remote store, so a rollback would get the newer ones.
    """
    if settings.get(_SHARED_DATA):
        return f"the node can store indices outside its data paths, because {_SHARED_DATA} is set"
    for name, value in sorted(settings.items()):
        if name.startswith(_REMOTE_ATTRIBUTES) or (name in _REMOTE_SWITCHES and value == "true"):
            return f"the node uses a remote store, which a rollback cannot restore ({name} is set)"
    return None


def limit_caches(settings: Mapping[str, str], roles: Iterable[str]) -> dict[str, str]:
    """Return the settings that fit the searchable snapshot cache to a sandbox, which is not on the node's disk.

    Elasticsearch allocates the whole cache at startup: by default, 90% of the disk of a dedicated frozen node.
    OpenSearch only compares the size with that of the disk. `roles` are the node's effective ones.
    """
    if _SEARCH_CACHE in settings:
        return {_SEARCH_CACHE: "1gb"}
    is_dedicated = {role for role in roles if role.startswith("data")} == {"data_frozen"}
    if _FROZEN_CACHE not in settings and not is_dedicated:
        return {}
    # A positive size stays positive, so that the copy still fails if the target allows no cache on this node.
    limits = {_FROZEN_CACHE: "16mb" if _POSITIVE_SIZE.match(settings.get(_FROZEN_CACHE, "")) else "0"}
    if _FROZEN_HEADROOM in settings:  # only valid with a percentage
        limits[_FROZEN_HEADROOM] = "-1"
    return limits
