"""Rights that depend on the cluster, or on the values of a request."""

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
    """Raise NotPermittedError if the caller may only look, and a check of this cluster would log in on its hosts."""
    if not may(Right.RUN_TASKS) and backend.hosts(cluster).inspects:
        require(Right.RUN_TASKS, f"check {cluster.name}, because the check accesses its hosts")


def permit_policy(policy: Policy) -> None:
    """Raise NotPermittedError if the policy names a program or a file of the server, unless the owner asks."""
    if policy.host_command or policy.script:
        require(Right.NAME_PROGRAMS)


def permit_values(spare_hosts: SpareHosts, cluster: Cluster, request: UpgradeRequest | Move) -> None:
    """Raise as `permit_policy` does, and also for a host that the owner has not registered: Shardlift logs in there."""
    permit_policy(request.policy)
    if isinstance(request, ReplaceRequest) and request.host and request.host not in spare_hosts.of(cluster):
        require(Right.NAME_PROGRAMS)


def right_to_remove(cluster: Cluster) -> Right:
    """Return the right to delete a cluster that Shardlift has created, or to forget an adopted one."""
    return Right.CREATE_CLUSTERS if kind_of(cluster.driver).created else Right.ADOPT
