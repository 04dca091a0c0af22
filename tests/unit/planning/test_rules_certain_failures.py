"""Tests that guaranteed failures block an upgrade, even with --downtime or on a single node.

A default installation must not cause false positives.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import (
    ALLOCATION_ENABLE,
    ClusterSettings,
    EngineKind,
    HostSeen,
    PlannedHop,
    PluginSeen,
    Readiness,
    Rehearsal,
    Severity,
    Strategy,
    TemplateSeen,
    Version,
)
from shardlift.planning.advice.runbook import runbook
from shardlift.planning.paths.later_hops import foreseen
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.lists import check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters import bundled_plugins
from tests.support.clusters.observations import (
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    copy,
    index,
    member,
    rule_input,
    rules_of,
    with_downtime,
)

BLOCK, WARN = Severity.BLOCK, Severity.WARN
ES = EngineKind.ELASTICSEARCH
WATERMARK = "cluster.routing.allocation.disk.watermark."
RAISED = {WATERMARK + "low": "97%", WATERMARK + "high": "98%", WATERMARK + "flood_stage": "99%"}


def found(asked: RuleInput) -> list[tuple[str, Severity]]:
    return [(one.rule, one.severity) for one in check_plan(asked)]


def default_installation(size: int, **more: object) -> RuleInput:
    """Return rule input for OpenSearch 2.19 with all bundled plugins and the objects they create automatically."""
    plugins = tuple(PluginSeen(name, "2.19.4.0") for name in bundled_plugins.PLUGINS)
    names = NAMES[:size]
    indices = [index(name, settings=own, replicas=min(1, size - 1)) for name, own in bundled_plugins.INDICES.items()]
    copies = [copy(node, primary=node == names[0], index=one.name) for one in indices for node in names[:2]]
    readiness = Readiness(
        templates=tuple(TemplateSeen(f"_index_template/{name}", {}) for name in bundled_plugins.TEMPLATES),
        hosts=tuple(HostSeen(name, bundled_plugins.NODE_SETTINGS, java=21, own_java=False) for name in names),
        unread={"/_plugins/_security/api/validate": "403"},
    )
    host = replace(HOST, plugins=plugins, rehearsal=Rehearsal(starts=True))
    return rule_input(
        Strategy.IN_PLACE,
        cluster=replace(CLUSTER, nodes=CLUSTER.nodes[:size]),
        nodes=tuple(member(name, plugins=plugins) for name in names),
        indices=tuple(indices),
        shards=tuple(copies),
        settings=ClusterSettings(bundled_plugins.CLUSTER_SETTINGS),
        readiness=readiness,
        operated=True,
        hosts=dict.fromkeys(names, host),
        **more,
    )


@pytest.mark.parametrize("version", ["3.0.0", "3.5.0", "3.8.0"])
def test_a_default_installation_has_no_finding(version: str) -> None:
    target = replace(NEW, version=Version.parse(version))
    for asked in (default_installation(3), default_installation(1, downtime=True, keep_problems={})):
        hosts = {name: replace(host, offered=("2.19.4", version)) for name, host in asked.hosts.items()}
        assert [one for one in found(replace(asked, image=target, hosts=hosts)) if one[0] != "known_faults"] == []


def test_a_check_by_url_explains_the_archived_settings_but_does_not_blame_a_file_for_knn() -> None:
    by_url = default_installation(3)
    by_url = replace(by_url, hosts={}, cluster=replace(by_url.cluster, id=""))
    findings = {one.rule: one for one in check_plan(by_url)}
    assert "no_removed_settings" not in findings
    assert '"archived.*": null' in findings["no_archived_settings"].remedy
    without_knn = replace(by_url, seen=replace(by_url.seen, nodes=tuple(map(member, NAMES))))
    assert "no_removed_settings" in rules_of(check_plan(without_knn))


def test_a_runbook_removes_archived_settings_before_each_settings_update() -> None:
    asked = default_installation(3)
    plan, _, _ = plan_and_forecast(asked)
    updates = [one.command for one in runbook(asked, plan) if one.command.startswith("PUT _cluster/settings")]
    assert all('"archived.*": null' in command for command in (*updates[::2], updates[-1]))
    assert len(updates) > len(NAMES)


def test_a_later_hop_knows_that_an_earlier_one_removed_a_setting() -> None:
    today = rule_input(settings=ClusterSettings({"knn.plugin.enabled": "true"}))
    assert found(today) == [("no_archived_settings", WARN)]
    later = replace(NEW, version=Version(3, 8, 0), id="later")
    hop = PlannedHop(NEW.engine, NEW.version, later)
    assert "no_archived_settings" not in rules_of(check_plan(foreseen(today, (hop,), NEW)))


def test_with_downtime_a_replica_must_be_able_to_return() -> None:
    full = (member(NAMES[0]), member(NAMES[1], disk_available_bytes=140))
    assert ("disk_watermarks", BLOCK) in found(with_downtime(nodes=full))
    assert "disk_watermarks" not in dict(found(with_downtime(nodes=full, settings=ClusterSettings(RAISED))))
    assert ("disk_watermarks", BLOCK) in found(with_downtime(nodes=full, settings=ClusterSettings({}, RAISED)))
    pinned = index(settings={"index.routing.allocation.require._name": NAMES[0]})
    assert found(with_downtime(indices=(pinned,))) == [("copies_can_return", BLOCK)]


def test_a_transient_watermark_does_not_hide_the_flood_stage_of_a_single_node() -> None:
    full = (member(NAMES[0], disk_available_bytes=40),)
    blocked = check_plan(with_downtime(1, nodes=full, settings=ClusterSettings({}, RAISED)))
    assert any(one.rule == "disk_watermarks" and "flood stage" in one.reason for one in blocked)


def test_a_single_node_blocks_if_the_target_starts_to_enforce_the_high_watermark() -> None:
    def rules(version: str) -> set[str]:
        node = member(NAMES[0], version, disk_available_bytes=80)
        return rules_of(check_plan(with_downtime(1, nodes=(node,), image=OLD)), BLOCK)

    assert ("disk_watermarks" in rules("1.3.20"), "disk_watermarks" in rules("2.18.0")) == (True, False)


def test_with_downtime_the_shard_limit_counts_all_nodes() -> None:
    def limited(limit: str) -> RuleInput:
        settings = ClusterSettings({"cluster.max_shards_per_node": limit})
        return with_downtime(indices=(index(primaries=3),), settings=settings)

    assert (found(limited("2")), found(limited("4"))) == ([("shard_limit_room", BLOCK)], [])


def test_a_single_node_without_downtime_lists_what_would_block_with_it() -> None:
    alone = with_downtime(1, settings=ClusterSettings({ALLOCATION_ENABLE: "none", "cluster.blocks.read_only": "true"}))
    _, _, findings = plan_and_forecast(replace(alone, downtime=False, keep_problems=None))
    assert {"data_nodes_minimum", "allocation_enabled", "cluster_writable"} <= rules_of(findings, BLOCK)
    assert not rules_of(findings) & {"master_quorum", "last_started_copy", "copies_fit"}


def test_a_gateway_setting_that_the_target_drops_only_matters_for_a_rollback() -> None:
    host = HostSeen(NAMES[0], {"gateway.recover_after_nodes": "3"}, 21, own_java=False)
    asked = with_downtime(readiness=Readiness(hosts=(host,)), snapshotted=frozenset({"books"}))
    assert "cluster_can_form" in rules_of(check_plan(asked), BLOCK)
    assert "cluster_can_form" not in rules_of(check_plan(replace(asked, keep_problems=None)))


def test_a_version_that_no_known_release_has_is_a_warning() -> None:
    typo = replace(NEW, version=Version(3, 4, 7), sha256="")
    (finding,) = check_plan(rule_input(image=typo))
    assert (finding.rule, finding.severity) == ("version_hop_allowed", WARN)
    assert "closest known release is 3.4.0" in finding.evidence
    assert not found(rule_input(image=typo, hosts={NAMES[0]: replace(HOST, offered=("2.19.4", "3.4.7"))}))


def test_a_missing_plugin_is_one_finding() -> None:
    failed = Rehearsal(starts=False, cause="unknown setting [plugins.x]")
    host = replace(HOST, extra_plugins=(PluginSeen("analysis-icu", "2.19.4"),), rehearsal=failed)
    assert found(rule_input(hosts={NAMES[0]: host})) == [("hosts_ready", BLOCK)]


def test_two_old_knn_settings_of_an_index_are_one_finding() -> None:
    old = {"index.knn.algo_param.m": "16", "index.knn.algo_param.ef_construction": "100"}
    (finding,) = check_plan(rule_input(indices=(index(settings=old),), readiness=Readiness()))
    assert set(finding.evidence.split(", ")) == old.keys()


@pytest.mark.parametrize(
    ("source", "target", "words"),
    [
        ("opensearch:1.3.20", "opensearch:2.19.4", "_type"),
        ("elasticsearch:7.17.29", "elasticsearch:8.19.0", "_type"),
        ("elasticsearch:7.10.2", "opensearch:1.3.20", "may reject OpenSearch"),
        ("opensearch:2.19.4", "opensearch:3.4.0", None),
    ],
)
def test_hops_that_break_log_shippers(source: str, target: str, words: str | None) -> None:
    (engine, version), (new_engine, new_version) = source.split(":"), target.split(":")
    asked = rule_input(
        nodes=tuple(member(name, version, engine=EngineKind(engine)) for name in NAMES),
        image=replace(NEW, engine=EngineKind(new_engine), version=Version.parse(new_version)),
        operated=True,
    )
    reasons = [one.reason for one in check_plan(asked) if one.rule == "write_clients_supported"]
    assert [words in reason for reason in reasons] == ([True] if words else [])


@pytest.mark.parametrize(
    ("pattern", "warns"),
    [
        ("epoch_millis||yyyy-MM-dd'T'HH:mm:ssZ", True),
        ("yyyy-MM-dd'T'HH:mm:ss'Z'", False),
        ("8uuuu-MM-dd'T'HH:mm:ssZ", False),
        ("strictYearMonth||strict_date_optional_time", False),
    ],
)
def test_joda_patterns_in_templates(pattern: str, *, warns: bool) -> None:
    nodes = tuple(member(name, "6.8.23", engine=ES) for name in NAMES)
    readiness = Readiness(date_formats={"events": (pattern,), ".watches": ("YYYY",)})
    asked = rule_input(nodes=nodes, readiness=readiness, image=replace(NEW, version=Version(1, 3, 20)))
    assert ("date_formats_compatible" in rules_of(check_plan(asked))) is warns


def test_the_nested_sort_bug_concerns_only_clusters_with_nested_documents() -> None:
    nodes = tuple(member(name, "1.3.20") for name in NAMES)
    for nested in (True, False):
        asked = rule_input(nodes=nodes, image=OLD, readiness=Readiness(nested_documents=nested))
        assert any("nested" in one.reason for one in check_plan(asked)) is nested
