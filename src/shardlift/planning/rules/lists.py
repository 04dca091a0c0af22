"""Lists the rules, and runs them: for a whole plan, for an order of batches, and before one node stops."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from shardlift.model import Finding, Node, Strategy, TaskKind
from shardlift.planning.rules import (
    archived_settings,
    authentication,
    availability,
    backups,
    cluster_state,
    containers,
    disks,
    downtime,
    host_programs,
    hosts,
    kept_files,
    leftovers,
    next_start,
    order,
    placement,
    products,
    readiness,
    removed_settings,
    returning,
    write_clients,
    zones,
)
from shardlift.planning.rules.rule_input import RuleInput

Rule = Callable[[RuleInput], Iterator[Finding]]

# What can go wrong because of the new release, besides old indices.
_READINESS: tuple[Rule, ...] = (
    readiness.known_faults,
    readiness.deprecations_resolved,
    removed_settings.no_removed_settings,
    readiness.security_documents_current,
    authentication.logins_tested,
    readiness.clients_supported,
    write_clients.write_clients_supported,
    write_clients.date_formats_compatible,
    readiness.own_java_fits,
    readiness.jvm_options_fit,
    readiness.others_in_order,
    products.wazuh_supported,
    products.graylog_supported,
)

# What can go wrong only if all nodes stop together.
_DOWNTIME_ONLY: tuple[Rule, ...] = (
    downtime.all_nodes_stop,
    downtime.cluster_can_form,
    downtime.no_transient_settings,
    kept_files.way_back_exists,
    kept_files.kept_files_fit,
    downtime.downtime_needed,
)

# Asked of the whole cluster before a task exists.
PLAN_RULES: tuple[Rule, ...] = (
    kept_files.upgrade_finalized,
    hosts.target_differs,
    hosts.version_hop_allowed,
    hosts.index_compatible,
    hosts.java_available,
    hosts.plugins_available,
    host_programs.host_programs_installed,
    hosts.hosts_ready,
    hosts.target_starts,
    next_start.node_can_start,
    containers.compose_project_ready,
    containers.data_outlives_container,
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
    availability.last_started_copy,
    returning.copies_can_return,
    availability.writes_go_on,
    placement.copies_fit,
    placement.closed_indices_replicated,
    placement.zones_present,
    zones.zone_ceiling,
    placement.shard_limit_room,
    disks.disk_room,
    disks.empty_disk_room,
    disks.dead_node_is_down,
    disks.disk_watermarks,
    archived_settings.no_archived_settings,
    leftovers.cluster_writable,
    leftovers.voting_exclusions_clean,
    leftovers.bootstrap_over,
    leftovers.allocation_enabled,
    leftovers.no_leftover_excludes,
    cluster_state.no_running_snapshot,
    cluster_state.no_running_work,
    backups.indices_backed_up,
    backups.way_back_permitted,
    cluster_state.no_open_searches,
    cluster_state.load_low,
    placement.dangling_indices,
    placement.searchable_snapshots,
    *_READINESS,
    readiness.certificates_valid,
    *_DOWNTIME_ONLY,
)

# Those of them that say nothing until the hosts are prepared. The plan does not depend on them.
HOST_RULES: tuple[Rule, ...] = (
    hosts.plugins_available,
    host_programs.host_programs_installed,
    hosts.hosts_ready,
    hosts.target_starts,
    next_start.node_can_start,
    containers.compose_project_ready,
)

# What only an upgrade asks: the others go to no other version, and their nodes come back with the same engine.
_UPGRADES_ONLY = frozenset(
    {
        hosts.target_differs,
        hosts.version_hop_allowed,
        hosts.hosts_ready,
        hosts.target_starts,
        kept_files.way_back_exists,
        kept_files.kept_files_fit,
        *_READINESS,
    }
)
# Warnings about a change of release, which would be false if all nodes already run the target.
_RELEASE_CHANGE_ONLY = frozenset(
    {authentication.logins_tested, readiness.others_in_order, products.wazuh_supported, products.graylog_supported}
)
# Asked of an order, batch by batch.
BATCH_RULES: tuple[Rule, ...] = (
    order.unavailable_budget,
    order.tier_order,
    order.one_master_at_a_time,
    order.last_old_master,
    order.no_shared_shards,
    order.tier_stays,
)

# What matters only while the other nodes go on, or while copies move. A task with a downtime asks all other rules.
_ROLLING_ONLY = frozenset(
    {
        availability.nodes_present,
        containers.cluster_stays_reachable,
        availability.members_known,
        availability.canary_name_clear,
        availability.data_nodes_minimum,
        availability.master_quorum,
        availability.last_started_copy,
        availability.writes_go_on,
        *BATCH_RULES,
        placement.copies_fit,
        placement.closed_indices_replicated,
        placement.zones_present,
        placement.dangling_indices,
        zones.zone_ceiling,
        disks.disk_room,
        disks.empty_disk_room,
        disks.dead_node_is_down,
    }
)
# CSS wants three data nodes where all of them are emptied one after the other; a node alone asks where its copies go.
_THREE_NODES = frozenset({TaskKind.UPGRADING, TaskKind.AZ_MIGRATION})

# Asked right before a node stops (sub-step 1): the rules whose answer can have changed. The order is not checked again:
# it was safe when it was made, and another master may have been elected since.
NODE_RULES: tuple[Rule, ...] = (
    availability.nodes_present,
    order.unavailable_budget,
    availability.not_leaving,
    cluster_state.cluster_healthy,
    cluster_state.cluster_state_at_rest,
    availability.master_quorum,
    order.one_master_at_a_time,
    order.last_old_master,
    availability.last_started_copy,
    returning.copies_can_return,
    hosts.index_compatible,
    placement.closed_indices_replicated,
    disks.disk_room,
    disks.disk_watermarks,
    archived_settings.no_archived_settings,
    leftovers.voting_exclusions_clean,
    cluster_state.no_running_snapshot,
    cluster_state.no_running_work,
    downtime.all_nodes_stop,
)


def check_plan(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return all findings about the whole plan, in the order of the rules."""
    assert rule_input.node is None, "the question is about the whole cluster"
    return _ask(PLAN_RULES, rule_input)


def check_single_node(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return the findings for a rolling upgrade of one node: that it needs --downtime, and what would block that too.

    The rules about availability would only repeat that the node is alone.
    """
    rules = tuple(rule for rule in PLAN_RULES if rule not in _DOWNTIME_ONLY)
    with_downtime = replace(rule_input, downtime=True, strategy=Strategy.IN_PLACE, canary=False)
    found = *_ask((availability.data_nodes_minimum,), rule_input), *_ask(rules, with_downtime)
    order_of = [rule.__name__ for rule in PLAN_RULES]
    return tuple(sorted(found, key=lambda finding: order_of.index(finding.rule)))


def check_hosts(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return all findings about prepared hosts."""
    return _ask(HOST_RULES, rule_input)


def _asked(rule: Rule, rule_input: RuleInput) -> bool:
    kind = rule_input.kind
    if rule in (_ROLLING_ONLY if rule_input.downtime else _DOWNTIME_ONLY):
        return False
    if rule is returning.copies_can_return and rule_input.downtime:
        return rule_input.node is None
    if rule in _RELEASE_CHANGE_ONLY and not readiness.find_old_releases(rule_input):
        return False
    if rule is availability.data_nodes_minimum:
        return kind in _THREE_NODES
    return kind is TaskKind.UPGRADING or rule not in _UPGRADES_ONLY


def rules_held(rule_input: RuleInput, findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return the names of the rules without a finding. One that is switched off, or has seen nothing, does not hold."""
    ready, reports = rule_input.seen.readiness, rule_input.hosts.values()
    judges: dict[Rule, object] = {
        **dict.fromkeys((*_READINESS, readiness.certificates_valid), ready),
        **dict.fromkeys((hosts.hosts_ready, next_start.node_can_start), reports),
        authentication.logins_tested: ready and ready.authentication is not None,
        containers.data_outlives_container: ready and ready.data_mounts and not reports,
        containers.cluster_stays_reachable: ready and ready.containers and rule_input.cluster.id,
        containers.compose_project_ready: any(report.installed.kind == "compose" for report in reports),
        host_programs.host_programs_installed: any(report.installed.kind not in {"", "compose"} for report in reports),
        hosts.target_starts: any(report.rehearsal for report in reports),
        hosts.plugins_available: rule_input.image_plugins is not None,
        hosts.java_available: not rule_input.operated,
        readiness.own_java_fits: ready and rule_input.operated,
        readiness.jvm_options_fit: ready and not rule_input.translates,
        availability.canary_name_clear: rule_input.canary,
        backups.indices_backed_up: rule_input.backup_check,
        backups.way_back_permitted: rule_input.seen.lacking is not None,
        cluster_state.load_low: rule_input.load_check,
        disks.dead_node_is_down: rule_input.unsaved,
        disks.empty_disk_room: rule_input.unsaved or rule_input.new_hosts,
        zones.zone_ceiling: rule_input.to_zones,
        downtime.cluster_can_form: ready,
        kept_files.kept_files_fit: rule_input.keeps,
    }
    rules = (rule for rule in (*PLAN_RULES, *BATCH_RULES) if _asked(rule, rule_input) and judges.get(rule, True))
    if len(rule_input.cluster.nodes) == 1:  # see `check_single_node`
        rules = (rule for rule in rules if rule not in _ROLLING_ONLY)
    return tuple(sorted({rule.__name__ for rule in rules} - {finding.rule for finding in findings}))


def check_node(rule_input: RuleInput) -> tuple[Finding, ...]:
    """Return all findings about stopping `rule_input.node` now, or with a downtime all nodes."""
    assert rule_input.node is not None, "the question is about one node"
    return _ask(NODE_RULES, rule_input)


def check_batches(rule_input: RuleInput, batches: Iterable[Iterable[Node]]) -> tuple[Finding, ...]:
    """Return all findings about an order: the nodes of a batch stop together, and the batches follow each other.

    Nodes of `rule_input.to_stop` that are in no batch count as coming last.
    """
    return _ask(BATCH_RULES, replace(rule_input, node=None, batches=tuple(tuple(batch) for batch in batches)))


def _ask(rules: tuple[Rule, ...], rule_input: RuleInput) -> tuple[Finding, ...]:
    return tuple(
        replace(finding, rule=rule.__name__, subject=finding.subject or rule_input.cluster.name)
        for rule in rules
        if _asked(rule, rule_input)
        for finding in rule(rule_input)
    )
