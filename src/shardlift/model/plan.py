"""The plan of a task: which nodes stop, in which order, and what happens to each.

The planner makes all choices once, and the executor follows them. The database stores a plan as JSON, by the names of
its fields.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from datetime import datetime
from itertools import chain

from shardlift.model.breakage import WorkingRepository
from shardlift.model.cluster import Strategy
from shardlift.model.finding import Finding
from shardlift.model.lifecycle import PolicyStatus
from shardlift.model.rule_options import RuleOptions
from shardlift.model.stages import Stage

AZ_MIGRATE = "az_migrate"
MULTI_AZ_CHANGE = "multi_az_change"
AWARENESS = "cluster.routing.allocation.awareness."
AWARENESS_ATTRIBUTES = f"{AWARENESS}attributes"
BALANCE = f"{AWARENESS}balance"
REBALANCE = "cluster.routing.rebalance.enable"
ALLOCATION_ENABLE = "cluster.routing.allocation.enable"
EXCLUDE_ID = "cluster.routing.allocation.exclude._id"
EXCLUDE_NAME = "cluster.routing.allocation.exclude._name"
RECOVERIES = "cluster.routing.allocation.node_concurrent_recoveries"
# The zone attribute of nodes created by Shardlift. It also applies to a stored plan that names none.
DEFAULT_ZONE_ATTRIBUTE = "zone"


def get_forced_awareness_key(attribute: str) -> str:
    """Return the name of the setting that lists the forced values of an awareness attribute."""
    return f"{AWARENESS}force.{attribute}.values"


@dataclass(frozen=True, slots=True)
class OutgoingCopies:
    """The shard copies that move off one node before it stops, and their total size."""

    copies: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class FinalBalancing:
    """An estimate of the engine's automatic shard rebalancing after a task has finished its last node.

    `size_bytes`: the amount of data that the busiest node sends or receives.
    `rounds`: the number of consecutive rounds of relocations. The engine relocates only a few copies in each round.
    """

    size_bytes: int
    rounds: int


@dataclass(frozen=True, slots=True)
class NewHost:
    """The destination host of a node move.

    `name`: the host name given by the operator.
    `source`: the node's current address.
    `address`: its new address, or empty if the host is unreachable.
    `free_bytes`: the disk space available for its data, or None if the host is unreachable.
    `model`: if the old host is dead, the node whose configuration is copied instead.
    `zone_attribute`: the node attribute that contains the zone.
    `names`: each name of the old host, with the name or address that replaces it.

    The last two are empty in stored plans that lack the field.
    """

    name: str
    source: str
    address: str = ""
    free_bytes: int | None = None
    model: str = ""
    zone_attribute: str = ""
    names: tuple[tuple[str, str], ...] = ()

    @property
    def name_map(self) -> dict[str, str]:
        """A mapping from the old host's address and names to those of the new host."""
        return dict(self.names) | {self.source: self.address}

    @property
    def reverse_name_map(self) -> dict[str, str]:
        """A mapping from the new host's names to the old ones, for reverting a move.

        If several old names share one new name, it maps back to the old address if that is one of them. Otherwise, it
        maps back to the one that is listed last.
        """
        return {new: old for old, new in self.name_map.items()}


@dataclass(frozen=True, slots=True)
class NodePlan:
    """The plan for one node. `node_id` and `name` do not change during the task.

    `drained`: whether all shard copies are evacuated before the node stops.
    `moves_last_copies`: whether only shards without another started copy are evacuated.
    `fresh_data`: whether the node rejoins with an empty data directory.
    `repair`: whether the node was already out of the cluster at planning time.
    `canary`: whether the node needs an operator's approval before it receives shard copies.
    `from_version`: the node's version before the task, or empty if unknown.
    `from_zone`, `to_zone`: the old and the new zone, or None if unchanged.
    `host`: the new host, if the node moves.
    `leaving`: the copies that the dry run expects to move off the node, or None without a dry run. Used only for the
    ETA.
    `lacks_old_version`: whether the check found that the host could not restore the running version.
    `single_copy_indices`: for a canary, see `Forecast.single_copy_indices`.

    With the `surge` strategy, a group of nodes shares one spare node, whose name is in `spare`. `fills` names the node
    that receives this node's copies. The group's first node sends its copies to the spare node, and each later node
    sends them to the previously upgraded node, which is empty. The spare node is removed with the group's last node, in
    one of two ways. If `takes_over` is set, the spare node stops and the last node gets its data directory. If
    `empties_spare` is set, the spare node's copies relocate to the last node.

    If `spare_zone` is set, the spare node is a temporary master that votes in that zone while dedicated masters change
    zones. It joins before the first dedicated master stops, and leaves after the last one rejoins.
    """

    node_id: str
    name: str
    from_version: str
    fresh_data: bool
    drained: bool = False
    moves_last_copies: bool = False
    repair: bool = False
    canary: bool = False
    to_zone: str | None = None
    spare: str | None = None
    fills: str | None = None
    takes_over: bool = False
    empties_spare: bool = False
    spare_zone: str | None = None
    host: NewHost | None = None
    leaving: OutgoingCopies | None = None
    lacks_old_version: bool = False
    from_zone: str | None = None
    single_copy_indices: tuple[str, ...] = ()

    @property
    def has_temporary_master(self) -> bool:
        """Whether the spare node is a temporary master, which holds no shards."""
        return self.spare_zone is not None

    @property
    def creates_spare(self) -> bool:
        """Whether the spare node must be created and started, because this node is the first to use it."""
        return self.spare is not None and self.fills == self.spare

    @property
    def stopped_spares(self) -> frozenset[str]:
        """The names of the spare nodes that stop together with this node.

        The set contains the spare node if this node takes over its data directory, and is otherwise empty.
        """
        return frozenset({self.spare}) if self.takes_over and self.spare else frozenset()


@dataclass(frozen=True, slots=True)
class ZoneChange:
    """A request to move nodes to other zones, and its result. The field names follow the CSS API.

    `source` and `target` are comma-separated zone names. `final` lists each zone with the nodes of type `inst_type`
    that it contains afterward.
    """

    inst_type: str
    migrate_type: str
    source: str
    target: str
    final: tuple[tuple[str, tuple[str, ...]], ...]

    @property
    def is_multi_zone(self) -> bool:
        """Whether the request spreads the nodes over several zones, instead of moving them from one zone to another."""
        return self.migrate_type == MULTI_AZ_CHANGE and "," in self.target


@dataclass(frozen=True, slots=True)
class ForcedZones:
    """The changes to the forced awareness values (`setting`) that a zone migration requires.

    The engine reserves a share of the shard copies for each forced zone, and leaves them unassigned if that zone has no
    data node. Zones are therefore removed from the list before the first node moves, and added after the last one.

    `emptied`: forced zones that lose all their data nodes.
    `filled`: zones that get their first data nodes, and are not forced yet.
    `configured`: the list in the nodes' configuration files, if no cluster setting overrides it.
    """

    emptied: tuple[str, ...]
    filled: tuple[str, ...]
    configured: tuple[str, ...] = ()
    attribute: str = DEFAULT_ZONE_ATTRIBUTE

    @property
    def setting(self) -> str:
        return get_forced_awareness_key(self.attribute)

    def get_interim_zones(self, forced: Iterable[str]) -> tuple[str, ...]:
        """Return the forced awareness zones to use while nodes are moving.

        Zones that lose their data nodes are removed from `forced`, even if this empties the list and so disables forced
        awareness. Otherwise, the engine would still reserve shard copies for a zone after its last node has left.
        """
        return tuple(zone for zone in forced if zone not in self.emptied)

    def get_final_zones(self, forced: Iterable[str], populated: Collection[str]) -> tuple[str, ...]:
        """Return the forced zones after the last node has moved, given the zones that have data nodes by then.

        This is idempotent, so the executor can call it again after a crash.
        """
        kept = (zone for zone in forced if zone not in self.emptied or zone in populated)
        new = (zone for zone in self.filled if zone in populated)
        return tuple(dict.fromkeys((*kept, *new))) or tuple(sorted(populated))


@dataclass(frozen=True, slots=True)
class PriorSnapshots:
    """The latest snapshots of all indices when an upgrade started.

    `snapshots`: their names, newest first. `taken_at`: the time of the oldest. `missing`: how many indices had none.
    """

    snapshots: tuple[str, ...]
    taken_at: datetime | None = None
    missing: int = 0


@dataclass(frozen=True, slots=True)
class PlannedSnapshot:
    """The repository for an upgrade's snapshots. Unless one `is_required`, the upgrade continues if it fails."""

    repository: str
    is_required: bool = True


@dataclass(frozen=True, slots=True)
class Plan:
    """The ordered node batches of a task. The nodes in a batch are in the same zone and stop together.

    `image_id`: the target image for all nodes.
    `zones`: the requested zone change, if any.
    `forced`: the changes to the forced awareness zones, or None if there are none.
    `aware`: whether zone awareness is enabled after the last node is done.
    `zone_attribute`: the node attribute that contains the zone.
    `balancing`, `balancing_max_s`: the estimated final rebalancing, and its timeout as configured at task creation.
    Both are used only for the ETA, and are None in stored plans that lack the field.
    `downtime`: whether this is a full-cluster restart, with all nodes in a single batch.
    `downtime_s`: how long the cluster is expected to be unavailable.
    `starts_first`: the nodes of a full-cluster restart that must respond over HTTP before any other starts, because
    they may not find the others. It is None in rolling plans, and in stored plans that lack the field.
    `keeps`: the image that all nodes ran before the upgrade. It is set only for a full-cluster restart in which the
    hosts save rollback data.
    `undoes`: the ID of the upgrade that a rollback or rejection undoes.
    `automatic`: whether this is a rollback that no operator confirmed. Such a rollback must not lose any writes.
    `follows_abort`: whether this is a rejection that the abort of its upgrade has started.
    `warnings`: sentences that describe risks to the operator.
    `findings`: the warnings from the admission check.
    `stages`: the stages before the task, such as the rehearsal.
    `backup`: the snapshots from before an upgrade. It is None without indices, and in stored plans that lack the field.
    `snapshot`: None unless the task takes snapshots. `rule_options` shows whether the operator has waived them.
    `repositories`: the snapshot repositories that worked before the task.
    `removable_settings`: the cluster settings that an upgrade removes if the target version archives them.
    `rule_options`: the options for the rules that the task runs. Rollbacks and rejections use the defaults.
    `policies`: the status of the lifecycle policies before the task, or None if no index had one.
    """

    cluster_id: str
    strategy: Strategy
    image_id: str
    batches: tuple[tuple[NodePlan, ...], ...]
    zones: ZoneChange | None = None
    forced: ForcedZones | None = None
    aware: bool = False
    zone_attribute: str = DEFAULT_ZONE_ATTRIBUTE
    balancing: FinalBalancing | None = None
    balancing_max_s: float | None = None
    downtime: bool = False
    downtime_s: float | None = None
    starts_first: tuple[str, ...] | None = None
    keeps: str | None = None
    undoes: str | None = None
    automatic: bool = False
    follows_abort: bool = False
    warnings: tuple[str, ...] = ()
    findings: tuple[Finding, ...] = ()
    stages: tuple[Stage, ...] = ()
    backup: PriorSnapshots | None = None
    snapshot: PlannedSnapshot | None = None
    removable_settings: tuple[str, ...] = ()
    rule_options: RuleOptions = field(default_factory=RuleOptions)
    policies: PolicyStatus | None = None
    repositories: tuple[WorkingRepository, ...] = ()

    @property
    def nodes(self) -> tuple[NodePlan, ...]:
        return tuple(chain.from_iterable(self.batches))

    @property
    def stage_problems(self) -> tuple[Stage, ...]:
        """The stages that did not succeed on every node."""
        return tuple(stage for stage in self.stages if stage.has_problem)

    @property
    def needs_complete_snapshot(self) -> bool:
        """Whether the task must check after its snapshot that every index is in one."""
        is_check_deferred = self.rule_options.backup_check and bool(self.rule_options.snapshot)
        return self.snapshot is not None and (is_check_deferred or (self.downtime and self.keeps is None))

    @property
    def canary(self) -> NodePlan | None:
        return next((node for node in self.nodes if node.canary), None)

    @property
    def needs_final_rebalancing(self) -> bool:
        """Whether the engine has shard copies to rebalance after the last node is done.

        Evacuations that use a spare node need no rebalancing. They leave no node empty, because the last node receives
        the copies that the first node moved to the spare node.
        """
        return self.aware or any(node.drained and node.spare is None for node in self.nodes)
