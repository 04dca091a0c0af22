"""Sample clusters for dry run tests, and an independent validator for the planned shard moves."""

import math
from collections import Counter, defaultdict
from dataclasses import replace

from shardlift.model import ClusterSettings, InstanceType, Move, Node, ObservedNode, Plan, ShardCopy, Strategy, Version
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    CLUSTER,
    NEW,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_shard_copy,
)

ROUTING = "index.routing.allocation."
AWARE = {"cluster.routing.allocation.awareness.attributes": "zone"}


def make_zoned_nodes(names: list[str], zones: int) -> tuple[tuple[Node, ...], tuple[ObservedNode, ...]]:
    """Return node records and the matching observed nodes, distributed across `zones` zones.

    Each disk has a capacity of 1,000 bytes and is 10% full.
    """
    nodes = tuple(
        Node(
            id=name,
            cluster_id=CLUSTER.id,
            name=name,
            instance_type=InstanceType.ESS,
            roles=(),
            zone=f"zone-{at % zones}",
            address="127.0.0.1",
            http_port=9200,
            transport_port=9300,
            image_id=CLUSTER.image_id,
        )
        for at, name in enumerate(names)
    )
    members = tuple(
        make_observed_node(node.name, address=f"10.0.0.{at}:9300", attributes={"zone": node.zone})
        for at, node in enumerate(nodes)
    )
    return nodes, members


def make_large_cluster(*, nodes: int, copies: int, kind: str, strategy: Strategy = Strategy.DRAIN) -> RuleInput:
    """Return the rule input for a cluster whose indices have five shards and one replica, on adjacent nodes."""
    names = [f"node-{at:03}" for at in range(nodes)]
    known, members = make_zoned_nodes(names, 3)
    members = tuple(replace(member, disk_total_bytes=10_000, disk_available_bytes=9_000) for member in members)
    shards = tuple(
        make_shard_copy(
            names[(at + number) % nodes],
            primary=number == 0,
            index=f"index-{at // 5}",
            shard=at % 5,
            size_bytes=5 + at % 11,
        )
        for at in range(copies // 2)
        for number in range(2)
    )
    settings = {"limited": {f"{ROUTING}total_shards_per_node": "2"}, "segment": {"index.replication.type": "SEGMENT"}}
    indices = tuple(
        make_observed_index(name, primaries=5, settings=settings.get(kind, {}))
        for name in sorted({copy.index for copy in shards})
    )
    observed = make_observation(
        nodes=members,
        elected_master=names[-1],
        shards=shards,
        indices=indices,
        settings=ClusterSettings(persistent=AWARE if kind == "aware" else {}),
    )
    return RuleInput(observation=observed, cluster=replace(CLUSTER, nodes=known), image=NEW, strategy=strategy)


class MoveValidator:
    """A simple validator that checks each shard move against the allocation settings.

    `violations` collects the illegal moves and the reasons. The validator only sees moves. If a node still holds shard
    copies when the next node's evacuation starts, their location is unknown, so it sets `ended` and stops validating.
    """

    def __init__(self, rule_input: RuleInput, plan: Plan) -> None:
        self.rule_input = rule_input
        self.order = [node.name for node in plan.nodes]
        self.members = {node.name: node for node in rule_input.observation.nodes}
        self.placements: dict[tuple[str, int], dict[str, ShardCopy]] = defaultdict(dict)
        for copy in rule_input.observation.shards:
            if copy.node is not None:
                self.placements[copy.group][copy.node] = copy
        self.used = {node.name: node.disk_used_bytes or 0 for node in rule_input.observation.nodes}
        self.count = Counter(shard.node for shard in rule_input.observation.shards)
        self.count_by_index = Counter((shard.index, shard.node) for shard in rule_input.observation.shards)
        self.indices = {index.name: index for index in rule_input.observation.indices}
        self.at = 0
        self.moves = 0
        self.ended = False
        self.violations: list[tuple[Move, str]] = []

    def record_move(self, move: Move) -> None:
        self.moves += 1
        while self.order[self.at] != move.source and not self.ended:
            self.ended = self.count[self.order[self.at]] > 0
            done = self.order[self.at]
            self.members[done] = replace(self.members[done], id="new", version=Version(3, 4, 0))
            self.at += 1
        if self.ended:
            return
        reason = self.describe_violations(move)
        if reason:
            self.violations.append((move, reason))
        moved = self.placements[move.index, move.shard].pop(move.source)
        self.placements[move.index, move.shard][move.target] = moved
        for name, sign in ((move.source, -1), (move.target, 1)):
            self.used[name] += sign * (moved.size_bytes or 0)
            self.count[name] += sign
            self.count_by_index[move.index, name] += sign

    def describe_violations(self, move: Move) -> str:
        """Return the reasons why the move is currently illegal, or an empty string if it is allowed."""
        group = self.placements[move.index, move.shard]
        settings, target = self.indices[move.index].settings, self.members[move.target]
        limit, total = settings.get(f"{ROUTING}total_shards_per_node"), target.disk_total_bytes
        reasons = {
            "same shard": move.target in group,
            "version": self._is_blocked_by_version(move, group),
            "shards limit": limit is not None and self.count_by_index[move.index, move.target] >= int(limit),
            "require": settings.get(f"{ROUTING}require.zone") not in {None, target.attributes["zone"]},
            "exclude": target.name in settings.get(f"{ROUTING}exclude._name", "").split(","),
            "disk": self.used[target.name] + (group[move.source].size_bytes or 0) > 0.85 * (total or 0),
            "awareness": self._is_blocked_by_awareness(move, group),
        }
        return ", ".join(reason for reason, forbids in reasons.items() if forbids)

    def _is_blocked_by_version(self, move: Move, group: dict[str, ShardCopy]) -> bool:
        target = self.members[move.target]
        primary = next(name for name, copy in group.items() if copy.primary)
        return target.release < self.members[primary].release

    def _is_blocked_by_awareness(self, move: Move, group: dict[str, ShardCopy]) -> bool:
        if not self.rule_input.observation.settings.persistent.get(next(iter(AWARE))):
            return False
        zone = {name: member.attributes["zone"] for name, member in self.members.items()}
        zones = {*zone.values()}
        copies_in_zone = sum(zone[name] == zone[move.target] for name in group if name != move.source)
        return copies_in_zone + 1 > math.ceil((self.indices[move.index].replicas + 1) / len(zones))
