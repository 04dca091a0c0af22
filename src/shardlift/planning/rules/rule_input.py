"""Everything that a rule may read, and how a rule reports what it found."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.model import (
    Cluster,
    Finding,
    HostReport,
    Image,
    NewHost,
    Node,
    NodePlan,
    Observation,
    PluginSeen,
    Severity,
    Strategy,
    TaskKind,
)
from shardlift.model.finding import FindingTag
from shardlift.model.requests import RuleOptions
from shardlift.planning.allocation import limits
from shardlift.text.printed import request


@dataclass(frozen=True, slots=True)
class RuleInput(RuleOptions):
    """One question: may `cluster`, observed as `seen`, go to `image` by `strategy`?

    The question is about the whole plan, unless one of these is set:

    - `node`: may this node stop now? `mates` names the nodes that stop at the same moment. `node_plan`: what happens
      to the node. `holds_replicas`: the task itself has restricted `allocation.enable`.
    - `batches`: is this order safe? The nodes of a batch stop together, and the batches follow each other.

    The request decides the `RuleOptions` and `canary` (the first node returns without shard copies and waits for an
    approval). `budget`: how many nodes may be away at once.
    `image_plugins`: what comes with the image. `java_problem`: why the host has no JVM for the image; None if it has
    one. `own_tokens`: exclusions that the running task itself has set.

    Tasks of another `kind` than an upgrade name their nodes in `chosen`. `to_zones`: the new zone of each node that
    changes zones. `spreads`: the task spreads the nodes over several zones. `unsaved`: nodes return with an empty disk,
    and Shardlift does not evacuate them first. `operated`: somebody else works on the hosts. So nodes keep
    their disks, and Shardlift neither translates configuration files nor chooses a Java. `hosts`: what the host of each
    node reports, by the node's name; empty if Shardlift cannot ask there. `new_hosts`: the host to which a node moves.
    `reboots`: each host reboots while its node is stopped. `hosts_later`: Shardlift asks the hosts after these rules.

    `downtime`: all nodes stop together, whichever `node` the question is about. `keep_problems`: why a node's host
    cannot keep what the old version needs; None if no host keeps anything. `snapshot_first`: Shardlift takes a snapshot
    before the task. `node_s`: how long a node was away in the cluster's last task; None if unknown.
    """

    seen: Observation
    cluster: Cluster
    image: Image
    strategy: Strategy
    node: Node | None = None
    image_plugins: tuple[PluginSeen, ...] | None = None
    java_problem: str | None = None
    own_tokens: frozenset[str] = frozenset()
    canary: bool = False
    batches: tuple[tuple[Node, ...], ...] = ()
    budget: int = 1
    kind: TaskKind = TaskKind.UPGRADING
    chosen: frozenset[str] | None = None
    to_zones: Mapping[str, str] = field(default_factory=dict)
    unsaved: bool = False
    spreads: bool = False
    mates: frozenset[str] = frozenset()
    operated: bool = False
    hosts: Mapping[str, HostReport] = field(default_factory=dict)
    new_hosts: Mapping[str, NewHost] = field(default_factory=dict)
    reboots: bool = False
    node_plan: NodePlan | None = None
    holds_replicas: bool = False
    hosts_later: bool = False
    downtime: bool = False
    keep_problems: Mapping[str, str] | None = None
    snapshot_first: bool = False
    node_s: float | None = None

    @property
    def keeps(self) -> bool:
        """Whether the hosts keep all that the old version needs, so that the upgrade can be rolled back."""
        able = self.downtime and self.kind is TaskKind.UPGRADING and self.keep_problems == {}
        return able and len({node.image_id for node in self.cluster.nodes}) == 1

    @property
    def translates(self) -> bool:
        """Whether Shardlift itself fits the configuration files to the target."""
        return not self.operated or bool(self.hosts) or self.hosts_later

    @property
    def zone_attribute(self) -> str:
        """The name of the attribute that has a node's zone."""
        return limits.zone_attribute(self.seen.settings, self.seen.nodes, self.cluster.nodes)

    @property
    def spares(self) -> frozenset[str]:
        """Names of the spare nodes that Shardlift has added."""
        known = {node.name for node in self.cluster.nodes}
        prefix = spare_prefix(self.cluster)
        return frozenset(name for name in self.seen.members if name.startswith(prefix) and name not in known)

    @property
    def to_stop(self) -> tuple[Node, ...]:
        """The nodes that are to stop: `node`, or all nodes that do not run the image yet. With a downtime, all."""
        if self.downtime:
            return self.cluster.nodes
        return self.waiting if self.node is None else (self.node,)

    @property
    def waiting(self) -> tuple[Node, ...]:
        """All nodes that do not run the image yet, or that the task has chosen, even if the question is about one."""
        if self.chosen is not None:
            return tuple(node for node in self.cluster.nodes if node.name in self.chosen)
        return tuple(node for node in self.cluster.nodes if node.image_id != self.image.id)

    @property
    def moves_last_copies(self) -> bool:
        """Whether copies that are started nowhere else leave a node before it stops, and the others stay."""
        return self.strategy is Strategy.AUTO or self.kind is TaskKind.REBOOTING

    @property
    def keeps_copies(self) -> bool:
        """Whether all shard copies stay on a node while it is away."""
        return (self.strategy is Strategy.IN_PLACE and not self.moves_last_copies) or self.unsaved

    @property
    def wipes(self) -> bool:
        """Whether data nodes return with an empty disk."""
        keeps_disk = self.operated and self.kind is TaskKind.UPGRADING
        return not keeps_disk and (self.strategy.empties or self.unsaved)

    def or_strategy(self, other: Strategy) -> str:
        """Return the end of a remedy that offers another strategy. Only an upgrade that has not begun has a choice."""
        chooses = self.kind is TaskKind.UPGRADING and self.node is None and other is not self.strategy
        return f", or use the {other} strategy" if chooses else ""

    @property
    def out(self) -> tuple[Node, ...]:
        """The nodes that should be in the cluster and are not."""
        return tuple(node for node in self.cluster.nodes if node.name not in self.seen.members)

    @property
    def repairs(self) -> tuple[Node, ...]:
        """The nodes out of the cluster that the task repairs, before it stops any other node."""
        names = {node.name for node in self.to_stop}
        return tuple(node for node in self.out if node.name in names)

    @property
    def repairing(self) -> bool:
        """Whether `node` itself is out of the cluster. To repair it takes nothing away."""
        return self.node is not None and self.node.name not in self.seen.members


def spare_prefix(cluster: Cluster) -> str:
    """Return the beginning of the names of the cluster's spare nodes."""
    return f"{cluster.name}-spare-"


def blocks(
    subject: str = "", *, reason: str, evidence: str, remedy: str, rule: str = "", tag: FindingTag | None = None
) -> Finding:
    """Return a finding that forbids the plan or the stop.

    `subject`: the node or index that it is about; by default, it is about the cluster. `rule`: only for a finding that
    no rule yields, because a rule's findings get its name (`lists.py`).
    """
    return Finding(rule, Severity.BLOCK, subject, reason, evidence, remedy, tag)


def warns(
    subject: str = "", *, reason: str, evidence: str, remedy: str, rule: str = "", tag: FindingTag | None = None
) -> Finding:
    """Return a finding that people should read, but that forbids nothing."""
    return Finding(rule, Severity.WARN, subject, reason, evidence, remedy, tag)


def put_settings(layer: str, key: str, value: str | int | None) -> str:
    """Return the request that sets one cluster setting, ready to copy. None deletes the setting."""
    return request("PUT _cluster/settings", body={layer: {key: value}})


def put_index(index: str, key: str, value: str | int | None) -> str:
    """Return the request that sets one setting of an index, ready to copy. None deletes the setting."""
    return request("PUT {}/_settings", index, body={key: value})
