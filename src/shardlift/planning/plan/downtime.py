"""The plan of an upgrade or a restart in which all nodes stop together. Pure."""

from __future__ import annotations

from shardlift.model import Forecast, NodeForecast, NodePlan, Plan, Strategy
from shardlift.planning.estimates.downtime import downtime_s
from shardlift.planning.plan.batches import order_nodes
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.text.printed import named


def downtime_plan(rule_input: RuleInput) -> Plan:
    """Return one batch of all nodes, the master-eligible ones last. Each keeps its data, and nothing moves."""
    members = rule_input.seen.members
    nodes = tuple(
        NodePlan(node.id, node.name, str(members[node.name].version) if node.name in members else "", fresh_data=False)
        for node in order_nodes(rule_input.cluster.nodes, rule_input.seen)
    )
    return Plan(
        cluster_id=rule_input.cluster.id,
        strategy=Strategy.IN_PLACE,
        image_id=rule_input.image.id,
        batches=(nodes,),
        zone_attribute=rule_input.zone_attribute,
        downtime=True,
        downtime_s=downtime_s(rule_input.node_s),
        keeps=rule_input.cluster.nodes[0].image_id if rule_input.keeps else None,
        warnings=tuple(
            f"This upgrade cannot be rolled back, because {named(name)} cannot store rollback data: {problem}."
            for name, problem in (rule_input.keep_problems or {}).items()
        ),
    )


def downtime_forecast(rule_input: RuleInput, plan: Plan) -> Forecast:
    """Return its dry run: each copy waits on the disk of its node."""
    nodes = tuple(
        NodeForecast(node.name, batch=1, drained=False, waiting=len(rule_input.seen.copies_on(node.name)))
        for node in plan.nodes
    )
    return Forecast(
        plan.strategy, nodes, stuck=(), unlisted_held=0, unlisted_kept=0, peaks=(), first_moves=(), waiting=0,
        exhaustive=True,
    )  # fmt: skip
