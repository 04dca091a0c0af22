"""Requests to the service, and its small answers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, fields
from enum import StrEnum, auto
from typing import Any, Generic, Literal, TypeVar

from shardlift.model import (
    Cluster,
    InstanceType,
    Policy,
    Simulation,
    Strategy,
    TaskKind,
    ZoneChange,
)
from shardlift.model.finding import Finding

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Credentials:
    """A key of a project. `sk` and `token` are secrets: only credentials.toml may keep them."""

    url: str
    project_id: str
    project: str
    ak: str
    sk: str
    token: str


@dataclass(frozen=True, slots=True)
class Project:
    id: str
    name: str


@dataclass(frozen=True, slots=True)
class NodeGroup:
    """New nodes of one instance type, dealt to the zones of the cluster in turn."""

    instance_type: InstanceType
    count: int


@dataclass(frozen=True, slots=True)
class CreateCluster:
    """A new cluster. `image` is `opensearch:2.19.4` or an image id; `zones` are dealt to the nodes in turn.

    `simulation` is for the driver `sim` alone; None takes its defaults.
    """

    project_id: str
    name: str
    image: str
    groups: tuple[NodeGroup, ...]
    zones: tuple[str, ...] = ("zone-a",)
    driver: str = "local"
    strategy: Strategy = Strategy.AUTO
    heap_mib: int | None = None
    simulation: Simulation | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleOptions:
    """The options of a request that rules read. Each field reaches `RuleInput` under the same name.

    `backup_check`: every index must be in a successful snapshot. `load_check`: refuse while the nodes are under load.
    `batch_size`: the maximum number of nodes that stop together.
    """

    backup_check: bool = False
    load_check: bool = False
    batch_size: int = 1


RULE_FLAGS = tuple(option.name for option in fields(RuleOptions) if option.default is False)
"""The Boolean rule options. The API, the web UI and the command line all use these names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOptions(RuleOptions):
    """The options of a request that apply to each of its tasks.

    `policy`: how the task proceeds from node to node. `rehearse`: with host access, first start a copy of each node
    with the image; None means yes for a task, and no for a check. `needs_batches`: refuse if each node would stop
    alone, for clients that see no plan beforehand.
    """

    agency: str = ""
    policy: Policy = field(default_factory=Policy)
    rehearse: bool | None = None
    needs_batches: bool = False


def extract_options(source: RuleOptions, kind: type[RuleOptions]) -> dict[str, Any]:
    """Return the values of the options that `kind` declares, as keyword arguments."""
    return {option.name: getattr(source, option.name) for option in fields(kind)}


@dataclass(frozen=True, slots=True)
class UpgradeRequest(TaskOptions):
    """An upgrade of all nodes of one cluster. A `strategy` of None selects the cluster's own.

    `upgrade_type` is a CSS type: `same` (a newer image of the same version), `cross` (another version of the same
    engine), `cross-engine`, or None for any. `via`: images that the upgrade path must include, in order. `snapshot`:
    take one first, and again if a later hop needs one. `reindex`: rebuild the indices that the next hop cannot open.
    """

    cluster_id: str
    image: str
    strategy: Strategy | None = None
    _: KW_ONLY
    upgrade_type: str | None = None
    via: tuple[str, ...] = ()
    snapshot: bool = False
    reindex: bool = False


class UpgradeKind(StrEnum):
    """How an upgrade is stored.

    TASK: a single task. PATH: a job that starts together with the task of its first hop. GROUP: one job for each
    cluster, whose first task starts later, after the snapshot or after the previous cluster.
    """

    TASK = auto()
    PATH = auto()
    GROUP = auto()


def choose_upgrade_kind(*, clusters: int, hops: int, via: Sequence[str], snapshot: bool) -> UpgradeKind:
    """Return the simplest kind that can do this upgrade. `hops`: the most that any of the clusters needs."""
    if clusters > 1 or snapshot:
        return UpgradeKind.GROUP
    return UpgradeKind.PATH if hops > 1 or via else UpgradeKind.TASK


@dataclass(frozen=True, slots=True)
class PolicyChange:
    """A change to the policy of a task; None keeps a part as it is.

    `gates`, by name, and `windows` replace all earlier ones; an empty value removes them. `canary` can only be False,
    which approves the canary in advance.
    """

    canary: bool | None = None
    gates: Mapping[str, object] | None = None
    windows: Sequence[str] | None = None


@dataclass(frozen=True, slots=True)
class MigrateRequest:
    """A change of zones of all nodes of a CSS type (`ess`, `ess-cold`, `ess-client`, `ess-master`, `all`).

    `az_migrate` moves nodes from the zone `source` to the zone `target`. `multi_az_change` spreads them evenly over all
    zones of `target`, joined by commas, and moves as few nodes as possible. None: `target` decides, by its zones.
    """

    cluster_id: str
    source: str
    target: str
    inst_type: str = "all"
    migrate_type: str | None = None
    agency: str = ""
    backup_check: bool = False
    policy: Policy = field(default_factory=Policy)


@dataclass(frozen=True, slots=True)
class ReplaceRequest:
    """A new host for one node, given by id or name.

    `migrate_data`: Shardlift evacuates the node first. Otherwise its data comes from the other copies of its shards.
    `host`: the one to which the node moves; empty if it stays where it is, and gets an empty data folder.
    """

    cluster_id: str
    node: str
    migrate_data: bool = True
    agency: str = ""
    host: str = ""
    policy: Policy = field(default_factory=Policy)


@dataclass(frozen=True, slots=True)
class RestartRequest:
    """A restart of nodes, one by one. `value` names them, joined by commas.

    `by` says what `value` has: types for `role`, ids or names for `node`, zones for `az`. `policy`: how the task goes
    from node to node, and what happens on each host while its node is away.
    """

    cluster_id: str
    by: Literal["role", "node", "az"] = "role"
    value: str = "all"
    policy: Policy = field(default_factory=Policy)


Move = MigrateRequest | ReplaceRequest | RestartRequest


@dataclass(frozen=True, slots=True)
class Intent(TaskOptions):
    """What a task should do with which nodes, for every kind of request.

    `chosen`: names of the nodes, None for those that do not run the image yet. `to_zones`: the new zones of those that
    move. `unsaved`: nodes come back with an empty disk, and Shardlift does not evacuate them before. `zones`: the
    requested change of zones. `hosts`: the new host of each node that moves.
    `snapshot_first`: a check counts on a snapshot that Shardlift would take. `node_s`: how long a node was away in the
    cluster's last task; None if unknown.
    `skipped`: warnings of names in the request that match no node.
    """

    kind: TaskKind
    strategy: Strategy
    chosen: frozenset[str] | None = None
    to_zones: Mapping[str, str] = field(default_factory=dict)
    unsaved: bool = False
    zones: ZoneChange | None = None
    hosts: Mapping[str, str] = field(default_factory=dict)
    snapshot_first: bool = False
    node_s: float | None = None
    skipped: tuple[Finding, ...] = ()

    @property
    def installs(self) -> bool:
        """Whether Shardlift brings the image to the hosts. A restart needs none, and others fetch it themselves."""
        return self.kind is not TaskKind.REBOOTING and not self.policy.operated


def upgrade_intent(cluster: Cluster, request: UpgradeRequest, *, snapshot_first: bool = False) -> Intent:
    """Return the intent for one hop. `snapshot_first`: its snapshot is still to be taken, so rules may count on it."""
    return Intent(
        kind=TaskKind.UPGRADING,
        strategy=Strategy.IN_PLACE if request.policy.downtime else request.strategy or cluster.strategy,
        snapshot_first=snapshot_first,
        **extract_options(request, TaskOptions),
    )


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """Some `items` of `total`."""

    total: int
    items: tuple[T, ...]


@dataclass(frozen=True, slots=True)
class NodeState:
    """A node now: its process, and the version that it reports. Both are None if unknown."""

    pid: int | None
    version: str | None
    answers: bool
