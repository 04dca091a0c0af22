"""Planning for the `surge` strategy: which nodes share a spare node, and how it is removed at the end."""

from dataclasses import replace
from itertools import groupby

from shardlift.model import AWARENESS_ATTRIBUTES, Node, NodePlan, Plan
from shardlift.planning.lifecycle_work import find_managed_indices
from shardlift.planning.roles import get_expected_masters, get_tier_rank, is_data_node
from shardlift.planning.rules.rule_input import RuleInput, get_spare_prefix
from shardlift.planning.safety import MASTERS_MIN

_MASTERS = frozenset({"master", "cluster_manager"})


def assign_spare_nodes(plan: Plan, rule_input: RuleInput) -> Plan:
    """Return the plan with a spare node assigned to each sequence of evacuated nodes.

    A sequence consists of consecutive nodes in the same tier, and in the same zone if awareness is enabled. The first
    node's shard copies move to the spare node. The second node's copies move to the first node, which is upgraded by
    then, and so on. Nodes without data and nodes under repair have no spare node.

    The last node of a sequence takes over the spare node's data directory, so no data moves. Both nodes are down at
    that point, so this requires that each shard has another copy and that the spare node is not master-eligible.
    Otherwise the spare node's copies are relocated. With lifecycle policies, it also requires an earlier node in the
    sequence: a rollover can put a primary on the spare node, and only an upgraded node can hold its replica.
    """
    nodes = {node.name: node for node in rule_input.cluster.nodes}
    aware = bool(rule_input.observation.settings.get_effective_value(AWARENESS_ATTRIBUTES))
    copied = bool(rule_input.observation.shards) and all(
        len(copies) > 1 for copies in rule_input.observation.groups.values()
    )
    takes_over = copied and not needs_master_eligible_spare(rule_input)
    has_policies = bool(find_managed_indices(rule_input.observation))

    def find_spare_name(node: NodePlan) -> str | None:
        needs_spare = node.drained and is_data_node(nodes[node.name], rule_input.observation.find_node(node.name))
        return _make_spare_name(nodes[node.name], rule_input, aware=aware) if needs_spare else None

    batches: list[tuple[NodePlan, ...]] = []
    for spare, group in groupby(plan.nodes, key=find_spare_name):
        members = list(group)
        for before, node in zip((None, *members), members, strict=False):
            last = spare is not None and node is members[-1]
            # A canary returns without copies, and waits for an approval.
            over = takes_over and not node.canary and not (has_policies and before is None)
            fills = None if spare is None else spare if before is None else before.name
            changed = replace(node, spare=spare, fills=fills, takes_over=last and over, empties_spare=last and not over)
            batches.append((changed,))
    return replace(plan, batches=tuple(batches))


def needs_master_eligible_spare(rule_input: RuleInput) -> bool:
    """Return whether the spare node must be master-eligible, because the cluster has too few such nodes."""
    masters = get_expected_masters(rule_input) - rule_input.spare_names
    return 1 < len(masters) < MASTERS_MIN and any(node.name in masters for node in rule_input.nodes_to_stop)


def choose_spare_roles(first: Node, *, votes: bool) -> tuple[str, ...]:
    """Return the roles for a spare node, copied from the first node that it stands in for.

    The master role is omitted unless `votes` is true.
    """
    if votes:
        return first.roles
    return tuple(role for role in first.roles if role not in _MASTERS) or ("data", "ingest")


def find_first_nodes(plan: Plan) -> dict[str, str]:
    """Map each spare data node to the first node whose shards it receives. It gets that node's roles and attributes."""
    first: dict[str, str] = {}
    for planned in plan.nodes:
        if planned.spare is not None and not planned.has_temporary_master:
            first.setdefault(planned.spare, planned.name)
    return first


def build_spare_nodes(plan: Plan, rule_input: RuleInput) -> tuple[Node, ...]:
    """Build the plan's spare data nodes for use in the dry run. They have no address yet."""
    spares = []
    for spare, name in find_first_nodes(plan).items():
        first = rule_input.cluster.get_node(name)
        roles = choose_spare_roles(first, votes=needs_master_eligible_spare(rule_input))
        spares.append(replace(first, id="", name=spare, roles=roles, address=""))
    return tuple(spares)


def _make_spare_name(node: Node, rule_input: RuleInput, *, aware: bool) -> str:
    """Return a deterministic spare node name, so that a later task can find a spare that an earlier one left behind."""
    member = rule_input.observation.find_node(node.name)
    level = get_tier_rank(node, member)
    zones = f"-{node.zone}" if aware else ""
    return f"{get_spare_prefix(rule_input.cluster)}{level}{zones}"
