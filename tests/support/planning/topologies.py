"""Rule inputs for clusters with tiers and dedicated nodes."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from shardlift.model import EngineKind, Finding, ObservedIndex, ObservedNode, ShardCopy, Strategy, Version
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.plan.planner import build_draft_plan
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.service.clusters.discovery import get_instance_type
from tests.support.clusters.observations import (
    CLUSTER,
    NEW,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)

TIER_PREFERENCE = "index.routing.allocation.include._tier_preference"
REQUIRE_BOX = "index.routing.allocation.require.box_type"
PlacedIndex = tuple[ObservedIndex, tuple[ShardCopy, ...]]


def make_nodes(names: str, roles: str, free_bytes: int = 900, **attributes: str) -> list[ObservedNode]:
    """Return a node with a disk of 1,000 bytes for each name. Spaces separate the names, and the roles."""
    return [
        replace(
            make_observed_node(f"node-{name}", roles=frozenset(roles.split()), disk_available_bytes=free_bytes),
            name=name,
            attributes={"zone": "a", **attributes},
        )
        for name in names.split()
    ]


def place_index(name: str, holders: str, settings: Mapping[str, str] = {}, size_bytes: int = 10) -> PlacedIndex:
    """Return an index with one shard, which has a copy on each of the nodes in `holders`."""
    copies = tuple(
        make_shard_copy(node, primary=at == 0, index=name, size_bytes=size_bytes)
        for at, node in enumerate(holders.split())
    )
    return make_observed_index(name, replicas=len(copies) - 1, settings=settings), copies


def make_topology(
    nodes: Sequence[ObservedNode], *placed: PlacedIndex, release: str = "opensearch:2.19.4", **more: object
) -> RuleInput:
    """Return the input for an upgrade with `auto`. Three dedicated masters are added, unless a node has that role."""
    if not any(node.is_master_eligible for node in nodes):
        nodes = [*nodes, *make_nodes("m1 m2 m3", "master")]
    name, _, number = release.partition(":")
    engine, version = EngineKind(name), Version.parse(number)
    members = tuple(replace(node, engine=engine, version=version) for node in nodes)
    stored = tuple(
        replace(
            CLUSTER.nodes[0],
            id=node.id,
            name=node.name,
            zone=node.attributes["zone"],
            roles=tuple(sorted(node.roles)),
            instance_type=get_instance_type(node),
        )
        for node in members
    )
    base = {
        "strategy": Strategy.AUTO,
        "cluster": replace(CLUSTER, nodes=stored),
        "image": replace(NEW, engine=engine, version=replace(version, patch=version.patch + 1)),
        "nodes": members,
        "elected_master": next(node.name for node in members if node.is_master_eligible),
        "indices": tuple(replace(index, created_by=engine, created_on=version) for index, _ in placed),
        "shards": tuple(copy for _, copies in placed for copy in copies),
    }
    return make_rule_input(**(base | more))


def list_batches(rule_input: RuleInput) -> list[str]:
    """Return the planned batches, each as node names that are separated by spaces."""
    return [" ".join(node.name for node in batch) for batch in build_draft_plan(rule_input).batches]


def list_findings(rule_input: RuleInput, rule: str) -> list[Finding]:
    return [finding for finding in plan_and_forecast(rule_input)[2] if finding.rule == rule]
