"""The plan: data, decided once, walked by the executor without further choices."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import chain

from shardlift.model.cluster import Strategy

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
    """Copies that move from one node, and their bytes."""

    copies: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class FinalBalancing:
    """What the engine moves by itself: bytes that the busiest node sends or takes, and in how many rounds, since it
    moves few copies at a time."""

    size_bytes: int
    rounds: int


@dataclass(frozen=True, slots=True)
class NewHost:
    """Another host for a node. `name`: what people call it. `source`: the node's present address.

    `address`: its new one, and `free_bytes`: the room for its data there. Both are unknown (empty, None) if Shardlift
    cannot ask the host. `model`: the old host is dead, and the node gets its configuration from this other node.
    `zone_attribute`: the node's attribute that has its zone. `names`: each name of the old host, with the name or
    address that replaces it. Both are empty in a plan of an older release.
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
        """The address and the names of the new host, by those of the old one."""
        return dict(self.names) | {self.source: self.address}

    @property
    def reverted(self) -> dict[str, str]:
        """The same for the way back. Of several old names with one successor, the address counts, or the last."""
        return {new: old for old, new in self.renamed.items()}


@dataclass(frozen=True, slots=True)
class NodePlan:
    """What happens to one node. `node_id` and `name` stay the same through the upgrade.

    `drained`: all copies leave the node before it stops. `moves_last_copies`: only copies that are started nowhere else
    leave it. `fresh_data`: the node comes back with an empty data folder. `repair`: the node was already out of the
    cluster when Shardlift made the plan. `canary`: the node takes no shard copies until an operator approves it.
    `from_version`: empty if unknown. `to_zone`: the new zone; None if the node stays in its zone.

    `spare`: the spare node that joins before copies leave this node. `fills`: the node that takes these copies: the
    spare node, or the node before this one, which is empty by then. The last node that shares a spare node ends it. It
    `takes_over` the data folder of the stopped spare node, or it `empties_spare`: the copies move back to it.

    `spare_zone`: set if the spare node is a temporary master, with the zone in which it votes while masters without
    data change zones. It joins before the first of them stops, and leaves when the last one is back.

    `host`: set if the node moves to another host.

    `leaving`: what leaves the node before it stops, by the dry run. Only the ETA uses it. None without a dry run.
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

    @property
    def has_temporary_master(self) -> bool:
        """Whether its spare is an extra master."""
        return self.spare_zone is not None

    @property
    def creates_spare(self) -> bool:
        """Whether its spare has to be made and started before anything leaves it: it is the first that fills it."""
        return self.spare is not None and self.fills == self.spare

    @property
    def spares_away(self) -> frozenset[str]:
        """Names of those that are away when this node is, and are no nodes of the plan."""
        return frozenset({self.spare}) if self.takes_over and self.spare else frozenset()


@dataclass(frozen=True, slots=True)
class ZoneChange:
    """A change of zones as it was asked for, in the words of CSS, and where the nodes of that type are at its end.

    `source` and `target` are zone names, joined by commas where there are several. `final` has (zone, node names).
    """

    inst_type: str
    migrate_type: str
    source: str
    target: str
    final: tuple[tuple[str, tuple[str, ...]], ...]

    @property
    def spreads(self) -> bool:
        """Whether nodes are dealt over several zones, not moved from one to another."""
        return self.migrate_type == MULTI_AZ_CHANGE and "," in self.target


@dataclass(frozen=True, slots=True)
class ForcedZones:
    """What a change of zones makes of the list of forced zones (`setting`).

    A forced zone takes its share of places from all others, with or without data nodes in it. So the list is shortened
    before the first node goes, and extended after the last: at no moment does it name a zone of the change in which no
    data node is.

    `emptied`: forced zones that no data node is in at the end. `filled`: zones that data nodes are in then, were not
    before, and that are not forced. `configured`: the list as the nodes' own configuration has it, where no request
    has set one.
    """

    emptied: tuple[str, ...]
    filled: tuple[str, ...]
    configured: tuple[str, ...] = ()
    attribute: str = OWN_ZONE_ATTRIBUTE

    @property
    def setting(self) -> str:
        return forced_setting(self.attribute)

    def during(self, forced: Iterable[str]) -> tuple[str, ...]:
        """That list while nodes are taken. It may be empty, which forces nothing: were its only zone kept in it, that
        one would still take its share of places from the others once its last node has left it."""
        return tuple(zone for zone in forced if zone not in self.emptied)

    def after(self, forced: Iterable[str], here: Collection[str]) -> tuple[str, ...]:
        """That list once all nodes have moved, with data nodes in the zones `here`. The same when asked of its own
        answer, so that it may be asked again after a crash."""
        kept = (zone for zone in forced if zone not in self.emptied or zone in here)
        new = (zone for zone in self.filled if zone in here)
        return tuple(dict.fromkeys((*kept, *new))) or tuple(sorted(here))


@dataclass(frozen=True, slots=True)
class Plan:
    """Batches of nodes in the order they are taken, all to `image_id`. A batch holds nodes of one zone only.

    `forced`: what becomes of the forced zones, None where that is nothing. `aware`: once all nodes are done, copies are
    kept apart by zone, which they were not before. `zone_attribute`: the nodes' attribute that has their zone.

    Only the ETA uses the last two fields, which are None in a plan of an older release. `balancing` is the final
    balancing after the last node. `balancing_max_s` is its time limit, from the settings when the task was created.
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

    @property
    def nodes(self) -> tuple[NodePlan, ...]:
        return tuple(chain.from_iterable(self.batches))

    @property
    def balances_at_end(self) -> bool:
        """Whether the engine has copies to move once all nodes are done. With spares alone it has none: the last node
        has the share of the first."""
        return self.aware or any(node.drained and node.spare is None for node in self.nodes)
