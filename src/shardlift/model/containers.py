"""Advice about containers that several layers give."""

from __future__ import annotations

from shardlift.model.cluster import COMPOSE, COMPOSE_SSH, HERE, Cluster
from shardlift.text.printed import command


def advise_data_mount(container: str, path: str, copy: str) -> str:
    """Return how to move a data path out of a container's own file system, into the directory `copy`."""
    steps = command("docker stop -t 120 {} && sudo docker cp -a {} {}", container, f"{container}:{path}", copy)
    return f"run `{steps}`, add the volume `{copy}:{path}` to the service, and recreate the container"


def advise_adoption(cluster: Cluster) -> str:
    """Return the command that adopts the cluster again. A Compose project has no URL."""
    if cluster.driver == COMPOSE:
        return command("shardlift cluster adopt {} --compose DIRECTORY", cluster.name)
    if cluster.driver == COMPOSE_SSH:
        return command("shardlift cluster adopt {} --compose DIRECTORY --ssh USER@HOST", cluster.name)
    return command("shardlift cluster adopt {} URL", cluster.name) + " --here" * (cluster.driver == HERE)
