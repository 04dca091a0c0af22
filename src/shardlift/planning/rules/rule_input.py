"""The input that rules evaluate, and helpers for building findings."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from shardlift.messages.quoting import request
from shardlift.model import (
    Cluster,
    Finding,
    HostReport,
    Image,
    NewHost,
    Node,
    NodePlan,
    Observation,
    ObservedPlugin,
    Severity,
    Strategy,
    TaskKind,
    Version,
)
from shardlift.model.deprecation_log import DeprecationLog
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.finding import FindingTag, FindingTopic, Prediction, Timing
from shardlift.model.repository_storage import RepositoryStorage
from shardlift.model.rule_options import RuleOptions
from shardlift.planning.allocation import limits

_RELEASE = re.compile(r"\d+\.\d+\.\d+")


@dataclass(frozen=True, slots=True)
class RuleInput(RuleOptions):
    """The input for checking whether `cluster`, observed as `observation`, may change to `image` using `strategy`.

    Rules check the whole plan, unless `node` or `batches` is set.

    `node`: the node that is about to stop.
    `batch_peers`: the nodes that stop at the same time.
    `node_plan`: the plan for that node.
    `holds_replicas`: whether the task itself has restricted `allocation.enable`.
    `batches`: the sequence of batches to check. The nodes of a batch stop together.

    The request determines the `RuleOptions` and `canary`.

    `canary`: whether the first node rejoins without shard copies and waits for approval.
    `max_nodes_down`: the number of nodes that may be down at the same time.
    `image_plugins`: the plugins that the image includes.
    `java_problem`: why the host has no JVM for the image, or None.
    `own_exclusions`: the exclusions that the running task has set.

    `selected_nodes`: the selected nodes, for tasks whose `kind` is not an upgrade.
    `to_zones`: the new zone of each node that changes zones.
    `spreads_over_zones`: whether the task spreads the nodes over several zones.
    `discards_data`: whether nodes rejoin with an empty disk without being evacuated first.
    `has_operator_installation`: whether the engine's installation, configuration and JVM belong to the operator. This
    includes clusters that Shardlift upgrades over SSH or with Compose. It is false only if Shardlift created the nodes
    and also performs the host steps. For whether Shardlift edits the files, see `can_translate_config`.
    `hosts`: the host reports by node name; empty if Shardlift cannot query the hosts.
    `discovery`: the settings for each node's next start, if they were read from its host.
    `missing_files`: the files of analyzers that each examined host lacks.
    `repository_storage`: the file system repositories by name, once the hosts may be queried.
    `runs_script`: whether the operator's script runs while a node is stopped.
    `deprecation_logs`: the logs by node name, if they were read.
    `new_hosts`: the host to which each node moves.
    `reboots`: whether each host reboots while its node is stopped.
    `defers_host_checks`: whether Shardlift queries the hosts after these rules have run.

    `downtime`: whether all nodes stop together, regardless of `node`.
    `rollback_data_problems`: why a node's host cannot save rollback data; None if no host saves any.
    `rebuilds_first`: whether Shardlift rebuilds the indices that are too old before the task.
    `node_downtime_s`: the seconds that a node was down in the cluster's last task, or None if unknown.
    `failed_comparisons`: the finding about each release whose comparison has failed, by its reference.
    """

    observation: Observation
    cluster: Cluster
    image: Image
    strategy: Strategy
    node: Node | None = None
    image_plugins: tuple[ObservedPlugin, ...] | None = None
    java_problem: str | None = None
    own_exclusions: frozenset[str] = frozenset()
    canary: bool = False
    batches: tuple[tuple[Node, ...], ...] = ()
    max_nodes_down: int = 1
    kind: TaskKind = TaskKind.UPGRADING
    selected_nodes: frozenset[str] | None = None
    to_zones: Mapping[str, str] = field(default_factory=dict)
    discards_data: bool = False
    spreads_over_zones: bool = False
    batch_peers: frozenset[str] = frozenset()
    has_operator_installation: bool = False
    hosts: Mapping[str, HostReport] = field(default_factory=dict)
    discovery: Mapping[str, DiscoveryConfig] = field(default_factory=dict)
    missing_files: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    repository_storage: Mapping[str, RepositoryStorage] = field(default_factory=dict)
    runs_script: bool = False
    deprecation_logs: Mapping[str, DeprecationLog] = field(default_factory=dict)
    new_hosts: Mapping[str, NewHost] = field(default_factory=dict)
    reboots: bool = False
    node_plan: NodePlan | None = None
    holds_replicas: bool = False
    defers_host_checks: bool = False
    downtime: bool = False
    rollback_data_problems: Mapping[str, str] | None = None
    rebuilds_first: bool = False
    node_downtime_s: float | None = None
    failed_comparisons: Mapping[str, Finding] = field(default_factory=dict)

    @property
    def offered_versions(self) -> frozenset[Version] | None:
        """The versions that all hosts can install from packages, or None if that is unknown."""
        hosts = [host for host in self.hosts.values() if host.installed.kind in {"deb", "rpm"}]
        if not hosts:
            return None
        shared = frozenset.intersection(*(host.installable_versions for host in hosts))
        return frozenset(Version.parse(number) for number in shared if _RELEASE.fullmatch(number))

    @property
    def can_save_rollback_data(self) -> bool:
        """Whether the hosts will save everything needed to roll back the upgrade."""
        able = self.downtime and self.kind is TaskKind.UPGRADING and self.rollback_data_problems == {}
        return able and len({node.image_id for node in self.cluster.nodes}) == 1

    @property
    def can_translate_config(self) -> bool:
        """Whether Shardlift adapts the configuration files to the target version itself."""
        return not self.has_operator_installation or bool(self.hosts) or self.defers_host_checks

    @property
    def zone_attribute(self) -> str:
        """The name of the node attribute that holds the zone."""
        return limits.detect_zone_attribute(self.observation.settings, self.observation.nodes, self.cluster.nodes)

    @property
    def spare_names(self) -> frozenset[str]:
        """Names of the spare nodes that Shardlift has added."""
        known = {node.name for node in self.cluster.nodes}
        prefix = get_spare_prefix(self.cluster)
        return frozenset(name for name in self.observation.members if name.startswith(prefix) and name not in known)

    @property
    def nodes_to_stop(self) -> tuple[Node, ...]:
        """The nodes that will be stopped.

        A full-cluster restart stops all nodes. Otherwise this contains only `self.node` if that is set, or else all
        pending nodes.
        """
        if self.downtime:
            return self.cluster.nodes
        return self.pending_nodes if self.node is None else (self.node,)

    @property
    def pending_nodes(self) -> tuple[Node, ...]:
        """The nodes that the task has to process, even if `self.node` limits the check to one of them.

        These are the explicitly selected nodes, or by default all nodes that do not run the target image yet.
        """
        if self.selected_nodes is not None:
            return tuple(node for node in self.cluster.nodes if node.name in self.selected_nodes)
        return tuple(node for node in self.cluster.nodes if node.image_id != self.image.id)

    @property
    def moves_last_copies(self) -> bool:
        """Whether a node's unreplicated shards are relocated before it stops, while its other copies stay."""
        return self.strategy is Strategy.AUTO or self.kind is TaskKind.REBOOTING

    @property
    def skips_evacuation(self) -> bool:
        """Whether a node stops without any of its shard copies being relocated."""
        return (self.strategy is Strategy.IN_PLACE and not self.moves_last_copies) or self.discards_data

    @property
    def wipes_data(self) -> bool:
        """Whether data nodes rejoin with an empty disk."""
        keeps_disk = self.has_operator_installation and self.kind is TaskKind.UPGRADING
        return not keeps_disk and (self.strategy.needs_evacuation or self.discards_data)

    def suggest_strategy(self, other: Strategy) -> str:
        """Return remedy text that suggests another strategy, or an empty string.

        The strategy can be changed only for an upgrade that has not started.
        """
        chooses = self.kind is TaskKind.UPGRADING and self.node is None and other is not self.strategy
        return f", or use the {other} strategy" if chooses else ""

    @property
    def missing_nodes(self) -> tuple[Node, ...]:
        """The nodes that have left the cluster or do not respond."""
        return tuple(node for node in self.cluster.nodes if node.name not in self.observation.members)

    @property
    def nodes_to_repair(self) -> tuple[Node, ...]:
        """The missing nodes that the task repairs before it stops any other node."""
        names = {node.name for node in self.nodes_to_stop}
        return tuple(node for node in self.missing_nodes if node.name in names)

    @property
    def is_only_repairing(self) -> bool:
        """Whether no responding node will be stopped."""
        return self.nodes_to_repair == self.nodes_to_stop

    @property
    def is_needed_for_repair(self) -> bool:
        """Whether a missing node depends on this task. Only an upgrade repairs a partially upgraded node."""
        return bool(self.nodes_to_repair) and (self.is_only_repairing or self.kind is TaskKind.UPGRADING)

    @property
    def is_repair(self) -> bool:
        """Whether `node` is already missing from the cluster, so that working on it does not reduce availability."""
        return self.node is not None and self.node.name not in self.observation.members


def get_spare_prefix(cluster: Cluster) -> str:
    """Return the name prefix of the cluster's spare nodes."""
    return f"{cluster.name}-spare-"


def blocks(
    subject: str = "",
    *,
    reason: str,
    evidence: str,
    remedy: str,
    rule: str = "",
    tag: FindingTag | None = None,
    prediction: Prediction | None = None,
) -> Finding:
    """Return a finding that blocks the plan or prevents a node from stopping.

    `subject` is the affected node or index, and defaults to the cluster. `rule` is the rule ID. Pass it only when
    calling from outside a rule function, because it is otherwise filled in automatically. Only a finding with a
    `prediction` can be ignored, and its rule must describe it in `ignorable`.
    """
    return Finding(rule, Severity.BLOCK, subject, reason, evidence, remedy, tag, prediction=prediction)


predicts_failed_start = partial(blocks, prediction=Prediction.FAILED_START)
"""Like `blocks`, for a prediction that a node will not start or rejoin."""


def predicts_harm(
    subject: str = "",
    *,
    reason: str,
    evidence: str,
    remedy: str,
    tag: FindingTag | None = None,
    details: Iterable[str] = (),
) -> Finding:
    """Return a block for this cluster's evidence of wrong results, lost data, a failed start or lasting write failures.

    It can always be ignored, and only warns if it would prevent a repair. See `RuleInput.is_needed_for_repair`.
    """
    finding = blocks(subject, reason=reason, evidence=evidence, remedy=remedy, prediction=Prediction.LASTING_HARM)
    return replace(finding, tag=tag, details=tuple(details))


def warns(
    subject: str = "",
    *,
    reason: str,
    evidence: str,
    remedy: str,
    rule: str = "",
    tag: FindingTag | None = None,
    details: Iterable[str] = (),
    timing: Timing = Timing.BEFORE,
    afterward: str = "",
    topic: FindingTopic | None = None,
) -> Finding:
    """Return a finding that warns the operator without blocking anything.

    An interactive `upgrade` holds for a warning whose `timing` is BEFORE. It repeats `afterward` at its end.
    """
    finding = Finding(rule, Severity.WARN, subject, reason, evidence, remedy, tag, details=tuple(details))
    return replace(finding, timing=timing, afterward=afterward, topic=topic)


informs = partial(warns, timing=Timing.INFORMATION)
"""Like `warns`, for a warning that requires no action."""


def format_cluster_setting_request(layer: str, key: str, value: str | int | None) -> str:
    """Format a REST request that sets one cluster setting. None removes the setting."""
    return request("PUT _cluster/settings", body={layer: {key: value}})


def format_index_setting_request(index: str, key: str, value: str | int | None) -> str:
    """Format a REST request that sets one index setting. None removes the setting."""
    return request("PUT {}/_settings", index, body={key: value})
