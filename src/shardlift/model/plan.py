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

AZ_MIGRATE, MULTI_AZ_CHANGE = "az_migrate", "multi_az_change"
AWARENESS = "cluster.routing.allocation.awareness."
AWARE_OF = f"{AWARENESS}attributes"
BALANCE = f"{AWARENESS}balance"
REBALANCE = "cluster.routing.rebalance.enable"
ALLOCATION_ENABLE = "cluster.routing.allocation.enable"
EXCLUDE_ID = "cluster.routing.allocation.exclude._id"
EXCLUDE_NAME = "cluster.routing.allocation.exclude._name"
RECOVERIES = "cluster.routing.allocation.node_concurrent_recoveries"
# The attribute in which Shardlift's own nodes have their zone. Plans of older releases knew no other.
OWN_ZONE_ATTRIBUTE = "zone"


def forced_setting(attribute: str) -> str:
    """Return the name of the setting that lists the forced values of an awareness attribute."""
    return f"{AWARENESS}force.{attribute}.values"


@dataclass(frozen=True, slots=True)
class Leaving:
    """The shard copies that move off one node before it stops, and their total size."""

    copies: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class FinalBalancing:
    """An estimate of the rebalancing that the engine does by itself after the last node.

    `size_bytes`: what the busiest node sends or receives. `rounds`: how many groups of relocations follow each other,
    because the engine relocates only a few copies at a time.
    """

    size_bytes: int
    rounds: int


@dataclass(frozen=True, slots=True)
class NewHost:
    """The host to which a node moves.

    `name`: the name that the operator gave. `source`: the present address of the node. `address`: its new address.
    `free_bytes`: the free disk space for its data there. The last two are empty and None if Shardlift cannot reach the
    host.

    `model`: set if the old host is dead; the node then gets the configuration of the node with this name.
    `zone_attribute`: the node attribute that contains the zone. `names`: each name of the old host, with the name or
    address that replaces it. The last two are empty in a plan of an older release.
    """

    name: str
    source: str
    address: str = ""
    free_bytes: int | None = None
    model: str = ""
    zone_attribute: str = ""
    names: tuple[tuple[str, str], ...] = ()

    @property
    def renamed(self) -> dict[str, str]:
        """Map the address and each name of the old host to those of the new host."""
        return dict(self.names) | {self.source: self.address}

    @property
    def reverted(self) -> dict[str, str]:
        """Map the new names to the old ones, for a move back.

        If several old names have the same new one, the old address wins, or else the last name.
        """
        return {new: old for old, new in self.renamed.items()}


@dataclass(frozen=True, slots=True)
class NodePlan:
    """What happens to one node. `node_id` and `name` stay the same during the task.

    `drained`: Shardlift evacuates all shard copies before the node stops. `moves_last_copies`: it evacuates only those
    of shards that have no other started copy. `fresh_data`: the node rejoins with an empty data folder. `repair`: the
    node was already out of the cluster when Shardlift made the plan. `canary`: the node takes no shard copies until an
    operator approves it. `from_version`: empty if unknown. `to_zone`: the new zone, None if the zone stays. `host`: set
    if the node moves to another host.

    With the strategy `surge`, several nodes share one spare node. `spare` is its name. `fills` names the node that
    receives the copies of this node: first the spare node, and then the node that was upgraded just before, which is
    empty. The last of these nodes removes the spare node in one of two ways. `takes_over`: it gets the data folder of
    the stopped spare node. `empties_spare`: the copies relocate from the spare node back to it.

    `spare_zone`: set if the spare node is a temporary master, with the zone in which it votes while dedicated masters
    change zones. It joins before the first of them stops, and leaves when the last one has rejoined.

    `leaving`: what the dry run expects to move off the node, None without a dry run. Only the ETA uses it.
    `lacks_old_version`: the check has found that its host could not restore the version that it runs.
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
    leaving: Leaving | None = None
    lacks_old_version: bool = False

    @property
    def has_temporary_master(self) -> bool:
        """Whether its spare node is a temporary master, which holds no shards."""
        return self.spare_zone is not None

    @property
    def creates_spare(self) -> bool:
        """Whether it is the first node that uses its spare node, so that Shardlift must create and start that one."""
        return self.spare is not None and self.fills == self.spare

    @property
    def spares_away(self) -> frozenset[str]:
        """The name of the spare node if that one stops together with this node, to hand over its data folder."""
        return frozenset({self.spare}) if self.takes_over and self.spare else frozenset()


@dataclass(frozen=True, slots=True)
class ZoneChange:
    """A request to move nodes to other zones, with the field names of CSS, and its result.

    `source` and `target` are zone names, joined by commas. `final`: each zone, with the names of the nodes of the type
    `inst_type` that are there in the end.
    """

    inst_type: str
    migrate_type: str
    source: str
    target: str
    final: tuple[tuple[str, tuple[str, ...]], ...]

    @property
    def spreads(self) -> bool:
        """Whether the request spreads the nodes over several zones, instead of moving them from one zone to another."""
        return self.migrate_type == MULTI_AZ_CHANGE and "," in self.target


@dataclass(frozen=True, slots=True)
class ForcedZones:
    """How a change of zones changes the values of forced awareness (`setting`).

    The engine reserves a share of the shard copies for each forced zone, and leaves them unassigned if that zone has no
    data node. So Shardlift removes zones from the list before the first node moves, and adds zones after the last one.

    `emptied`: forced zones that lose all their data nodes. `filled`: zones that get their first data nodes, and are not
    forced yet. `configured`: the list in the configuration files of the nodes, if no cluster setting overrides it.
    """

    emptied: tuple[str, ...]
    filled: tuple[str, ...]
    configured: tuple[str, ...] = ()
    attribute: str = OWN_ZONE_ATTRIBUTE

    @property
    def setting(self) -> str:
        return forced_setting(self.attribute)

    def during(self, forced: Iterable[str]) -> tuple[str, ...]:
        """Return the forced zones while nodes move: `forced` without the zones that lose their data nodes.

        The result may be empty, which forces nothing. If the only zone stayed in the list, the engine would still
        reserve copies for it after its last node has left.
        """
        return tuple(zone for zone in forced if zone not in self.emptied)

    def after(self, forced: Iterable[str], here: Collection[str]) -> tuple[str, ...]:
        """Return the forced zones after the last node. `here`: the zones that have data nodes then.

        It is idempotent, so the executor may call it again after a crash.
        """
        kept = (zone for zone in forced if zone not in self.emptied or zone in here)
        new = (zone for zone in self.filled if zone in here)
        return tuple(dict.fromkeys((*kept, *new))) or tuple(sorted(here))


@dataclass(frozen=True, slots=True)
class Plan:
    """The batches of nodes of one task, in their order. The nodes of a batch are in one zone, and stop together.

    `image_id`: the target of all nodes. `zones`: the requested change of zones, if any. `forced`: None if forced
    awareness does not change. `aware`: Shardlift turns on zone awareness after the last node. `zone_attribute`: the
    node attribute that contains the zone.

    Only the ETA uses the last two fields, which are None in a plan of an older release. `balancing`: the estimate of
    the final balancing. `balancing_max_s`: its time limit, from the settings when the task was created.

    `downtime`: the only batch has all nodes. `downtime_s`: for how long clients are expected to get no answer. `keeps`:
    the image that all nodes run before such an upgrade, if their hosts keep what it needs. `undoes`: the id of the
    upgrade that a rollback or a rejection turns round. `automatic`: nobody has confirmed this rollback, so it must lose
    no write. `warnings`: risks for the operator to know about, as sentences.

    `findings`: the warnings of the check that admitted the task. `removable_settings`: the cluster settings that an
    upgrade removes if the target archives them.
    """

    cluster_id: str
    strategy: Strategy
    image_id: str
    batches: tuple[tuple[NodePlan, ...], ...]
    zones: ZoneChange | None = None
    forced: ForcedZones | None = None
    aware: bool = False
    zone_attribute: str = OWN_ZONE_ATTRIBUTE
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
    def balances_at_end(self) -> bool:
        """Whether the engine has shard copies to rebalance after the last node.

        With spare nodes it has none, because the last node ends up with the copies of the first one.
        """
        return self.aware or any(node.drained and node.spare is None for node in self.nodes)
