"""Tests for the findings and remedies of the rules that check compatibility with the target release."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from shardlift.model import (
    ClusterSettings,
    Deprecation,
    EngineKind,
    Finding,
    HostSeen,
    PlannedHop,
    PluginSeen,
    Readiness,
    Severity,
    Strategy,
    TaskKind,
    TemplateSeen,
    Version,
)
from shardlift.planning.estimates.new_indices import new_indices_findings
from shardlift.planning.paths.later_hops import foreseen
from shardlift.planning.rules.lists import check_plan
from shardlift.releases.data import tables
from shardlift.releases.java import java_range
from shardlift.releases.known_faults import faults_of
from shardlift.releases.plain import host_release
from shardlift.releases.removed_settings import all_removed, removed_in
from tests.support.clusters.observations import (
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    index,
    member,
    rule_input,
    seen,
    to_elasticsearch_9,
)

MMAP = "index.store.hybrid.mmap.extensions"
VALIDATE = "/_plugins/_security/api/validate"
SECURITY = PluginSeen("opensearch-security", "2.19.4.0")


def deprecation(group: str = "index_settings", subject: str = "books", **more: object) -> Deprecation:
    made = Deprecation(group, subject, critical=True, message="gone", details="", url="https://why")
    return replace(made, **more)  # type: ignore[arg-type]


def brief(findings: tuple[Finding, ...]) -> list[tuple[str, str]]:
    return [(str(one.severity), one.remedy) for one in findings]


def test_elasticsearch_decides_what_blocks() -> None:
    found = (
        deprecation(settings=("index.a",)),
        deprecation(subject="films", settings=("index.a",)),
        deprecation("templates", "t", message="later", in_passing=True),
        deprecation("cluster_settings", "", message="warned", critical=False, settings=("b.c",)),
        deprecation(subject="old", message="too old", rebuild=True),
        deprecation("node_settings", "", message="in a file"),
    )
    ours = to_elasticsearch_9(*found, settings=ClusterSettings(transient={"b.c": "1"}))
    assert brief(check_plan(ours)) == [
        ("block", 'PUT books,films/_settings {"index.a": null}'),
        ("warn", "follow https://why, and verify that GET /_migration/deprecations no longer lists it"),
        ("warn", 'PUT _cluster/settings {"transient": {"b.c": null}}'),
    ]
    assert check_plan(ours)[0].subject == "books, films"
    by_hand = check_plan(replace(ours, operated=True))
    assert [one.reason for one in by_hand if one.severity is Severity.BLOCK] == ["gone", "in a file"]


def test_unknown_deprecations_are_one_warning_before_a_major_upgrade_only() -> None:
    unread = Readiness(unread={"/_migration/deprecations": "the account lacks the privilege x"})
    (finding,) = check_plan(to_elasticsearch_9(readiness=unread))
    assert (finding.severity, finding.evidence) == (Severity.WARN, "the account lacks the privilege x")
    minor = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=Version(8, 19, 9))
    assert check_plan(to_elasticsearch_9(readiness=unread, image=minor)) == ()


def test_the_engines_own_check_says_nothing_about_a_later_hop() -> None:
    today = to_elasticsearch_9(deprecation())
    hop = PlannedHop(EngineKind.ELASTICSEARCH, Version(8, 19, 0), today.image)
    assert [one.rule for one in check_plan(today)] == ["deprecations_resolved"]
    assert check_plan(foreseen(today, (hop,), OLD)) == ()


def test_one_finding_for_each_removed_setting_names_all_templates() -> None:
    kinds = ("_template/a", "_index_template/b", "_component_template/c")
    knn = TemplateSeen("_template/k", {"index.knn.space_type": "l2", "index.number_of_replicas": "1"})
    ready = Readiness((*(TemplateSeen(path, {MMAP: "dvd"}) for path in kinds), knn))
    vectors, maps = check_plan(rule_input(readiness=ready))
    assert maps.evidence == f"{MMAP} is in {', '.join(kinds)}"
    assert maps.remedy == "GET _template/a, and store the returned template again without the setting"
    assert vectors.remedy.endswith("in the `method` of each knn_vector field of the mapping")
    assert check_plan(rule_input(readiness=ready, image=replace(NEW, version=Version(2, 19, 5)))) == ()
    on_3 = tuple(member(name, "3.3.2") for name in NAMES)
    assert check_plan(rule_input(readiness=ready, nodes=on_3)) == (), "the upgrade changes nothing about it"


@pytest.mark.parametrize(
    ("key", "value", "blocked"),
    [
        ("knn_vector.method.engine", "nmslib", True),
        ("knn_vector.method.engine", "faiss", False),
        ("index.soft_deletes.enabled", "true", False),
    ],
)
def test_a_template_may_have_a_setting_and_not_each_value(key: str, value: str, blocked: bool) -> None:
    ready = Readiness((TemplateSeen("_index_template/v", {key: value}),))
    found = check_plan(rule_input(readiness=ready))
    assert [one.evidence for one in found] == [f"{key}: {value} is in _index_template/v"] * blocked


def test_ilm_in_elasticsearch_templates_only_warns_on_the_way_to_opensearch() -> None:
    ready = Readiness((TemplateSeen("_template/ilm-history", {"index.lifecycle.name": "x"}),))
    nodes = tuple(member(name, "7.10.2", engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    to_1 = replace(NEW, version=Version(1, 3, 20))
    created = (index(created_by=EngineKind.ELASTICSEARCH, created_on=Version(7, 10, 2)),)
    (finding,) = check_plan(rule_input(readiness=ready, nodes=nodes, image=to_1, indices=created))
    assert (finding.rule, finding.severity) == ("no_removed_settings", Severity.WARN)


def test_an_index_with_a_removed_setting_blocks_and_one_with_an_archived_setting_warns() -> None:
    indices = (
        index("a", settings={MMAP: "dvd"}),
        index("v", settings={"index.knn.space_type": "cosinesimil"}),
        index("z", settings={"archived.index.x": "1"}),
    )
    found = check_plan(rule_input(readiness=Readiness(), indices=indices))
    assert {(one.subject, str(one.severity)) for one in found} == {("a", "block"), ("v", "block"), ("z", "warn")}
    remedies = {one.subject: one.remedy for one in found}
    assert remedies["a"].startswith(f'POST a/_close, PUT a/_settings {{"{MMAP}": null}}, POST a/_open; ')
    assert remedies["v"].endswith("Only then DELETE v, which deletes all its documents")
    assert remedies["z"].startswith('POST z/_close, PUT z/_settings {"archived.*": null}, POST z/_open; ')


def test_no_remedy_opens_an_index_that_was_closed() -> None:
    found = check_plan(rule_input(readiness=Readiness(), indices=(index("a", settings={MMAP: "dvd"}, closed=True),)))
    assert [one.remedy for one in found if one.evidence == MMAP] == [f'PUT a/_settings {{"{MMAP}": null}}']


@pytest.mark.parametrize("operated", [False, True])
@pytest.mark.parametrize(("stored", "blocked"), [(None, True), ("true", True), ("false", False)])
def test_the_old_version_number_in_a_file_blocks_unless_the_cluster_overrides_it(
    stored: str | None, blocked: bool, operated: bool
) -> None:
    key = "compatibility.override_main_response_version"
    ready = Readiness(hosts=(HostSeen("a", {key: "true"}, 21, own_java=False),))
    settings = ClusterSettings({} if stored is None else {key: stored})
    found = check_plan(rule_input(readiness=ready, settings=settings, operated=operated))
    remedies = [one.remedy for one in found if one.rule == "clients_supported" and one.severity is Severity.BLOCK]
    assert [("opensearch.yml" in one, "PUT _cluster" in one) for one in remedies] == [(True, bool(stored))] * blocked


def test_a_setting_of_the_cluster_ends_a_known_fault_that_a_file_has_caused() -> None:
    key = "cluster.remote_store.publication.enabled"
    ready = Readiness(hosts=(HostSeen("a", {key: "true"}, 21, own_java=False),))
    assert [one.rule for one in check_plan(rule_input(readiness=ready))] == ["known_faults"]
    assert check_plan(rule_input(readiness=ready, settings=ClusterSettings({key: "false"}))) == ()


def test_files_and_java_matter_only_where_people_change_the_hosts() -> None:
    settings = {"gateway.expected_nodes": "3", "client.type": "node", "node.name": "a"}
    ready = Readiness(hosts=(HostSeen("a", settings, 8, own_java=True), HostSeen("b", {}, 8, own_java=False)))
    assert check_plan(rule_input(readiness=ready)) == ()
    file, java = check_plan(rule_input(readiness=ready, operated=True))
    assert (file.subject, file.evidence) == ("a", "gateway.expected_nodes: it was removed")
    assert "opensearch.yml" in file.remedy
    assert (java.rule, java.evidence) == ("own_java_fits", "a (Java 8)")


@pytest.mark.parametrize(
    ("running", "java", "target", "warns"),
    [
        ("7.5.1", 13, "7.17.29", True),  # bundled Java 13 is replaced by a newer version
        ("7.17.29", 11, "8.19.21", True),  # Java 11 must be replaced
        ("7.17.29", 11, "7.17.30", False),  # Java 11 is kept
    ],
)
def test_only_another_java_refuses_the_collector_cms(running: str, java: int, target: str, warns: bool) -> None:
    version = Version.parse(target)
    low, high = java_range(EngineKind.ELASTICSEARCH, version)
    image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=version, java_min=low, java_max=high)
    nodes = tuple(member(name, running, engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    hosts = tuple(
        HostSeen(name, {}, java, own_java=java == 11, collectors=frozenset({collector}))
        for name, collector in zip(NAMES, ("ConcurrentMarkSweep", "G1 Young Generation"), strict=False)
    )
    asked = rule_input(nodes=nodes, image=image, operated=True, readiness=Readiness(deprecations=(), hosts=hosts))
    found = [one.subject for one in check_plan(asked) if one.rule == "jvm_options_fit"]
    assert found == ([NAMES[0]] if warns else [])


@pytest.mark.parametrize(
    ("every", "replicas", "expected"),
    [
        (timedelta(hours=1), 1, "about 7"),  # 167 in the last week
        (timedelta(minutes=1), 1, None),  # all created on one day, as after a snapshot restore
        (timedelta(days=1), 1, None),  # the next one is not due yet
        (timedelta(hours=1), 0, None),  # an index without replicas is always green
    ],
)
def test_new_indices_are_due_at_the_pace_of_the_last_week(
    every: timedelta, replicas: int, expected: str | None
) -> None:
    now = seen(at=datetime(2026, 12, 21, 12, tzinfo=UTC))
    indices = tuple(
        index(
            f"logs-{at}",
            replicas=replicas,
            settings={"index.creation_date": str(int((now.at - at * every).timestamp() * 1000))},
        )
        for at in range(1, 400)
    )
    found = new_indices_findings("books", replace(now, indices=indices), timedelta(hours=7).total_seconds())
    assert [one.severity for one in found] == ([Severity.WARN] if expected else [])
    assert all(str(expected) in one.reason for one in found)


def test_the_warning_about_unread_security_documents_names_the_missing_privilege() -> None:
    ready = Readiness(unread={VALIDATE: "No permission to access REST API"})
    (finding,) = check_plan(rule_input(readiness=ready))
    assert (finding.rule, finding.evidence) == ("security_documents_current", "No permission to access REST API")
    assert f"GET {VALIDATE}" in finding.remedy
    on_3 = tuple(member(name, "3.3.2") for name in NAMES)
    assert check_plan(rule_input(readiness=ready, nodes=on_3)) == ()


def test_only_elastic_programs_that_are_two_majors_behind_are_too_old() -> None:
    agents = ("Elastic-Filebeat/7.17.0 (linux)", "logstash/8.19.0 logstash-output-elasticsearch/11.2", "curl/7.88.1")
    (finding,) = check_plan(to_elasticsearch_9(readiness=Readiness(deprecations=(), agents=frozenset(agents))))
    assert (finding.rule, finding.evidence) == ("clients_supported", agents[0])


@pytest.mark.parametrize(("days", "severity"), [(-3, ["block"]), (0.5, ["block"]), (7, ["warn"]), (30, [])])
def test_a_certificate_that_expires_soon(days: float, severity: list[str]) -> None:
    ready = Readiness(expiry={"certs/node.pem": seen().at + timedelta(days=days)})
    assert [str(one.severity) for one in check_plan(rule_input(readiness=ready))] == severity


def test_remote_clusters_of_a_configuration_file_go_first_also_for_a_minor_upgrade() -> None:
    host = HostSeen("a", {"cluster.remote.paris.seeds": "x:9300"}, java=21, own_java=False)
    image = replace(NEW, version=Version(2, 20, 0))
    (found,) = check_plan(rule_input(image=image, readiness=Readiness(hosts=(host,))))
    assert (found.rule, found.evidence) == ("others_in_order", "paris")
    assert (
        check_plan(rule_input(image=replace(NEW, version=Version(2, 19, 5)), readiness=Readiness(hosts=(host,)))) == ()
    )


def test_a_monitoring_cluster_goes_first() -> None:
    settings = ClusterSettings({"xpack.monitoring.exporters.main.host": "x"})
    found = check_plan(to_elasticsearch_9(settings=settings))
    assert [one.remedy for one in found if one.rule == "others_in_order"] == ["upgrade the monitoring cluster first"]


def test_a_known_fault_can_depend_on_a_setting() -> None:
    segments = index(settings={"index.replication.type": "SEGMENT"})
    (finding,) = check_plan(rule_input(Strategy.IN_PLACE, indices=(segments,)))
    assert (finding.rule, finding.severity) == ("known_faults", Severity.WARN)


def test_old_notebooks_are_announced_before_they_are_lost() -> None:
    indices = (index(), index(".opensearch-observability"))
    (finding,) = check_plan(rule_input(indices=indices))
    assert (finding.rule, finding.severity) == ("known_faults", Severity.WARN)


def test_remote_clusters_go_first() -> None:
    settings = ClusterSettings({"cluster.remote.paris.seeds": "x:9300", "cluster.remote.node.attr": "a"})
    (finding,) = check_plan(rule_input(readiness=Readiness(), settings=settings))
    assert (finding.rule, finding.evidence) == ("others_in_order", "paris")


@pytest.mark.parametrize(
    ("running", "target", "plugins", "blocks"),
    [
        ("2.13.0", "2.17.1", (SECURITY,), True),
        ("2.13.0", "2.17.1", (), None),
        ("2.13.0", "2.18.0", (SECURITY,), None),
        ("2.14.0", "2.17.1", (SECURITY,), None),
        ("1.0.0", "2.19.4", (), True),
        ("2.19.4", "3.2.0", (), False),
        ("2.13.0", "3.0.0", (), False),
        ("2.19.4", "3.4.0", (SECURITY,), None),
    ],
)
def test_known_faults_depend_on_both_releases_and_on_plugins(
    running: str, target: str, plugins: tuple[PluginSeen, ...], blocks: bool | None
) -> None:
    nodes = tuple(member(name, running, plugins=plugins) for name in NAMES)
    image = replace(NEW, version=Version.parse(target))
    found = [one for one in check_plan(rule_input(nodes=nodes, image=image)) if one.rule == "known_faults"]
    assert [one.severity is Severity.BLOCK for one in found] == ([] if blocks is None else [blocks])
    assert all(one.evidence.startswith("https://") for one in found)


@pytest.mark.parametrize(
    ("running", "target", "plugin", "warns"),
    [
        (("3.6.0",), "3.8.0", "repository-s3", True),
        (("3.6.0", "3.8.0"), "3.8.0", "repository-s3", True),
        (("3.8.0",), "3.8.0", "repository-s3", False),
        (("3.8.0",), "3.9.0", "repository-s3", False),
        (("3.6.0",), "3.8.0", "opensearch-cross-cluster-replication", True),  # triggered by every upgrade
        (("3.8.0",), "3.8.0", "opensearch-cross-cluster-replication", False),
    ],
)
def test_a_known_fault_is_only_reported_if_the_upgrade_causes_it(
    running: tuple[str, ...], target: str, plugin: str, warns: bool
) -> None:
    plugins = (PluginSeen(plugin, running[0]),)
    nodes = tuple(member(name, running[at % len(running)], plugins=plugins) for at, name in enumerate(NAMES))
    found = check_plan(rule_input(nodes=nodes, image=replace(NEW, version=Version.parse(target))))
    assert [one.severity for one in found if one.rule == "known_faults"] == [Severity.WARN] * warns


@pytest.mark.parametrize("home", ["/usr/share/wazuh-indexer", "/usr/share/graylog-datanode/dist/opensearch"])
def test_a_cluster_on_the_target_release_gets_no_warning_about_changing_it(home: str) -> None:
    def count_findings(version: Version) -> int:
        nodes = tuple(member(name, str(version), home=home) for name in NAMES)
        settings = ClusterSettings({"xpack.monitoring.exporters.main.host": "x"})
        findings = check_plan(rule_input(nodes=nodes, settings=settings, readiness=Readiness()))
        return sum(one.rule in {"others_in_order", "wazuh_supported", "graylog_supported"} for one in findings)

    assert (count_findings(Version(3, 3, 2)), count_findings(NEW.version)) == (2, 0)


@pytest.mark.parametrize(("name", "asks"), [("repository-s3", False), ("analysis-icu", True)])
def test_a_plugin_that_is_a_part_of_elasticsearch_8_needs_no_file(name: str, asks: bool) -> None:
    installed = replace(HOST.installed, package="elasticsearch", version="7.17.29")
    host = replace(HOST, installed=installed, extra_plugins=(PluginSeen(name, "7.17.29"),), offered=("8.19.0",))
    image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=Version(8, 19, 0))
    nodes = tuple(member(one, "7.17.29", engine=EngineKind.ELASTICSEARCH) for one in NAMES)
    found = check_plan(rule_input(nodes=nodes, image=image, hosts={NAMES[0]: host}))
    assert any("which must match the new version" in one.reason for one in found) is asks


def test_a_restart_asks_no_rule_about_another_release() -> None:
    bad = Readiness((TemplateSeen("_template/t", {MMAP: "dvd"}),), old_security=True)
    chosen = frozenset({CLUSTER.nodes[0].name})
    assert check_plan(rule_input(readiness=bad, kind=TaskKind.REBOOTING, chosen=chosen)) == ()


def test_the_data_files_are_complete() -> None:
    assert all(one.source and one.gone for one in all_removed())
    assert len({(one.name, *one.gone.values()) for one in all_removed()}) == len(all_removed())
    fault = next(one for one in faults_of(EngineKind.ELASTICSEARCH, Version(9, 2, 4)) if one.running)
    assert fault.concerns({(EngineKind.ELASTICSEARCH, Version(9, 1, 10))}, ())
    assert not fault.concerns({(EngineKind.ELASTICSEARCH, Version(8, 19, 0))}, ())


def test_a_renamed_setting_is_gone_later_than_its_new_name_appeared() -> None:
    """Real 7.17.29 nodes still accept transport.tcp.port, although its replacement already exists."""
    es = EngineKind.ELASTICSEARCH
    assert removed_in("transport.tcp.port", es, Version(7, 17, 29)) is None
    assert removed_in("transport.tcp.port", es, Version(8, 0, 0)) is not None
    assert removed_in("discovery.zen.ping.unicast.hosts", EngineKind.OPENSEARCH, Version(3, 4, 0)) is None


def test_a_setting_that_the_target_drops_is_announced_before_the_first_node() -> None:
    """The first OpenSearch 3 master archives a removed setting and then rejects all settings updates."""
    key = "opendistro.sql.enabled"
    (finding,) = check_plan(rule_input(settings=ClusterSettings(persistent={key: "-1"})))
    assert (finding.rule, finding.severity) == ("no_archived_settings", Severity.WARN)
    assert finding.remedy == f'before the upgrade, PUT _cluster/settings {{"persistent": {{"{key}": null}}}}'


@pytest.mark.parametrize(("hours", "found"), [(-1, ["warn"]), (2, ["warn"]), (720, [])])
def test_a_certificate_at_a_url_that_expires_soon(hours: int, found: list[str]) -> None:
    end = seen().at + timedelta(hours=hours)
    findings = check_plan(rule_input(readiness=Readiness(served={"https://a": end, "https://b": end})))
    assert [str(one.severity) for one in findings] == found
    assert all("https://a" in one.evidence and "https://b" in one.evidence for one in findings)


def test_a_certificate_that_the_engine_lists_too_is_reported_once() -> None:
    end = seen().at + timedelta(days=3)
    assert len(check_plan(rule_input(readiness=Readiness(expiry={"http.p12": end}, served={"https://a": end})))) == 1


def test_the_release_that_a_known_fault_recommends_does_not_have_it_and_blocks_for_nothing_else() -> None:
    for table in tables("known_faults.toml", "fault"):
        if named := re.match(r"upgrade (?:directly )?to \w+ ([\d.]*\d)", table["better"]):
            better = host_release(f"{table['engine']}:{named[1]}", ())
            assert better is not None, table["better"]
            left = faults_of(better.engine, better.version)
            assert table["what"] not in {one.what for one in left}, table["better"]
            assert not [one for one in left if one.blocks and one.running is None], table["better"]


@pytest.mark.parametrize(("running", "target", "blocked"), [("2.11.1", "2.13.0", True), ("2.13.0", "2.19.4", False)])
def test_only_a_target_without_the_codec_of_security_analytics_blocks(running: str, target: str, blocked: bool) -> None:
    """In versions 2.12 to 2.15, the plugin's `CorrelationCodecVersion` uses a different name for its first codec."""
    image, nodes = replace(NEW, version=Version.parse(target)), tuple(member(name, running) for name in NAMES)
    found = check_plan(rule_input(nodes=nodes, image=image, indices=(index(".opensearch-sap-correlation-metadata"),)))
    assert [one.severity for one in found if one.rule == "known_faults"] == [Severity.BLOCK] * blocked


def test_a_setting_of_the_cluster_that_lives_on_is_shown_with_its_new_name() -> None:
    (finding,) = check_plan(rule_input(settings=ClusterSettings({"wlm.query_group.mode": "enabled"})))
    assert finding.evidence == "wlm.query_group.mode=enabled (after the upgrade, set it as wlm.workload_group.mode)"
