"""The list of all rules, and functions that run them for a plan, a batch order, or a single node."""

from collections.abc import Iterable
from dataclasses import replace

from shardlift.errors import UsageError
from shardlift.model import Finding, Node, Strategy, TaskKind
from shardlift.model.finding import FindingTag
from shardlift.model.values.names import format_name_suggestion
from shardlift.planning.rules import (
    archived_settings,
    authentication,
    availability,
    backups,
    changed_defaults,
    cluster_state,
    comparisons,
    containers,
    date_formats,
    deprecation_log,
    discovery,
    disks,
    fresh_snapshot,
    full_restart,
    home_files,
    host_programs,
    hosts,
    index_files,
    leftovers,
    lifecycle,
    next_start,
    order,
    placement,
    products,
    readiness,
    reallocation,
    removed_settings,
    repository_survival,
    restart_rehearsal,
    rollback_data,
    shard_limits,
    stack,
    write_clients,
    zones,
)
from shardlift.planning.rules.ignoring import apply_ignored_rules
from shardlift.planning.rules.impossible_target import find_impossible_target
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.scope import RestartMode, Rule, RuleStage

# The order in which findings are reported. Each rule declares its own scope.
RULES = (
    rollback_data.upgrade_finalized,
    leftovers.canary_decided,
    hosts.target_differs,
    hosts.version_hop_allowed,
    hosts.index_compatible,
    hosts.java_available,
    hosts.plugins_available,
    host_programs.host_programs_installed,
    hosts.hosts_ready,
    home_files.engine_files_unchanged,
    hosts.target_starts,
    next_start.node_can_start,
    restart_rehearsal.node_restarts,
    index_files.index_files_present,
    discovery.node_finds_cluster,
    containers.compose_project_ready,
    containers.data_outlives_container,
    repository_survival.repositories_survive,
    containers.cluster_stays_reachable,
    availability.nodes_present,
    order.unavailable_budget,
    availability.members_known,
    availability.canary_name_clear,
    availability.not_leaving,
    cluster_state.cluster_healthy,
    cluster_state.cluster_state_at_rest,
    availability.data_nodes_minimum,
    availability.master_quorum,
    order.tier_order,
    order.one_master_at_a_time,
    order.last_old_master,
    order.no_shared_shards,
    order.tier_stays,
    order.role_stays,
    availability.last_started_copy,
    reallocation.copies_can_return,
    availability.writes_go_on,
    placement.copies_fit,
    placement.closed_indices_replicated,
    placement.zones_present,
    zones.zone_ceiling,
    shard_limits.shard_limit_room,
    disks.disk_room,
    disks.empty_disk_room,
    disks.dead_node_is_down,
    disks.disk_watermarks,
    archived_settings.no_archived_settings,
    leftovers.cluster_writable,
    leftovers.voting_exclusions_clean,
    discovery.bootstrap_over,
    leftovers.allocation_enabled,
    leftovers.no_leftover_excludes,
    cluster_state.no_running_snapshot,
    cluster_state.no_running_work,
    lifecycle.no_pinned_indices,
    lifecycle.no_failed_policies,
    lifecycle.no_failed_snapshot_policies,
    lifecycle.policies_keep_running,
    fresh_snapshot.snapshot_possible,
    backups.snapshots_stay_readable,
    backups.indices_backed_up,
    backups.way_back_permitted,
    cluster_state.no_open_searches,
    cluster_state.load_low,
    placement.dangling_indices,
    placement.searchable_snapshots,
    readiness.known_faults,
    comparisons.comparison_passed,
    readiness.deprecations_resolved,
    deprecation_log.no_deprecated_requests,
    removed_settings.no_removed_settings,
    changed_defaults.defaults_unchanged,
    readiness.security_documents_current,
    authentication.logins_tested,
    readiness.clients_supported,
    write_clients.write_clients_supported,
    date_formats.date_formats_compatible,
    readiness.own_java_fits,
    readiness.jvm_options_fit,
    stack.others_in_order,
    stack.enterprise_search_removed,
    stack.latest_patch_first,
    products.wazuh_supported,
    products.graylog_supported,
    readiness.certificates_valid,
    full_restart.all_nodes_stop,
    full_restart.cluster_can_form,
    full_restart.no_transient_settings,
    rollback_data.way_back_exists,
    rollback_data.kept_files_fit,
    full_restart.downtime_needed,
)


def _select_rules(stage: RuleStage) -> tuple[Rule, ...]:
    rules = [rule for rule in RULES if stage in rule.stages]
    if stage is RuleStage.NODE:  # during a task, availability problems are reported before old indices
        rules.remove(hosts.index_compatible)
        rules.insert(rules.index(reallocation.copies_can_return) + 1, hosts.index_compatible)
    return tuple(rules)


PLAN_RULES = _select_rules(RuleStage.PLAN)
HOST_RULES = _select_rules(RuleStage.HOSTS)
BATCH_RULES = _select_rules(RuleStage.BATCHES)
NODE_RULES = _select_rules(RuleStage.NODE)


def require_known_rules(ids: Iterable[str]) -> None:
    """Raise UsageError if a rule to ignore does not exist."""
    known = [rule.id for rule in RULES]
    if unknown := next((rule_id for rule_id in ids if rule_id not in known), None):
        ignorable = sorted(rule.id for rule in RULES if rule.ignorable)
        raise UsageError(
            f"there is no rule {unknown!r} that could be ignored",
            field="ignore_rules",
            value=unknown,
            remedy=f"{format_name_suggestion(unknown, ignorable)}you can ignore findings of {', '.join(ignorable)}",
        )


def check_impossible_target(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return the only finding for an upgrade that can never succeed, or nothing if the target is possible.

    The other rules must not run for such a target, because their remedies would change or delete data for nothing.
    """
    is_upgrade = rule_input.kind is TaskKind.UPGRADING and bool(rule_input.pending_nodes)
    if is_upgrade and find_impossible_target(rule_input.observation.nodes, rule_input.image):
        findings = _run_rules((hosts.version_hop_allowed,), rule_input)
        return tuple(replace(finding, tag=FindingTag.TARGET_IMPOSSIBLE) for finding in findings)
    return ()


def check_plan(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return all findings about the whole plan, in the order of the rules."""
    assert rule_input.node is None, "this check applies to the whole cluster"
    return _run_rules(PLAN_RULES, rule_input)


def check_one_node_cluster(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Check a rolling upgrade of a single-node cluster.

    The findings report that `--downtime` is required, along with any problems that would block a full-cluster restart.
    The availability rules are skipped, because they would only repeat that there is one node.
    """
    rules = tuple(rule for rule in PLAN_RULES if RestartMode.ROLLING in rule.mode)
    with_downtime = replace(rule_input, downtime=True, strategy=Strategy.IN_PLACE, canary=False)
    findings = *_run_rules((availability.data_nodes_minimum,), rule_input), *_run_rules(rules, with_downtime)
    order_of = [rule.id for rule in PLAN_RULES]
    return tuple(sorted(findings, key=lambda finding: order_of.index(finding.rule)))


def check_hosts(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return all findings about prepared hosts."""
    return _run_rules(HOST_RULES, rule_input)


def list_passed_rules(rule_input: RuleInput, findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return the IDs of the rules that passed. A rule that is disabled or has no data does not count."""
    if check_impossible_target(rule_input):
        return ()
    rules = (rule for rule in RULES if rule.can_verify(rule_input))
    if len(rule_input.cluster.nodes) == 1:  # see `check_one_node_cluster`
        rules = (rule for rule in rules if RestartMode.FULL_CLUSTER in rule.mode)
    return tuple(sorted({rule.id for rule in rules} - {finding.rule for finding in findings}))


def check_node(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return all findings about stopping `rule_input.node` now, or all nodes in a full-cluster restart."""
    assert rule_input.node is not None, "this check applies to one node"
    return _run_rules(NODE_RULES, rule_input)


def check_batches(rule_input: RuleInput, batches: Iterable[Iterable[Node]]) -> tuple[Finding, ...]:
    """Return all findings about a sequence of batches, where the nodes of each batch stop together.

    Nodes of `rule_input.nodes_to_stop` that are in no batch are assumed to come last.
    """
    return _run_rules(BATCH_RULES, replace(rule_input, node=None, batches=tuple(tuple(batch) for batch in batches)))


def _complete_finding(finding: Finding, rule: Rule, rule_input: RuleInput) -> Finding:
    """Fill in the fields that a rule can omit."""
    subject = finding.subject or rule_input.cluster.name
    return replace(finding, rule=rule.id, subject=subject, version=finding.version or str(rule_input.image.version))


def _run_rules(rules: tuple[Rule, ...], rule_input: RuleInput) -> tuple[Finding, ...]:
    return tuple(
        apply_ignored_rules(_complete_finding(finding, rule, rule_input), rule_input)
        for rule in rules
        if rule.is_applicable(rule_input)
        for finding in rule(rule_input)
    )
