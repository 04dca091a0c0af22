"""The temporary master: it votes while dedicated masters change zones, joins first and leaves last. Pure."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import Node, NodePlan, NodeSeen, Plan
from shardlift.planning.plan.votes import moved_masters, temporary_master_problem
from shardlift.planning.roles import roles
from shardlift.planning.rules.rule_input import RuleInput, spare_prefix

_MASTERS = ("cluster_manager", "master")


def with_temporary_master(plan: Plan, rule_input: RuleInput) -> Plan:
    """Return the plan with a temporary master for the masters that change zones. Each of them then moves alone.

    If one of three masters is away, the next failure ends all writes. With a fourth, three vote all the time. It starts
    in the new zone of the first master. If `temporary_master_problem` has an objection, the plan stays as it is.
    """
    moved = moved_masters(rule_input)
    order = [node.name for node in plan.nodes if node.name in moved]
    if not order or temporary_master_problem(rule_input) is not None:
        return plan
    # Every task uses this name, and so finds a temporary master that an earlier task has left.
    name = f"{spare_prefix(rule_input.cluster)}master"
    zone = rule_input.to_zones[order[0]]

    def replaced(node: NodePlan) -> NodePlan:
        first, last = node.name == order[0], node.name == order[-1]
        return replace(node, spare=name, spare_zone=zone, fills=name if first else None, empties_spare=last)

    batches: list[tuple[NodePlan, ...]] = []
    for batch in plan.batches:
        others = tuple(node for node in batch if node.name not in moved)
        batches += [others] if others else []
        batches += [(replaced(node),) for node in batch if node.name in moved]
    return replace(plan, batches=tuple(batches))


def temporary_master_roles(node: Node, member: NodeSeen | None) -> tuple[str, ...]:
    """Return the master role alone, in the word that this engine uses for it."""
    known = roles(node, member)
    return tuple(role for role in _MASTERS if role in known)[:1]
