"""The effect of a node's storage settings on rollback data and rehearsals, shared by all installation types."""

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
    """Return the reason why a copy of the node's data paths would be incomplete, or None.

    For example, an OpenSearch node with a remote store downloads segments and cluster state from it. After a rollback,
    the node would download data that the newer version wrote.
    """
    if settings.get(_SHARED_DATA):
        return f"the node can store indices outside its data paths, because {_SHARED_DATA} is set"
    for name, value in sorted(settings.items()):
        if name.startswith(_REMOTE_ATTRIBUTES) or (name in _REMOTE_SWITCHES and value == "true"):
            return f"the node uses a remote store, which a rollback cannot restore ({name} is set)"
    return None


def build_sandbox_cache_overrides(settings: Mapping[str, str], roles: Iterable[str]) -> dict[str, str]:
    """Return setting overrides that shrink the searchable snapshot cache for a sandbox.

    The sandbox is not on the node's disk, so the original size may not fit. Elasticsearch allocates the whole cache at
    startup, which by default takes 90% of the disk of a dedicated frozen node. OpenSearch only checks the cache size
    against the disk size. `roles` are the node's effective roles.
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
