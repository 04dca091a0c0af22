"""Rules for a full-cluster restart (`--downtime`)."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.remedy import advise
from shardlift.model import ALLOCATION_ENABLE, Finding, ObservedHost, Severity, TaskKind
from shardlift.model.containers import advise_adoption
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.blocked_copies import RULE
from shardlift.planning.estimates.downtime import format_downtime_estimate
from shardlift.planning.roles import get_expected_data_nodes, get_expected_masters
from shardlift.planning.rules.availability import report_unresponsive_member
from shardlift.planning.rules.discovery import check_first_election
from shardlift.planning.rules.leftovers import READ_ONLY
from shardlift.planning.rules.rule_input import RuleInput, blocks, format_cluster_setting_request, informs, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, has_readiness_data, rule
from shardlift.planning.safety import supports_rolling_restart
from shardlift.releases.removed_settings import find_removed_setting

_HARMLESS = {ALLOCATION_ENABLE: "all", **dict.fromkeys(READ_ONLY, "false")}
_TOO_SMALL = frozenset({"data_nodes_minimum", "master_quorum", "last_started_copy", RULE})
_RECOVER_AFTER_TIME = "gateway.recover_after_time"


def needs_full_restart(rule_input: RuleInput) -> bool:
    """Return whether the cluster is too small for a rolling upgrade or restart."""
    if rule_input.kind not in {TaskKind.UPGRADING, TaskKind.REBOOTING}:
        return False
    return not supports_rolling_restart(len(get_expected_masters(rule_input)), len(get_expected_data_nodes(rule_input)))


def _suggest_full_restart(rule_input: RuleInput) -> str:
    """Return a remedy that suggests `--downtime`, with the estimated duration."""
    some_only = rule_input.selected_nodes is not None and len(rule_input.selected_nodes) < len(rule_input.cluster.nodes)
    how = "restart all nodes with --downtime" if some_only else "use --downtime"
    source = "estimated" if rule_input.node_downtime_s is None else "based on the cluster's last task"
    return f"{how}, which stops all nodes for {format_downtime_estimate(rule_input.node_downtime_s)} ({source})"


def add_full_restart_remedy(rule_input: RuleInput, findings: tuple[Finding, ...]) -> tuple[Finding, ...]:
    """Add a `--downtime` suggestion to the first finding that blocks the plan because the cluster is too small."""
    first = next(
        (finding for finding in findings if finding.severity is Severity.BLOCK and finding.rule in _TOO_SMALL), None
    )
    if first is None or not needs_full_restart(rule_input):
        return findings
    offer = replace(
        first,
        remedy=advise("{}; or {}", first.remedy, _suggest_full_restart(rule_input)),
        tag=FindingTag.DOWNTIME_POSSIBLE,
    )
    return tuple(offer if finding is first else finding for finding in findings)


@rule(RuleStage.PLAN, mode=RestartMode.FULL_CLUSTER)
def downtime_needed(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: warns if a rolling task is possible instead.

    That requires three master-eligible nodes and two data nodes. You may still prefer a full-cluster restart, because
    only that kind of upgrade can be rolled back.
    """
    if needs_full_restart(rule_input) or any(host.rolling_findings for host in rule_input.hosts.values()):
        return
    masters = len(get_expected_masters(rule_input))
    data = len(get_expected_data_nodes(rule_input))
    yield informs(
        reason="all nodes will stop together, although the cluster could stay available if they stopped one at a time",
        evidence=f"it has {pluralize(masters, 'master-eligible node')} and {pluralize(data, 'data node')}",
        remedy="omit --downtime"
        + (", unless you want to be able to roll back" if rule_input.can_save_rollback_data else ""),
    )


@rule(RuleStage.PLAN | RuleStage.NODE, mode=RestartMode.FULL_CLUSTER)
def all_nodes_stop(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: every node is in the cluster, and is managed by Shardlift.

    Any other node would be left with the old version, or with data that no longer matches the others.
    """
    cluster = rule_input.cluster
    for node in rule_input.missing_nodes:
        if node.name in rule_input.observation.unresponsive:
            yield report_unresponsive_member(rule_input, node.name)
            continue
        yield blocks(
            node.name,
            reason="the node is not in the cluster, but all nodes must stop and start together",
            evidence=f"current nodes: {format_names(sorted(rule_input.observation.members)) or 'none'}",
            remedy=f"check its log and start it; when {node.url} responds and GET _cat/nodes lists it, try again",
        )
    known = {node.name for node in cluster.nodes}
    adopt = advise_adoption(cluster)
    for member in rule_input.observation.nodes:
        if member.name not in known:
            yield blocks(
                member.name,
                reason="this node is not managed by Shardlift, so it would keep running while all others stop",
                evidence=f"it runs {member.engine} {member.version} at {member.address}",
                remedy=advise("adopt the cluster again with `{}`; or stop the node if it is no longer needed", adopt),
            )


@rule(RuleStage.PLAN, mode=RestartMode.FULL_CLUSTER)
def no_transient_settings(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: warns about transient cluster settings, which a full-cluster restart clears.

    Make the ones you need persistent. The rule blocks if one of them overrides a persistent value that restricts shard
    allocation or makes the cluster read-only, because that value would take effect after the restart.
    """
    settings = rule_input.observation.settings
    lost = {key: value for key, value in sorted(settings.transient.items()) if settings.persistent.get(key) != value}
    for key, harmless in _HARMLESS.items():
        if key in lost and (hidden := settings.persistent.get(key, harmless)).lower() != harmless:
            yield blocks(
                reason="a restrictive persistent setting would take effect after the restart",
                evidence=f"{key} is {hidden!r}, and only the transient value {lost.pop(key)!r} overrides it",
                remedy=format_cluster_setting_request("persistent", key, None),
            )
    if lost:
        yield warns(
            reason=f"a full-cluster restart clears {pluralize(len(lost), 'transient setting')}",
            evidence=format_names(list(lost)),
            remedy="check the values with GET _cluster/settings, and make the ones you need persistent first",
        )


@rule(RuleStage.PLAN, mode=RestartMode.FULL_CLUSTER, verified_if=has_readiness_data)
def cluster_can_form(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: the settings of the master-eligible nodes allow the cluster to elect a master and recover.

    `gateway.*` only applies after a full-cluster restart, so an outdated value goes unnoticed. The rule blocks if
    `gateway.recover_after_data_nodes` or a related setting requires more nodes than the cluster has, because no shard
    would ever start. It warns if the master would wait for `gateway.recover_after_time`, which defaults to five
    minutes.

    After Elasticsearch 6.8, the first election needs `cluster.initial_master_nodes`, which 6.8 rejects. The rule
    therefore blocks that upgrade of an adopted cluster, unless `discovery.type` is `single-node` or the nodes use
    loopback without discovery settings. It only warns if you manage the hosts yourself, or have added the setting.
    """
    yield from check_first_election(rule_input, can_roll=not needs_full_restart(rule_input))
    readiness = rule_input.observation.readiness
    masters = get_expected_masters(rule_input)
    counts = {
        "nodes": len(masters | get_expected_data_nodes(rule_input)),
        "data_nodes": len(get_expected_data_nodes(rule_input)),
    }
    counts["master_nodes"] = len(masters)
    for host in (
        _drop_removed_settings(entry, rule_input)
        for entry in (readiness.hosts if readiness else ())
        if entry.node in masters
    ):
        if never := _describe_unmet_node_count_setting(host, "gateway.recover_after_", counts):
            yield blocks(
                host.node,
                reason="after the restart, the cluster would wait indefinitely for more nodes than it has",
                evidence=never,
                remedy="remove this line from the node's configuration file, and restart that node manually",
            )
            continue
        expects = any(f"gateway.expected_{kind}" in host.settings for kind in counts)
        time = host.settings.get(_RECOVER_AFTER_TIME)
        if wait_text := _describe_unmet_node_count_setting(host, "gateway.expected_", counts) or (time and not expects):
            yield warns(
                host.node,
                reason=f"after the restart, the cluster will wait {time or '5m'} before it starts any shard",
                evidence=wait_text if isinstance(wait_text, str) else f"{_RECOVER_AFTER_TIME} is {time}",
                remedy="remove this line from the node's configuration file, or expect a longer downtime",
            )


def _drop_removed_settings(host: ObservedHost, rule_input: RuleInput) -> ObservedHost:
    """Return the host report without the settings that the target version has removed.

    If a rollback will be possible, return the report unchanged, because a rollback would bring those settings back.
    """
    if rule_input.can_save_rollback_data:
        return host
    target = rule_input.image
    kept = {
        key: value
        for key, value in host.settings.items()
        if not find_removed_setting(key, target.engine, target.version)
    }
    return replace(host, settings=kept)


def _describe_unmet_node_count_setting(host: ObservedHost, prefix: str, counts: dict[str, int]) -> str:
    """Describe the setting that requires more nodes than the cluster has, or return an empty string."""
    for kind, number in counts.items():
        value = host.settings.get(f"{prefix}{kind}", "")
        if value.isdecimal() and int(value) > number:
            return f"{prefix}{kind} is {value}, and the cluster has {number}"
    return ""
