"""Permission checks that depend on the cluster or on request values."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shardlift.access.rights import Right, may, require
from shardlift.hosts.kinds import kind_of
from shardlift.model.requests import ReplaceRequest

if TYPE_CHECKING:
    from shardlift.execution.backend import Backend
    from shardlift.model import Cluster, Policy
    from shardlift.model.requests import Move, UpgradeRequest
    from shardlift.service.clusters.spare_hosts import SpareHosts


def permit_check(backend: Backend, cluster: Cluster) -> None:
    """Raise NotPermittedError if the caller is read-only and checking this cluster requires host access."""
    if not may(Right.RUN_TASKS) and backend.hosts(cluster).inspects:
        require(Right.RUN_TASKS, f"check {cluster.name}, because the check accesses its hosts")


def permit_policy(policy: Policy) -> None:
    """Raise NotPermittedError if anyone but the owner specifies a program or file on the server."""
    if policy.host_command or policy.script:
        require(Right.NAME_PROGRAMS)


def permit_values(spare_hosts: SpareHosts, cluster: Cluster, request: UpgradeRequest | Move) -> None:
    """Raise NotPermittedError if the request contains values that only the owner may specify.

    In addition to `permit_policy`, this covers unregistered hosts, because Shardlift would log in to them.
    """
    permit_policy(request.policy)
    if isinstance(request, ReplaceRequest) and request.host and request.host not in spare_hosts.of(cluster):
        require(Right.NAME_PROGRAMS)


def right_to_remove(cluster: Cluster) -> Right:
    """Return the permission required to delete a created cluster or to unregister an adopted one."""
    return Right.CREATE_CLUSTERS if kind_of(cluster.driver).created else Right.ADOPT
