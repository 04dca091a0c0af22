"""For the strategy `surge`: which nodes share a spare node, and how Shardlift removes it in the end. Pure."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby

from shardlift.model import AWARE_OF, Node, NodePlan, Plan
from shardlift.planning.roles import expected_masters, tier
from shardlift.planning.rules.rule_input import RuleInput, spare_prefix
from shardlift.planning.safety import MASTERS_MIN

_MASTERS = frozenset({"master", "cluster_manager"})


def with_spares(plan: Plan, rule_input: RuleInput) -> Plan:
    """Return the plan with a spare node for each run of evacuated nodes of one tier, and of one zone with awareness.

    The copies of the first node move to the spare node, and those of the next node to the first, which is upgraded by
    then. Nodes without data, and nodes that are repaired, have no spare node.

    The last node of a run takes over the data folder of the spare node, which moves no byte. Both are away then, so
    each shard needs another copy, and the spare node must not have a vote. Otherwise the copies move.
    """
    nodes = {node.name: node for node in rule_input.cluster.nodes}
    aware = bool(rule_input.seen.settings.effective(AWARE_OF))
    copied = bool(rule_input.seen.shards) and all(len(copies) > 1 for copies in rule_input.seen.groups.values())
    takes_over = copied and not needs_master(rule_input)

    def run(node: NodePlan) -> str | None:
        return _spare_of(nodes[node.name], rule_input, aware=aware) if node.drained else None

    batches: list[tuple[NodePlan, ...]] = []
    for spare, found in groupby(plan.nodes, key=run):
        members = list(found)
        for before, node in zip((None, *members), members, strict=False):
            last = spare is not None and node is members[-1]
            # A canary returns without copies, and waits for an approval.
            over = takes_over and not node.canary
            fills = None if spare is None else spare if before is None else before.name
            changed = replace(node, spare=spare, fills=fills, takes_over=last and over, empties_spare=last and not over)
            batches.append((changed,))
    return replace(plan, batches=tuple(batches))


def needs_master(rule_input: RuleInput) -> bool:
    """Whether the spare node must be master-eligible, since too few nodes are."""
    masters = expected_masters(rule_input) - rule_input.spares
    return 1 < len(masters) < MASTERS_MIN and any(node.name in masters for node in rule_input.to_stop)


def spare_roles(first: Node, *, votes: bool) -> tuple[str, ...]:
    """Return the roles of the spare node that replaces `first`: the same, without the vote."""
    if votes:
        return first.roles
    return tuple(role for role in first.roles if role not in _MASTERS) or ("data", "ingest")


def spare_nodes(plan: Plan, rule_input: RuleInput) -> tuple[Node, ...]:
    """Return the spare nodes that take copies, for the dry run. They have no address yet."""
    nodes = {node.name: node for node in rule_input.cluster.nodes}
    found: dict[str, Node] = {}
    for planned in plan.nodes:
        if planned.spare is not None and planned.spare not in found and not planned.has_temporary_master:
            first = nodes[planned.name]
            roles = spare_roles(first, votes=needs_master(rule_input))
            found[planned.spare] = replace(first, id="", name=planned.spare, roles=roles, address="")
    return tuple(found.values())


def _spare_of(node: Node, rule_input: RuleInput, *, aware: bool) -> str:
    """Return the same name for every task, so that a later one finds a spare node that an earlier one has left."""
    member = rule_input.seen.node(node.name)
    level = tier(node, member)
    zones = f"-{node.zone}" if aware else ""
    return f"{spare_prefix(rule_input.cluster)}{level}{zones}"
