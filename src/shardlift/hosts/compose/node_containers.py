"""Identification of node containers by their configuration.

This is needed for containers that have no running engine process to inspect.
"""

import posixpath
import re

from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.settings_edits import list_settings
from shardlift.model import EngineKind

_STARTS_ENGINE = re.compile(r"(?:eswrapper|docker-entrypoint\.sh|(?: |bin/)(?:opensearch|elasticsearch))(?: -E|$)")


def find_container_engine(container: Container) -> EngineKind | None:
    directories = {container.working_dir, *map(posixpath.dirname, container.environment.get("PATH", "").split(":"))}
    return next((engine for engine in EngineKind if f"/usr/share/{engine}" in directories), None)


def is_node_container(container: Container) -> bool:
    """Return whether the container is configured to run an Elasticsearch or OpenSearch node.

    The image and volumes alone are not conclusive, because a setup service can use the same ones as a node.
    """
    if (engine := find_container_engine(container)) is None:
        return False
    if _STARTS_ENGINE.search(container.command) or container.is_placeholder:
        return True
    has_finished = container.status == "exited" and container.exit_code == 0
    has_data = container.find_mount(f"/usr/share/{engine}/data") is not None
    return not has_finished and (has_data or bool(list_settings(container.environment)))
