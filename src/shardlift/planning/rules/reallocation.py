"""The rule that checks whether shard copies can be reallocated after a node restart, and its remedies."""

from collections.abc import Iterator
from itertools import islice

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.model import ALLOCATION_ENABLE, AWARENESS_ATTRIBUTES, ClusterSettings, EngineKind, Finding, Severity
from shardlift.planning.advice.remedies import suggest_allocation_remedy
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.allocation.rejoin_simulation import PlannedRejoin, UnassignableCopy, find_unassignable_copies
from shardlift.planning.lifecycle_work import find_pinned_indices
from shardlift.planning.rules.leftovers import iter_external_allocation_exclusions
from shardlift.planning.rules.placement import zones_present
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RuleStage, rule

_EXCLUDE = "cluster.routing.allocation.exclude."
_COPIES_MAX = 200
_FINDINGS_MAX = 20
# For these deciders, the remedy for a blocked relocation applies here too.
_RELOCATION_DECIDERS = frozenset({"filter", "shards_limit", "enable", "data_tier"})


@rule(RuleStage.PLAN | RuleStage.NODE, only_if=lambda rule_input: not rule_input.downtime or rule_input.node is None)
def copies_can_return(rule_input: RuleInput) -> Iterator[Finding]:
    """Each shard copy on a node to be stopped can be allocated again afterwards, to that node or another one.

    A green cluster can have copies that stay in place only because no other node accepts them, for example after a
    manual shrink has pinned an index. The rule evaluates filters, tiers, both `total_shards_per_node` settings,
    awareness, `allocation.enable`, watermarks and versions. It only warns if patch versions differ, which newer engines
    accept. A running task waits up to `SHARDLIFT_SAFETY_TIMEOUT_S`. The rule also applies to `--downtime`, which would
    lose such a replica too. For an index that a lifecycle policy has pinned, see `no_pinned_indices`.
    """
    unassignable = list_unassignable_copies(rule_input)
    by_cause: dict[tuple[str, str], list[UnassignableCopy]] = {}
    remedies: dict[tuple[str, str], str] = {}
    for copy in unassignable:
        decider = copy.own_node_decision.decider
        if (copy.index, decider) not in remedies:
            remedies[copy.index, decider] = (
                suggest_reallocation_remedy(rule_input, copy.index, decider, copy.own_node_decision.node or "") or ""
            )
        by_cause.setdefault((decider, remedies[copy.index, decider]), []).append(copy)
    minors = {(node.engine, node.version.major, node.version.minor) for node in rule_input.observation.nodes}
    for (decider, fix), copies in islice(by_cause.items(), _FINDINGS_MAX):
        at_least = "at least " if len(unassignable) == _COPIES_MAX else ""
        own_node_decision = copies[0].own_node_decision
        yield (warns if decider == "node_version" and len(minors) == 1 else blocks)(
            format_names([f"{entry.index}[{entry.shard}] on {entry.own_node_decision.node}" for entry in copies]),
            reason=f"{at_least}{pluralize(len(copies), 'shard copy', 'shard copies')} would stay unassigned "
            f"after {'its' if len(copies) == 1 else 'their'} node restarts ({decider})",
            evidence=f"{own_node_decision.node}: {own_node_decision.explanation}; no other node accepts the copy",
            remedy=fix,
        )


def list_unassignable_copies(rule_input: RuleInput) -> list[UnassignableCopy]:
    """Return up to `_COPIES_MAX` shard copies that would stay unassigned after a restart.

    Before a task starts, causes that other rules report are ignored.
    """
    target = rule_input.image.engine is EngineKind.OPENSEARCH, rule_input.image.version
    skipped = ["node_version"] if rule_input.downtime else []
    if rule_input.node is None:
        skipped.append("enable")  # see `allocation_enabled`
        if not rule_input.downtime and any(finding.severity is Severity.BLOCK for finding in zones_present(rule_input)):
            skipped.append("awareness")
    unassignable = find_unassignable_copies(
        rule_input.observation,
        _predict_settings_after_stop(rule_input),
        target,
        _iter_planned_rejoins(rule_input),
        skipped,
    )
    pinned = find_pinned_indices(rule_input.observation).keys() - rule_input.observation.delayed_indices.keys()
    return list(islice((copy for copy in unassignable if copy.index not in pinned), _COPIES_MAX))


def suggest_reallocation_remedy(rule_input: RuleInput, index: str, decider: str, node: str) -> str | None:
    """Return the remedy for a decider that keeps a replica of the index off the node, or None if none is known."""
    if decider in _RELOCATION_DECIDERS:
        return suggest_allocation_remedy(rule_input, index, decider)
    aware_of = rule_input.observation.settings.get_effective_value(AWARENESS_ATTRIBUTES)
    return {
        "awareness": f"add a data node whose {aware_of} differs from that of {quote_name(node)}",
        "disk_threshold": f"free up disk space on {quote_name(node)}, or add a data node",
        "node_version": "finish the upgrade first, because a replica cannot be on an older node than its primary",
    }.get(decider)


def _iter_planned_rejoins(rule_input: RuleInput) -> Iterator[PlannedRejoin]:
    if (plan := rule_input.node_plan) is not None:
        address = plan.host.address if plan.host else ""
        yield PlannedRejoin(plan.name, plan.drained, plan.fresh_data, plan.to_zone or "", address)
        return
    for node in rule_input.nodes_to_stop:
        host = rule_input.new_hosts.get(node.name)
        zone = rule_input.to_zones.get(node.name, "")
        yield PlannedRejoin(
            node.name,
            rule_input.strategy.needs_evacuation,
            rule_input.wipes_data,
            zone,
            host.address if host else "",
        )


def _predict_settings_after_stop(rule_input: RuleInput) -> ClusterSettings:
    """Return the cluster settings without the task's temporary changes.

    Before a task starts, the exclusions that `no_leftover_excludes` reports are removed too.
    """
    leftovers = (
        {exclusion.key: exclusion.values for exclusion in iter_external_allocation_exclusions(rule_input)}
        if rule_input.node is None
        else {}
    )
    settings = rule_input.observation.settings
    layers = []
    for layer in (settings.persistent, settings.transient, settings.defaults):
        kept = dict(layer)
        for key in [key for key in layer if key.startswith(_EXCLUDE)]:
            gone = {*rule_input.own_exclusions, *leftovers.get(key, ())}
            kept[key] = ",".join(token for token in parse_list_setting(layer[key]) if token not in gone)
        if rule_input.holds_replicas:
            kept.pop(ALLOCATION_ENABLE, None)
        layers.append(kept)
    return ClusterSettings(*layers)
