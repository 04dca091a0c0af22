"""Request and simple result types of the service layer."""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, fields
from enum import StrEnum, auto
from typing import Any, Literal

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
from shardlift.model.rule_options import RuleOptions


@dataclass(frozen=True, slots=True)
class Credentials:
    """The access key of a project. `sk` and `token` are secrets that may only be stored in credentials.toml."""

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
    """New nodes of one instance type, distributed round-robin across the cluster's zones."""

    instance_type: InstanceType
    count: int


@dataclass(frozen=True, slots=True)
class CreateClusterRequest:
    """A request to create a cluster.

    `image` is an image ID or a reference such as `opensearch:2.19.4`. Nodes are assigned to `zones` round-robin.
    `simulation` applies only to the `sim` driver, and None selects its defaults.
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


RULE_FLAGS = tuple(option.name for option in fields(RuleOptions) if option.default is False)
"""The Boolean rule options. The API, the web UI and the command line all use these names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOptions(RuleOptions):
    """The request options that apply to each task created for the request.

    `policy`: how the task proceeds from node to node.
    `rehearse`: whether to first test-start a copy of each node on the target image, which requires host access. If
    None, a task rehearses, and a check does not.
    `needs_batches`: whether to reject the request if nodes can only stop one at a time. This is for clients that do not
    preview the plan.
    """

    agency: str = ""
    policy: Policy = field(default_factory=Policy)
    rehearse: bool | None = None
    needs_batches: bool = False


def extract_options(source: RuleOptions, kind: type[RuleOptions]) -> dict[str, Any]:
    """Return the fields of `source` that the options class `kind` defines, as keyword arguments."""
    return {option.name: getattr(source, option.name) for option in fields(kind)}


@dataclass(frozen=True, slots=True)
class UpgradeRequest(TaskOptions):
    """A request to upgrade all nodes of a cluster.

    `strategy`: None selects the cluster's default.
    `upgrade_type`: the CSS type, which is `same` (a newer image of the same version), `cross` (another version of the
    same engine), `cross-engine`, or None for any.
    `via`: images that the upgrade path must include, in order.
    `reindex`: rebuild the indices that the next hop cannot open.
    `system_indices`: with `reindex`, also rebuild OpenSearch's system and plugin indices.
    `confirmed_indices`: with `reindex`, the old indices that the operator has seen, or None to rebuild any.
    """

    cluster_id: str
    image: str
    strategy: Strategy | None = None
    _: KW_ONLY
    upgrade_type: str | None = None
    via: tuple[str, ...] = ()
    reindex: bool = False
    system_indices: bool = False
    confirmed_indices: tuple[str, ...] | None = None


class UpgradeKind(StrEnum):
    """The form in which an upgrade request is stored.

    TASK: a single task.
    PATH: a job that starts together with the task of its first hop, or without a task if a rebuild comes first.
    """

    TASK = auto()
    PATH = auto()


class Control(StrEnum):
    """A request to the work that an operator has started on a cluster."""

    PAUSE = auto()
    RESUME = auto()
    POLICY = auto()
    RETRY = auto()
    ABORT = auto()


@dataclass(frozen=True, slots=True)
class PolicyChange:
    """An update to a task's policy. Fields that are None are left unchanged.

    `gates` (by name) and `windows` replace the existing values, and an empty value removes them. `canary` can only be
    False, which approves the canary in advance.
    """

    canary: bool | None = None
    gates: Mapping[str, object] | None = None
    windows: Sequence[str] | None = None


@dataclass(frozen=True, slots=True)
class MigrateRequest:
    """A request to change the zones of all nodes of a type (`ess`, `ess-cold`, `ess-client`, `ess-master`, `all`).

    `az_migrate` moves nodes from the zone `source` to the zone `target`. `multi_az_change` spreads them evenly over the
    comma-separated zones in `target`, moving as few as possible. If `migrate_type` is None, it is inferred from
    `target`.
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
    """A request to replace a node, given by ID or name.

    `migrate_data`: evacuate the node first. Otherwise its shards are recovered from other copies.
    `host`: the destination host. If empty, the node stays on its host and gets an empty data directory.
    """

    cluster_id: str
    node: str
    migrate_data: bool = True
    agency: str = ""
    host: str = ""
    policy: Policy = field(default_factory=Policy)


@dataclass(frozen=True, slots=True)
class RestartRequest:
    """A request for a rolling restart.

    `value` is a comma-separated list of node types, node IDs or names, or zones, depending on `by`. `policy` controls
    how the task proceeds between nodes, and what runs on each host while its node is down. `rehearse` and
    `ignore_rules` are as in `TaskOptions`.
    """

    cluster_id: str
    by: Literal["role", "node", "az"] = "role"
    value: str = "all"
    policy: Policy = field(default_factory=Policy)
    rehearse: bool | None = None
    ignore_rules: tuple[str, ...] = ()


Move = MigrateRequest | ReplaceRequest | RestartRequest


@dataclass(frozen=True, slots=True)
class Intent(TaskOptions):
    """The nodes and goal of a task, in a form common to all request types.

    `selected_nodes`: the node names, or None for all nodes that do not run the image yet.
    `to_zones`: the new zone of each node that moves.
    `discards_data`: nodes rejoin with an empty disk, without being evacuated first.
    `zones`: the requested zone change.
    `hosts`: the new host of each node that moves.
    `rebuilds_first`: the check assumes that a rebuild of old indices comes first.
    `is_runbook`: an operator sends the requests with another account, and saves no rollback data.
    `node_downtime_s`: how long a node was down in the cluster's previous task, or None if unknown.
    `failed_comparisons`: see `RuleInput`.
    `down_nodes`: the nodes that the task repairs, if they are known. A restart does not wait for their rehearsal.
    """

    kind: TaskKind
    strategy: Strategy
    selected_nodes: frozenset[str] | None = None
    to_zones: Mapping[str, str] = field(default_factory=dict)
    discards_data: bool = False
    zones: ZoneChange | None = None
    hosts: Mapping[str, str] = field(default_factory=dict)
    rebuilds_first: bool = False
    is_runbook: bool = False
    node_downtime_s: float | None = None
    failed_comparisons: Mapping[str, Finding] = field(default_factory=dict)
    down_nodes: frozenset[str] = frozenset()

    @property
    def installs_image(self) -> bool:
        """Whether Shardlift installs the image on the hosts. False for restarts and operator-managed hosts."""
        return self.kind is not TaskKind.REBOOTING and not self.policy.is_operator_managed


def build_upgrade_intent(cluster: Cluster, request: UpgradeRequest) -> Intent:
    """Build the intent for one upgrade hop."""
    return Intent(
        kind=TaskKind.UPGRADING,
        strategy=Strategy.IN_PLACE if request.policy.downtime else request.strategy or cluster.strategy,
        **extract_options(request, TaskOptions),
    )


@dataclass(frozen=True, slots=True)
class Page[T]:
    """One page of results, with the total number of items."""

    total: int
    items: tuple[T, ...]


@dataclass(frozen=True, slots=True)
class NodeState:
    """The current state of a node. `pid` and `version` are None if unknown."""

    pid: int | None
    version: str | None
    is_responding: bool
