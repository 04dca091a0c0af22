"""Planning of a full-cluster restart, with or without an upgrade."""

from shardlift.messages.quoting import quote_name
from shardlift.model import Forecast, NodeForecast, NodePlan, Plan, Strategy
from shardlift.planning.estimates.downtime import estimate_downtime_s
from shardlift.planning.plan.batches import order_nodes
from shardlift.planning.rules.discovery import list_first_nodes
from shardlift.planning.rules.rule_input import RuleInput


def plan_full_restart(rule_input: RuleInput) -> Plan:
    """Return a plan with all nodes in one batch, master-eligible nodes last.

    Nodes keep their data and no shard moves.
    """
    members = rule_input.observation.members
    nodes = tuple(
        NodePlan(node.id, node.name, str(members[node.name].version) if node.name in members else "", fresh_data=False)
        for node in order_nodes(rule_input.cluster.nodes, rule_input.observation)
    )
    return Plan(
        cluster_id=rule_input.cluster.id,
        strategy=Strategy.IN_PLACE,
        image_id=rule_input.image.id,
        batches=(nodes,),
        zone_attribute=rule_input.zone_attribute,
        downtime=True,
        downtime_s=estimate_downtime_s(rule_input.node_downtime_s),
        starts_first=list_first_nodes(rule_input),
        keeps=rule_input.cluster.nodes[0].image_id if rule_input.can_save_rollback_data else None,
        warnings=tuple(
            f"This upgrade cannot be rolled back, because {quote_name(name)} cannot store rollback data: {problem}."
            for name, problem in (rule_input.rollback_data_problems or {}).items()
        ),
    )


def forecast_full_restart(rule_input: RuleInput, plan: Plan) -> Forecast:
    """Return the dry run of a full-cluster restart, in which every shard copy stays on its node's disk."""
    nodes = tuple(
        NodeForecast(node.name, batch=1, drained=False, waiting=len(rule_input.observation.get_node_copies(node.name)))
        for node in plan.nodes
    )
    return Forecast(
        plan.strategy, nodes, stuck=(), unlisted_held=0, unlisted_kept=0, peaks=(), first_moves=(), waiting=0,
        exhaustive=True,
    )  # fmt: skip
