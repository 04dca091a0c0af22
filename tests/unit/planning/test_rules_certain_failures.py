"""Tests that guaranteed failures block an upgrade, even with --downtime or on a single node.

A default installation must not cause false positives.
"""

from dataclasses import replace

import pytest

from shardlift.model import (
    ALLOCATION_ENABLE,
    ClusterSettings,
    EngineKind,
    ObservedHost,
    ObservedPlugin,
    ObservedTemplate,
    PlannedHop,
    Readiness,
    Rehearsal,
    Severity,
    Strategy,
    Version,
)
from shardlift.planning.advice.runbook import build_runbook
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.readiness import find_known_issues
from shardlift.planning.rules.registry import check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters import bundled_plugins
from tests.support.clusters.observations import (
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    get_rule_ids,
    make_full_restart_input,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)
from tests.support.planning.default_settings import keep_old_defaults

BLOCK, WARN = Severity.BLOCK, Severity.WARN
ES = EngineKind.ELASTICSEARCH
WATERMARK = "cluster.routing.allocation.disk.watermark."
RAISED = {WATERMARK + "low": "97%", WATERMARK + "high": "98%", WATERMARK + "flood_stage": "99%"}


def list_findings(inputs: RuleInput) -> list[tuple[str, Severity]]:
    return [(finding.rule, finding.severity) for finding in check_plan(inputs)]


def make_default_installation(size: int, **more: object) -> RuleInput:
    """Return rule input for OpenSearch 2.19 with all bundled plugins and the objects they create automatically."""
    plugins = tuple(ObservedPlugin(name, "2.19.4.0") for name in bundled_plugins.PLUGINS)
    names = NAMES[:size]
    indices = [
        make_observed_index(name, settings=settings, replicas=min(1, size - 1))
        for name, settings in bundled_plugins.INDICES.items()
    ]
    copies = [
        make_shard_copy(node, primary=node == names[0], index=index.name) for index in indices for node in names[:2]
    ]
    readiness = Readiness(
        templates=tuple(ObservedTemplate(f"_index_template/{name}", {}) for name in bundled_plugins.TEMPLATES),
        hosts=tuple(
            ObservedHost(
                name,
                bundled_plugins.NODE_SETTINGS | {"discovery.seed_hosts": "masters.example.com"},
                java=21,
                has_custom_java=False,
            )
            for name in names
        ),
        read_errors={"/_plugins/_security/api/validate": "403"},
    )
    host = replace(HOST, plugins=plugins, rehearsal=Rehearsal(starts=True))
    return make_rule_input(
        Strategy.IN_PLACE,
        cluster=replace(CLUSTER, nodes=CLUSTER.nodes[:size]),
        nodes=tuple(make_observed_node(name, plugins=plugins) for name in names),
        indices=tuple(indices),
        shards=tuple(copies),
        settings=ClusterSettings(bundled_plugins.CLUSTER_SETTINGS),
        readiness=readiness,
        has_operator_installation=True,
        hosts=dict.fromkeys(names, host),
        **more,
    )


@pytest.mark.parametrize("version", ["3.0.0", "3.5.0", "3.8.0"])
def test_default_installation_has_no_findings_once_defaults_are_kept(version: str) -> None:
    target = replace(NEW, version=Version.parse(version))
    for inputs in (
        make_default_installation(3),
        make_default_installation(1, downtime=True, rollback_data_problems={}),
    ):
        hosts = {name: replace(host, offered=("2.19.4", version)) for name, host in inputs.hosts.items()}
        findings = check_plan(keep_old_defaults(replace(inputs, image=target, hosts=hosts)))
        # 3.0.0 has a known issue with systemd, which a later target avoids.
        assert [finding.rule for finding in findings] == (["known_faults"] if version == "3.0.0" else [])


@pytest.mark.parametrize("size_bytes", [4321, None])
def test_notebooks_are_reported_unless_their_index_is_empty(size_bytes: int | None) -> None:
    default = make_default_installation(3)
    shards = tuple(replace(copy, size_bytes=size_bytes) for copy in default.observation.shards)
    (issue,) = find_known_issues(
        replace(default, observation=replace(default.observation, shards=shards)), assume_authentication=False
    )
    assert issue.documents == ".opensearch-observability"


def test_replication_issue_is_reported_with_remote_cluster() -> None:
    default = make_default_installation(3)
    observation = replace(default.observation, settings=ClusterSettings({"cluster.remote.paris.seeds": "paris:9300"}))
    (issue,) = find_known_issues(replace(default, observation=observation), assume_authentication=False)
    assert issue.plugin == "opensearch-cross-cluster-replication"


def test_check_by_url_reports_archived_settings_but_not_knn_defaults() -> None:
    by_url = make_default_installation(3)
    by_url = replace(by_url, hosts={}, cluster=replace(by_url.cluster, id=""))
    findings = {finding.rule: finding for finding in check_plan(by_url)}
    assert "no_removed_settings" not in findings
    assert '"archived.*": null' in findings["no_archived_settings"].remedy
    without_knn = replace(by_url, observation=replace(by_url.observation, nodes=tuple(map(make_observed_node, NAMES))))
    assert "no_removed_settings" in get_rule_ids(check_plan(without_knn))


def test_runbook_clears_archived_settings_before_each_update() -> None:
    inputs = make_default_installation(3)
    plan, _, _ = plan_and_forecast(inputs)
    updates = [
        action.command for action in build_runbook(inputs, plan) if action.command.startswith("PUT _cluster/settings")
    ]
    assert all('"archived.*": null' in command for command in (*updates[::2], updates[-1]))
    assert len(updates) > len(NAMES)


def test_later_upgrade_in_path_ignores_setting_removed_by_earlier_upgrade() -> None:
    current = make_rule_input(settings=ClusterSettings({"knn.plugin.enabled": "true"}))
    assert list_findings(current) == [("no_archived_settings", WARN)]
    later = replace(NEW, version=Version(3, 8, 0), id="later")
    hop = PlannedHop(NEW.engine, NEW.version, later)
    assert "no_archived_settings" not in get_rule_ids(check_plan(predict_rule_input(current, (hop,), NEW)))


def test_full_cluster_restart_requires_replicas_to_be_allocatable() -> None:
    full = (make_observed_node(NAMES[0]), make_observed_node(NAMES[1], disk_available_bytes=140))
    assert ("disk_watermarks", BLOCK) in list_findings(make_full_restart_input(nodes=full))
    assert "disk_watermarks" not in dict(
        list_findings(make_full_restart_input(nodes=full, settings=ClusterSettings(RAISED)))
    )
    assert ("disk_watermarks", BLOCK) in list_findings(
        make_full_restart_input(nodes=full, settings=ClusterSettings({}, RAISED))
    )
    pinned = make_observed_index(settings={"index.routing.allocation.require._name": NAMES[0]})
    assert list_findings(make_full_restart_input(indices=(pinned,))) == [("copies_can_return", BLOCK)]


def test_transient_watermark_does_not_hide_single_node_flood_stage(wording) -> None:
    full = (make_observed_node(NAMES[0], disk_available_bytes=40),)
    blocked = check_plan(make_full_restart_input(1, nodes=full, settings=ClusterSettings({}, RAISED)))
    reasons = [finding.reason for finding in blocked if finding.rule == "disk_watermarks"]
    assert reasons
    assert reasons == wording


def test_single_node_upgrade_is_blocked_if_target_starts_enforcing_high_watermark() -> None:
    def get_blocking_rules(version: str) -> set[str]:
        node = make_observed_node(NAMES[0], version, disk_available_bytes=80)
        return get_rule_ids(check_plan(make_full_restart_input(1, nodes=(node,), image=OLD)), BLOCK)

    assert ("disk_watermarks" in get_blocking_rules("1.3.20"), "disk_watermarks" in get_blocking_rules("2.18.0")) == (
        True,
        False,
    )


def test_shard_limit_counts_all_nodes_in_full_cluster_restart() -> None:
    def make_input_with_limit(limit: str) -> RuleInput:
        settings = ClusterSettings({"cluster.max_shards_per_node": limit})
        return make_full_restart_input(indices=(make_observed_index(primaries=3),), settings=settings)

    assert (list_findings(make_input_with_limit("2")), list_findings(make_input_with_limit("4"))) == (
        [("shard_limit_room", BLOCK)],
        [],
    )


def test_single_node_check_also_lists_full_restart_blockers() -> None:
    single_node = make_full_restart_input(
        1, settings=ClusterSettings({ALLOCATION_ENABLE: "none", "cluster.blocks.read_only": "true"})
    )
    _, _, findings = plan_and_forecast(replace(single_node, downtime=False, rollback_data_problems=None))
    assert {"data_nodes_minimum", "allocation_enabled", "cluster_writable"} <= get_rule_ids(findings, BLOCK)
    assert not get_rule_ids(findings) & {"master_quorum", "last_started_copy", "copies_fit"}


def test_removed_gateway_setting_blocks_only_if_rollback_is_planned() -> None:
    host = ObservedHost(NAMES[0], {"gateway.recover_after_nodes": "3"}, 21, has_custom_java=False)
    inputs = make_full_restart_input(readiness=Readiness(hosts=(host,)), snapshotted_indices=frozenset({"books"}))
    assert "cluster_can_form" in get_rule_ids(check_plan(inputs), BLOCK)
    assert "cluster_can_form" not in get_rule_ids(check_plan(replace(inputs, rollback_data_problems=None)))


def test_unknown_target_version_warns() -> None:
    typo = replace(NEW, version=Version(3, 4, 7), sha256="")
    (finding,) = check_plan(make_rule_input(image=typo))
    assert (finding.rule, finding.severity) == ("version_hop_allowed", WARN)
    assert "3.4.0" in finding.evidence
    assert not list_findings(make_rule_input(image=typo, hosts={NAMES[0]: replace(HOST, offered=("2.19.4", "3.4.7"))}))


def test_missing_plugin_is_reported_once() -> None:
    failed = Rehearsal(starts=False, cause="unknown setting [plugins.x]")
    host = replace(HOST, extra_plugins=(ObservedPlugin("analysis-icu", "2.19.4"),), rehearsal=failed)
    assert list_findings(make_rule_input(hosts={NAMES[0]: host})) == [("hosts_ready", BLOCK)]


def test_removed_knn_settings_are_grouped_by_index() -> None:
    old = {"index.knn.algo_param.m": "16", "index.knn.algo_param.ef_construction": "100"}
    (finding,) = check_plan(make_rule_input(indices=(make_observed_index(settings=old),), readiness=Readiness()))
    assert set(finding.evidence.split(", ")) == old.keys()


@pytest.mark.parametrize(
    ("source", "target", "words"),
    [
        ("opensearch:1.3.20", "opensearch:2.19.4", "_type"),
        ("elasticsearch:7.17.29", "elasticsearch:8.19.0", "_type"),
        ("elasticsearch:7.10.2", "opensearch:1.3.20", "OpenSearch"),
        ("opensearch:2.19.4", "opensearch:3.4.0", None),
    ],
)
def test_upgrades_that_break_log_shippers_are_reported(source: str, target: str, words: str | None, wording) -> None:
    (engine, version), (new_engine, new_version) = source.split(":"), target.split(":")
    inputs = make_rule_input(
        nodes=tuple(make_observed_node(name, version, engine=EngineKind(engine)) for name in NAMES),
        image=replace(NEW, engine=EngineKind(new_engine), version=Version.parse(new_version)),
        has_operator_installation=True,
    )
    reasons = [finding.reason for finding in check_plan(inputs) if finding.rule == "write_clients_supported"]
    assert [words in reason for reason in reasons] == ([True] if words else [])
    assert reasons == wording


@pytest.mark.parametrize(
    ("pattern", "blocks"),
    [
        ("epoch_millis||yyyy-MM-dd'T'HH:mm:ssZ", True),
        ("yyyy-MM-dd'T'HH:mm:ss'Z'", False),
        ("8uuuu-MM-dd'T'HH:mm:ssZ", False),
        ("strictYearMonth||strict_date_optional_time", False),
    ],
)
def test_joda_date_patterns_in_templates_block(pattern: str, *, blocks: bool) -> None:
    nodes = tuple(make_observed_node(name, "6.8.23", engine=ES) for name in NAMES)
    readiness = Readiness(date_formats={"events": (pattern,), ".watches": ("YYYY",)})
    inputs = make_rule_input(nodes=nodes, readiness=readiness, image=replace(NEW, version=Version(1, 3, 20)))
    assert ("date_formats_compatible" in get_rule_ids(check_plan(inputs))) is blocks


def test_nested_sort_bug_is_reported_only_with_nested_documents() -> None:
    nodes = tuple(make_observed_node(name, "1.3.20") for name in NAMES)
    for nested in (True, False):
        inputs = make_rule_input(nodes=nodes, image=OLD, readiness=Readiness(nested_documents=nested))
        assert any("nested" in finding.reason for finding in check_plan(inputs)) is nested
