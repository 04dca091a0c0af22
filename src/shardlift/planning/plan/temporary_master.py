"""Planning of the temporary master, an extra voting node used while dedicated masters change zones.

It joins before the first master moves, and leaves after the last one has moved.
"""

from dataclasses import replace

from shardlift.model import Node, NodePlan, ObservedNode, Plan
from shardlift.planning.plan.votes import find_relocating_masters, find_temporary_master_problem
from shardlift.planning.roles import get_node_roles
from shardlift.planning.rules.rule_input import RuleInput, get_spare_prefix

_MASTERS = ("cluster_manager", "master")


def add_temporary_master(plan: Plan, rule_input: RuleInput) -> Plan:
    """Add a temporary master to the plan if any masters change zones.

    While one of three masters is down, another failure would stop all writes. A fourth master keeps three voters
    available throughout. It starts in the new zone of the first master that moves, and each moving master gets its own
    batch.

    The plan is unchanged if `find_temporary_master_problem` reports a problem.
    """
    moved = find_relocating_masters(rule_input)
    order = [node.name for node in plan.nodes if node.name in moved]
    if not order or find_temporary_master_problem(rule_input) is not None:
        return plan
    # Every task uses this name, so that it can find a temporary master that an earlier task left behind.
    name = f"{get_spare_prefix(rule_input.cluster)}master"
    zone = rule_input.to_zones[order[0]]

    def attach_temporary_master(node: NodePlan) -> NodePlan:
        first = node.name == order[0]
        last = node.name == order[-1]
        return replace(node, spare=name, spare_zone=zone, fills=name if first else None, empties_spare=last)

    batches: list[tuple[NodePlan, ...]] = []
    for batch in plan.batches:
        others = tuple(node for node in batch if node.name not in moved)
        batches += [others] if others else []
        batches += [(attach_temporary_master(node),) for node in batch if node.name in moved]
    return replace(plan, batches=tuple(batches))


def get_temporary_master_roles(node: Node, member: ObservedNode | None) -> tuple[str, ...]:
    """Return only the master role, under the name that the node's engine uses for it."""
    known = get_node_roles(node, member)
    return tuple(role for role in _MASTERS if role in known)[:1]
