"""Lookups of a cluster's upgrade path, which may not exist."""

from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import TaskStatus, UpgradePathStatus

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api


def find_upgrade_path(client: NativeApiClient, ref: str) -> api.UpgradePathDocument | None:
    """Return the latest upgrade path of a cluster. None if it has none, or if `ref` does not identify a cluster."""
    try:
        return client.get("clusters", ref, "route")
    except NotFoundError, UsageError:
        return None


def find_unfinished_path(client: NativeApiClient, ref: str) -> api.UpgradePathDocument | None:
    """Return the cluster's running upgrade path, unless its last hop has succeeded."""
    path = find_upgrade_path(client, ref)
    if path is None or path["status"] != UpgradePathStatus.RUNNING or path["hops"][-1]["status"] == TaskStatus.SUCCESS:
        return None
    return path
