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


def is_rebuilding(client: NativeApiClient, ref: str) -> bool:
    """Return whether `ref` identifies a cluster that has a running rebuild, other than that of an upgrade path."""
    try:
        return client.get("clusters", ref, "reindex")["status"] == TaskStatus.RUNNING
    except NotFoundError, UsageError:
        return False


def find_unfinished_path(client: NativeApiClient, ref: str) -> api.UpgradePathDocument | None:
    """Return the cluster's running upgrade path, unless its last hop has succeeded."""
    path = find_upgrade_path(client, ref)
    if path is None or path["status"] != UpgradePathStatus.RUNNING or path["hops"][-1]["status"] == TaskStatus.SUCCESS:
        return None
    return path


def find_pending_upgrade(client: NativeApiClient, ref: str) -> api.UpgradePathDocument | None:
    """Return the running upgrade path of the cluster `ref`, if it has not started its first task yet.

    An unfinished task, such as a restart, takes precedence.
    """
    path = find_upgrade_path(client, ref)
    if path is None or path["status"] != UpgradePathStatus.RUNNING or path["hop"]:
        return None
    for task in client.get("clusters", path["cluster_id"], "tasks", limit=1)["tasks"]:
        if task["status"] == TaskStatus.RUNNING or (task["status"] == TaskStatus.FAILED and not task["aborting"]):
            return None
    return path
