"""Rules about a stop of all nodes together (`--downtime`)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from shardlift.model import ALLOCATION_ENABLE, Finding, HostSeen, Severity, TaskKind
from shardlift.model.containers import advise_adoption
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.blocked_copies import RULE
from shardlift.planning.estimates.downtime import downtime_words
from shardlift.planning.roles import expected_data, expected_masters
from shardlift.planning.rules.leftovers import READ_ONLY
from shardlift.planning.rules.rule_input import RuleInput, blocks, put_settings, warns
from shardlift.planning.safety import can_roll
from shardlift.releases.removed_settings import removed_in
from shardlift.text.readable import counted, some
from shardlift.text.remedy import advise

_HARMLESS = {ALLOCATION_ENABLE: "all", **dict.fromkeys(READ_ONLY, "false")}
_TOO_SMALL = frozenset({"data_nodes_minimum", "master_quorum", "last_started_copy", RULE})
_RECOVER_AFTER_TIME = "gateway.recover_after_time"


def needs_downtime(rule_input: RuleInput) -> bool:
    """Return whether the cluster cannot go on while one of the nodes of an upgrade or a restart is away."""
    if rule_input.kind not in {TaskKind.UPGRADING, TaskKind.REBOOTING}:
        return False
    return not can_roll(len(expected_masters(rule_input)), len(expected_data(rule_input)))


def _offer(rule_input: RuleInput) -> str:
    """Return the remedy for such a cluster."""
    some_only = rule_input.chosen is not None and len(rule_input.chosen) < len(rule_input.cluster.nodes)
    how = "restart all nodes with --downtime" if some_only else "use --downtime"
    source = "a guess" if rule_input.node_s is None else "by the cluster's last task"
    return f"{how}: all nodes then stop together, for {downtime_words(rule_input.node_s)} ({source})"


def with_downtime_offer(rule_input: RuleInput, findings: tuple[Finding, ...]) -> tuple[Finding, ...]:
    """Return the findings of a plan. The first that refuses it for the size of the cluster offers a downtime."""
    first = next((one for one in findings if one.severity is Severity.BLOCK and one.rule in _TOO_SMALL), None)
    if first is None or not needs_downtime(rule_input):
        return findings
    offer = replace(
        first, remedy=advise("{}; or {}", first.remedy, _offer(rule_input)), tag=FindingTag.DOWNTIME_POSSIBLE
    )
    return tuple(offer if one is first else one for one in findings)


def downtime_needed(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: warns if the cluster could go on while its nodes stop one by one.

    It can with three master-eligible nodes and two data nodes. A downtime may still be your choice, because only such
    an upgrade can be rolled back.
    """
    if needs_downtime(rule_input):
        return
    masters, data = len(expected_masters(rule_input)), len(expected_data(rule_input))
    yield warns(
        reason="all nodes stop together, though the cluster could go on while they stop one by one",
        evidence=f"it has {masters} master-eligible nodes and {data} data nodes",
        remedy="leave out --downtime" + (", unless you want to be able to roll back" if rule_input.keeps else ""),
    )


def all_nodes_stop(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: every node is in the cluster, and Shardlift knows each member.

    Any other node would stay behind with the old version, or with data that no longer fits the others.
    """
    cluster = rule_input.cluster
    for node in rule_input.out:
        yield blocks(
            node.name,
            reason="the node is not in the cluster, and all nodes must stop and start together",
            evidence=f"the cluster has {some(sorted(rule_input.seen.members)) or 'no node'}",
            remedy=f"read its log and start it; once {node.url} answers and GET _cat/nodes lists it, try again",
        )
    known = {node.name for node in cluster.nodes}
    adopt = advise_adoption(cluster)
    for member in rule_input.seen.nodes:
        if member.name not in known:
            yield blocks(
                member.name,
                reason="Shardlift does not know this node, so it would go on while all others stop",
                evidence=f"it runs {member.engine} {member.version} at {member.address}",
                remedy=advise("adopt the cluster again with `{}`; or stop the node if nobody needs it", adopt),
            )


def no_transient_settings(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: warns about transient cluster settings, which end when all nodes stop.

    Make those persistent that you need. The rule blocks if one of them hides a persistent value that restricts shard
    allocation or makes the cluster read-only, because that value would be in force after the start.
    """
    settings = rule_input.seen.settings
    lost = {key: value for key, value in sorted(settings.transient.items()) if settings.persistent.get(key) != value}
    for key, harmless in _HARMLESS.items():
        if key in lost and (hidden := settings.persistent.get(key, harmless)).lower() != harmless:
            yield blocks(
                reason="after the stop, a persistent setting would restrict the cluster",
                evidence=f"{key} is {hidden!r}, and only the transient value {lost.pop(key)!r} hides that",
                remedy=put_settings("persistent", key, None),
            )
    if lost:
        yield warns(
            reason=f"the stop of all nodes ends {counted(len(lost), 'transient setting')}",
            evidence=some(list(lost)),
            remedy="GET _cluster/settings shows the values; set those that you need as persistent ones first",
        )


def cluster_can_form(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--downtime`: the `gateway.*` settings of the master-eligible nodes let the cluster start with its nodes.

    These settings count only after a stop of all nodes, so an outdated number goes unnoticed. It blocks if
    `gateway.recover_after_data_nodes` or one of its relatives wants more nodes than there are: no shard would ever
    start. It warns if the master would wait for `gateway.recover_after_time`, by default five minutes.
    """
    ready, masters = rule_input.seen.readiness, expected_masters(rule_input)
    have = {"nodes": len(masters | expected_data(rule_input)), "data_nodes": len(expected_data(rule_input))}
    have["master_nodes"] = len(masters)
    for host in (_as_upgraded(one, rule_input) for one in (ready.hosts if ready else ()) if one.node in masters):
        if never := _too_high(host, "gateway.recover_after_", have):
            yield blocks(
                host.node,
                reason="after the stop, the cluster would wait for ever for more nodes than it has",
                evidence=never,
                remedy="remove this line from the node's configuration file, and restart that node yourself",
            )
            continue
        expects = any(f"gateway.expected_{kind}" in host.settings for kind in have)
        time = host.settings.get(_RECOVER_AFTER_TIME)
        if waits := _too_high(host, "gateway.expected_", have) or (time and not expects):
            yield warns(
                host.node,
                reason=f"after the stop, the cluster waits {time or '5m'} before it starts any shard",
                evidence=waits if isinstance(waits, str) else f"{_RECOVER_AFTER_TIME} is {time}",
                remedy="remove this line from the node's configuration file, or expect a longer downtime",
            )


def _as_upgraded(host: HostSeen, rule_input: RuleInput) -> HostSeen:
    """Return the host without the settings that the target rejects, unless a rollback could bring them back."""
    if rule_input.keeps:
        return host
    target = rule_input.image
    kept = {key: value for key, value in host.settings.items() if not removed_in(key, target.engine, target.version)}
    return replace(host, settings=kept)


def _too_high(host: HostSeen, prefix: str, have: dict[str, int]) -> str:
    """Return the setting that wants more nodes than the cluster has. Empty if there is none."""
    for kind, number in have.items():
        value = host.settings.get(f"{prefix}{kind}", "")
        if value.isdecimal() and int(value) > number:
            return f"{prefix}{kind} is {value}, and the cluster has {number}"
    return ""
