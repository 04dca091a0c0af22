"""The plan of a task: which nodes stop, in which order, and what happens to each.

The planner makes all choices once, and the executor follows them. The database stores a plan as JSON, by the names of
its fields.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import chain

from shardlift.model.cluster import Strategy
from shardlift.model.finding import Finding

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
# The zone attribute of nodes created by Shardlift. Plans stored by older releases always use it.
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
    """An estimate of the engine's automatic rebalancing after the last node.

    `size_bytes`: the amount that the busiest node sends or receives.
    `rounds`: the number of consecutive rounds of relocations, because only a few copies relocate at a time.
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

    The last two are empty in plans stored by older releases.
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

        If several old names map to the same new name, the old address takes precedence, followed by the last name.
        """
        return {new: old for old, new in self.name_map.items()}


@dataclass(frozen=True, slots=True)
class NodePlan:
    """The plan for one node. `node_id` and `name` do not change during the task.

    `drained`: all shard copies are evacuated before the node stops.
    `moves_last_copies`: only shards without another started copy are evacuated.
    `fresh_data`: the node rejoins with an empty data directory.
    `repair`: the node was already out of the cluster at planning time.
    `canary`: the node receives no shard copies until an operator approves it.
    `from_version`: empty if unknown.
    `to_zone`: the new zone, or None if unchanged.
    `host`: set if the node moves to another host.
    `leaving`: what the dry run expects to move off the node, or None without a dry run. Used only for the ETA.
    `lacks_old_version`: the check found that the host could not restore the running version.

    With the `surge` strategy, several nodes share the spare node named `spare`. `fills` is the node that receives this
    node's copies: first the spare node, and then the previously upgraded node, which is empty. The last of these nodes
    removes the spare node in one of two ways. With `takes_over`, it gets the data directory of the stopped spare node.
    With `empties_spare`, the copies relocate from the spare node back to it.

    `spare_zone` is set if the spare node is a temporary master, and is the zone where it votes while dedicated masters
    change zones. It joins before the first of them stops, and leaves after the last one rejoins.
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

    @property
    def has_temporary_master(self) -> bool:
        """Whether the spare node is a temporary master, which holds no shards."""
        return self.spare_zone is not None

    @property
    def should_create_spare(self) -> bool:
        """Whether this is the first node to use its spare node, which must therefore be created and started."""
        return self.spare is not None and self.fills == self.spare

    @property
    def stopped_spares(self) -> frozenset[str]:
        """The spare node's name, if it stops together with this node to hand over its data directory."""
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
        """Return the forced zones while nodes move: `forced` without the zones that lose their data nodes.

        The result may be empty, which forces nothing. If the only zone stayed in the list, the engine would still
        reserve copies for it after its last node has left.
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
class Plan:
    """The ordered node batches of a task. The nodes in a batch are in the same zone and stop together.

    `image_id`: the target image for all nodes.
    `zones`: the requested zone change, if any.
    `forced`: None if forced awareness does not change.
    `aware`: zone awareness is enabled after the last node.
    `zone_attribute`: the node attribute that contains the zone.
    `balancing`, `balancing_max_s`: the estimated final rebalancing, and its timeout as configured at task creation.
    Both are used only for the ETA, and are None in plans stored by older releases.
    `downtime`: a full-cluster restart, with all nodes in a single batch.
    `downtime_s`: how long the cluster is expected to be unavailable.
    `keeps`: the image that all nodes run before such an upgrade, if their hosts save rollback data.
    `undoes`: the ID of the upgrade that a rollback or rejection undoes.
    `automatic`: no operator confirmed this rollback, so it must not lose any writes.
    `warnings`: risks to show to the operator, as sentences.
    `findings`: the warnings from the admission check.
    `removable_settings`: the cluster settings that an upgrade removes if the target archives them.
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
    keeps: str | None = None
    undoes: str | None = None
    automatic: bool = False
    warnings: tuple[str, ...] = ()
    findings: tuple[Finding, ...] = ()
    removable_settings: tuple[str, ...] = ()

    @property
    def nodes(self) -> tuple[NodePlan, ...]:
        return tuple(chain.from_iterable(self.batches))

    @property
    def canary(self) -> NodePlan | None:
        return next((node for node in self.nodes if node.canary), None)

    @property
    def needs_final_rebalancing(self) -> bool:
        """Whether the engine has shard copies to rebalance after the last node.

        With spare nodes it has none, because the last node ends up with the copies of the first one.
        """
        return self.aware or any(node.drained and node.spare is None for node in self.nodes)
