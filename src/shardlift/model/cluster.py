"""Clusters and nodes as Shardlift stores them. `observation` has what a running cluster reports."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.image import EngineKind, Version
from shardlift.model.kept import Kept
from shardlift.model.snapshot import SnapshotSettings
from shardlift.model.values import Choice
from shardlift.model.verification import Verifications


class Strategy(Choice):
    """What happens to the shard copies of a node while it is upgraded; see the table in docs/strategies.md."""

    DRAIN = "drain"
    IN_PLACE = "in_place"
    AUTO = "auto"
    SURGE = "surge"

    @property
    def empties(self) -> bool:
        """Whether Shardlift evacuates all shard copies before a node stops."""
        return self in {Strategy.DRAIN, Strategy.SURGE}

    @property
    def keeps_data(self) -> bool:
        """Whether a node comes back with the data path that it had."""
        return not self.empties


class InstanceType(Choice):
    """The type of a node, as the CSS API names it."""

    ESS = "ess"
    COLD = "ess-cold"
    CLIENT = "ess-client"
    MASTER = "ess-master"


class ClusterStatus(StrEnum):
    """CSS status words: 100 being created, 200 available, 303 unavailable."""

    CREATING = "100"
    AVAILABLE = "200"
    UNAVAILABLE = "303"


ADOPTED = "adopted"
"""The driver of clusters that somebody else has created, and whose hosts Shardlift cannot reach."""

SSH = "ssh"
"""The driver of clusters that somebody else has created, and whose hosts Shardlift reaches over SSH."""

HERE, COMPOSE, COMPOSE_SSH = "here", "compose", "compose-ssh"
"""The drivers of adopted systemd units on this machine, and of Compose projects on this machine and over SSH."""


@dataclass(frozen=True, slots=True)
class Node:
    """One node: its identity, which never changes, and the image it is meant to run.

    `address`, `http_port` and `transport_port` stay through an upgrade. `roles` are the engine's own role words, empty
    for the engine's default (data, ingest, master-eligible). `rest_url`: None for plain HTTP at the address.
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
    """One cluster with its nodes, in node order. `busy_with` is the kind of its unfinished task, None when idle.

    `traffic_hook`: what may be shown of it (`TrafficHook.document`), None when it has none. `access`: how to reach an
    adopted cluster (`model.Access`), encrypted. `site`: only processes of this site reach its hosts. `kept`: None
    unless its hosts keep what a rollback needs. `abandoned`: what its rollbacks discarded, oldest first.
    `verifications`: the recorded results for its snapshot repositories.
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
    kept: Kept | None = None
    abandoned: tuple[AbandonedHistory, ...] = ()
    verifications: Verifications = field(default_factory=Verifications)

    def node(self, name: str) -> Node:
        """The node of that name. Raises KeyError when there is none."""
        for node in self.nodes:
            if node.name == name:
                return node
        raise KeyError(name)

    def find(self, ref: str) -> Node | None:
        """Return the node with this id or name, also by the name that earlier releases would have given it."""
        found = (node for name in (ref, present_name(ref)) for node in self.nodes if name in (node.id, node.name))
        return next(found, None)


def present_name(name: str) -> str:
    """Return today's name of a master or a client, for that which earlier releases gave it. Other names stay."""
    return name.replace("-ess-master-emn-", "-ess-master-esn-").replace("-ess-client-ecn-", "-ess-client-esn-")
