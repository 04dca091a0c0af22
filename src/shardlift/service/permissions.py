"""Permission checks that depend on the cluster or on request values."""

from typing import TYPE_CHECKING

from shardlift.access.permissions import Permission, has_permission, require_permission
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model.requests import ReplaceRequest, RestartRequest
lazy from shardlift.planning.rules.registry import require_known_rules

if TYPE_CHECKING:
    from collections.abc import Collection

    from shardlift.execution.backend import ClusterBackend
    from shardlift.model import Cluster, Policy
    from shardlift.model.requests import Move, UpgradeRequest
    from shardlift.service.clusters.spare_hosts import SpareHosts


def authorize_check(backend: ClusterBackend, cluster: Cluster) -> None:
    """Raise NotPermittedError if the caller is read-only and checking this cluster requires host access."""
    if not has_permission(Permission.RUN_TASKS) and backend.get_cluster_driver(cluster).inspects:
        require_permission(Permission.RUN_TASKS, f"check {cluster.name}, because the check accesses its hosts")


def authorize_policy(policy: Policy) -> None:
    """Raise NotPermittedError if anyone but the owner specifies a program or file on the server."""
    if policy.host_command or policy.script:
        require_permission(Permission.NAME_PROGRAMS)


def authorize_ignored_rules(rules: Collection[str]) -> None:
    """Raise NotPermittedError if anyone but an administrator ignores a rule, and UsageError if it does not exist."""
    if rules:
        require_permission(Permission.IGNORE_RULES)
        require_known_rules(rules)


def authorize_request_values(spare_hosts: SpareHosts, cluster: Cluster, request: UpgradeRequest | Move) -> None:
    """Raise NotPermittedError if the request contains values that only the owner may specify.

    These are the values that `authorize_policy` checks, and any host that is not a registered spare host. Hosts are
    restricted because Shardlift would log in to them.
    """
    authorize_policy(request.policy)
    if isinstance(request, RestartRequest):
        authorize_ignored_rules(request.ignore_rules)
    if isinstance(request, ReplaceRequest) and request.host and request.host not in spare_hosts.get_host_zones(cluster):
        require_permission(Permission.NAME_PROGRAMS)


def get_removal_permission(cluster: Cluster) -> Permission:
    """Return the permission required to delete a created cluster or to unregister an adopted one."""
    return Permission.CREATE_CLUSTERS if get_cluster_type(cluster.driver).is_provisioned else Permission.ADOPT
