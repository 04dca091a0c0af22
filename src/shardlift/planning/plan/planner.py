"""Planning of upgrades and other tasks that stop nodes one at a time."""

from dataclasses import replace

from shardlift.model import Finding, Node, NodePlan, ObservedNode, Plan, Severity, Strategy
from shardlift.model.finding import FindingTag
from shardlift.planning.plan.batches import make_batches
from shardlift.planning.plan.canary import list_canary_warnings
from shardlift.planning.plan.full_restart import plan_full_restart
from shardlift.planning.plan.spare_nodes import assign_spare_nodes
from shardlift.planning.plan.temporary_master import add_temporary_master
from shardlift.planning.roles import is_data_node
from shardlift.planning.rules.fresh_snapshot import plan_snapshot
from shardlift.planning.rules.registry import check_batches, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.zones import plan_forced_zones, should_enable_awareness


def plan_upgrade(rule_input: RuleInput) -> tuple[Plan | None, tuple[Finding, ...]]:
    """Return the plan and all findings. The plan is None if a finding blocks it.

    Nodes that already run the image are skipped. Each batch has one node, unless the request allows more.
    """
    findings = check_plan(rule_input)
    plan = build_draft_plan(rule_input)
    nodes = {node.name: node for node in rule_input.cluster.nodes}
    batches = tuple(tuple(nodes[node.name] for node in batch) for batch in plan.batches)
    findings += check_batches(replace(rule_input, max_nodes_down=max(map(len, batches), default=1)), batches)
    if any(finding.severity is Severity.BLOCK for finding in findings):
        return None, findings
    plan = replace(plan, snapshot=plan_snapshot(rule_input))
    return _mark_nodes_without_old_package(plan, findings), findings


def _mark_nodes_without_old_package(plan: Plan, findings: tuple[Finding, ...]) -> Plan:
    missing = {finding.subject for finding in findings if finding.tag is FindingTag.NO_OLD_PACKAGE}
    marked = (tuple(replace(node, lacks_old_version=node.name in missing) for node in batch) for batch in plan.batches)
    return replace(plan, batches=tuple(marked)) if missing else plan


def build_draft_plan(rule_input: RuleInput) -> Plan:
    """Build the plan without checking whether the rules allow it.

    The dry run needs a plan even if the task is blocked.
    """
    if rule_input.downtime:
        return plan_full_restart(rule_input)
    members = rule_input.observation.members
    batches = make_batches(rule_input)
    # A node under repair cannot be the canary, because a task should not wait while a node is missing.
    ordered = (node.name for batch in batches for node in batch)
    first = next((name for name in ordered if name in members), None) if rule_input.canary else None
    plan = Plan(
        cluster_id=rule_input.cluster.id,
        strategy=rule_input.strategy,
        image_id=rule_input.image.id,
        batches=tuple(
            tuple(_plan_node(node, members.get(node.name), rule_input, canary=node.name == first) for node in batch)
            for batch in batches
        ),
        forced=plan_forced_zones(rule_input),
        aware=should_enable_awareness(rule_input),
        zone_attribute=rule_input.zone_attribute,
        warnings=list_canary_warnings(first, rule_input),
    )
    return add_temporary_master(
        assign_spare_nodes(plan, rule_input) if rule_input.strategy is Strategy.SURGE else plan, rule_input
    )


def _plan_node(node: Node, member: ObservedNode | None, rule_input: RuleInput, *, canary: bool) -> NodePlan:
    # A node without data has nothing to drain, and its data path holds the cluster state that lets it vote.
    with_data = is_data_node(node, member)
    drains = rule_input.strategy.needs_evacuation and with_data
    # OpenSearch mounts indices from snapshots on nodes without a data role.
    mounts = any(not copy.search_only for copy in rule_input.observation.get_node_copies(node.name))
    has_copies = member is not None and (with_data or mounts)
    # A canary is always evacuated, so that nothing is missing while it waits for an approval.
    drained = has_copies and (drains or canary)
    relocates = rule_input.moves_last_copies or rule_input.strategy.needs_evacuation
    return NodePlan(
        node_id=node.id,
        name=node.name,
        from_version="" if member is None else str(member.version),
        fresh_data=with_data and rule_input.wipes_data,
        drained=drained,
        moves_last_copies=relocates and has_copies and not drained,
        repair=member is None,
        canary=canary,
        from_zone=node.zone if node.name in rule_input.to_zones else None,
        to_zone=rule_input.to_zones.get(node.name),
        host=rule_input.new_hosts.get(node.name),
    )
