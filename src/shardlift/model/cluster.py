"""Stored cluster and node records. See `observation` for the state that a running cluster reports."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.breakage import Breakage
from shardlift.model.held_canary import HeldCanary
from shardlift.model.image import EngineKind, Version
from shardlift.model.rollback_data import RollbackData
from shardlift.model.running_task import RunningTask
from shardlift.model.snapshot import SnapshotSettings
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.model.values import Choice
from shardlift.model.verification import Verifications


class Strategy(Choice):
    """How a node's shard copies are handled during its upgrade. See docs/tasks.md."""

    DRAIN = "drain"
    IN_PLACE = "in_place"
    AUTO = "auto"
    SURGE = "surge"

    @property
    def needs_evacuation(self) -> bool:
        """Whether Shardlift evacuates all shard copies before a node stops."""
        return self in {Strategy.DRAIN, Strategy.SURGE}

    @property
    def keeps_data(self) -> bool:
        """Whether a node restarts with its existing data directory."""
        return not self.needs_evacuation


class InstanceType(Choice):
    """A node type in the CSS API."""

    ESS = "ess"
    COLD = "ess-cold"
    CLIENT = "ess-client"
    MASTER = "ess-master"


class ClusterStatus(StrEnum):
    """Cluster status codes in the CSS API."""

    CREATING = "100"
    AVAILABLE = "200"
    UNAVAILABLE = "303"


ADOPTED = "adopted"
"""The driver for adopted clusters without host access."""

SSH = "ssh"
"""The driver for adopted clusters whose hosts are managed over SSH."""

HERE = "here"
COMPOSE = "compose"
COMPOSE_SSH = "compose-ssh"
"""The drivers for local systemd units, local Compose projects, and Compose projects over SSH."""


@dataclass(frozen=True, slots=True)
class Node:
    """A stored node, with its permanent identity and the image that it should run.

    `address`, `http_port` and `transport_port` do not change during an upgrade. `roles` uses the engine's role names,
    and is empty for the default roles (data, ingest, master-eligible). `rest_url` is None for plain HTTP at `address`.
    """

    id: str
    cluster_id: str
    name: str
    instance_type: InstanceType
    roles: tuple[str, ...]
    zone: str
    address: str
    http_port: int
    transport_port: int
    image_id: str
    rest_url: str | None = None

    @property
    def url(self) -> str:
        """Base URL of the node's REST API."""
        return self.rest_url or f"http://{self.address}:{self.http_port}"


@dataclass(frozen=True, slots=True)
class Cluster:
    """A stored cluster and its nodes, in order.

    `busy_with`: the kind of its unfinished task, or None if idle.
    `running_task`: that task's ID, and what it needs from an operator.
    `traffic_hook`: the hook without secrets (`TrafficHook.to_redacted_dict`), if any.
    `access`: the encrypted connection settings of an adopted cluster (`model.Access`).
    `site`: only processes at this site can reach its hosts.
    `kept`: the rollback data on its hosts, if any.
    `held_canary`: the canary that an ended upgrade has left undecided, if any.
    `abandoned`: the histories discarded by rollbacks, oldest first.
    `verifications`: the recorded results for its snapshot repositories.
    `upgrade_periods`: when its tasks let it run two versions, oldest first.
    `breakages`: what its tasks have left broken, until that is seen to work.
    """

    id: str
    project_id: str
    name: str
    engine: EngineKind
    version: Version
    image_id: str
    driver: str
    strategy: Strategy
    status: ClusterStatus
    created_at: datetime
    updated_at: datetime
    heap_mib: int
    nodes: tuple[Node, ...]
    failed_reason: str | None = None
    traffic_hook: Mapping[str, object] | None = None
    busy_with: str | None = None
    snapshots: SnapshotSettings = field(default_factory=SnapshotSettings)
    access: str | None = field(default=None, repr=False)
    site: str = ""
    kept: RollbackData | None = None
    held_canary: HeldCanary | None = None
    abandoned: tuple[AbandonedHistory, ...] = ()
    verifications: Verifications = field(default_factory=Verifications)
    upgrade_periods: UpgradePeriods = ()
    running_task: RunningTask | None = None
    breakages: tuple[Breakage, ...] = ()

    def get_node(self, name: str) -> Node:
        """Return the node with the given name. Raises KeyError if there is none."""
        for node in self.nodes:
            if node.name == name:
                return node
        raise KeyError(name)

    def find_node(self, ref: str) -> Node | None:
        """Return the node with the given ID or name, or None."""
        return next((node for node in self.nodes if ref in (node.id, node.name)), None)
