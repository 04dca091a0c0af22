"""Cluster types by driver name. Other code should test a type's properties instead of its name."""

from dataclasses import dataclass

from shardlift.errors import UsageError
from shardlift.model import ADOPTED, SSH, Access
from shardlift.model.cluster import COMPOSE, COMPOSE_SSH, HERE


@dataclass(frozen=True, slots=True)
class ClusterType:
    """The static properties of a cluster type.

    `is_provisioned`: whether Shardlift creates and deletes the cluster instead of adopting it.
    `nodes_max`: the maximum number of nodes in a cluster that Shardlift creates.
    `real`: whether the cluster has real engines and data.
    `has_canary_by_default`: whether the first upgraded node waits for approval by default.
    `is_site_bound`: whether only Shardlift servers in the same network can reach the hosts.
    `by_hand`: whether only an operator can make changes on the hosts.
    `is_machine_bound`: whether the cluster was adopted on this machine and may not be managed from any other.
    `is_compose`: whether the nodes are Docker Compose services.
    """

    is_provisioned: bool = False
    nodes_max: int = 0
    real: bool = True
    has_canary_by_default: bool = False
    is_site_bound: bool = False
    by_hand: bool = False
    is_machine_bound: bool = False
    is_compose: bool = False

    @property
    def is_local(self) -> bool:
        """Whether the nodes run on the same machine as the state directory."""
        return self.is_provisioned or self.is_machine_bound

    @property
    def has_host_access(self) -> bool:
        """Whether the cluster was adopted with `--ssh`, `--here` or `--compose`."""
        return not (self.is_provisioned or self.by_hand)


KINDS = {
    "local": ClusterType(is_provisioned=True, nodes_max=200),
    "sim": ClusterType(is_provisioned=True, nodes_max=1000, real=False),
    ADOPTED: ClusterType(has_canary_by_default=True, by_hand=True),
    SSH: ClusterType(has_canary_by_default=True, is_site_bound=True),
    HERE: ClusterType(has_canary_by_default=True, is_machine_bound=True),
    COMPOSE: ClusterType(has_canary_by_default=True, is_machine_bound=True, is_compose=True),
    COMPOSE_SSH: ClusterType(has_canary_by_default=True, is_site_bound=True, is_compose=True),
}
CREATED_KINDS = tuple(name for name, kind in KINDS.items() if kind.is_provisioned)
LOCAL_KINDS = tuple(name for name, kind in KINDS.items() if kind.is_local)


def select_driver(access: Access) -> str:
    """Return the driver name for a cluster that is adopted with these access settings."""
    if access.ssh is None:
        return ADOPTED
    if access.compose is not None:
        return COMPOSE if access.ssh.machine else COMPOSE_SSH
    return HERE if access.ssh.machine else SSH


def get_cluster_type(driver: str) -> ClusterType:
    if driver not in KINDS:
        raise UsageError(
            f"unknown driver {driver!r}",
            field="driver",
            value=driver,
            remedy=f"choose one of: {', '.join(CREATED_KINDS)}",
        )
    return KINDS[driver]
