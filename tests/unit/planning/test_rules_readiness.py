"""Tests for the findings and remedies of the rules that check compatibility with the target release."""

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from shardlift.engine.readiness import parse_certificate_expiry
from shardlift.model import (
    ClusterSettings,
    Deprecation,
    EngineKind,
    Finding,
    ObservedHost,
    ObservedPlugin,
    ObservedTemplate,
    PlannedHop,
    Readiness,
    Severity,
    Strategy,
    TaskKind,
    Version,
)
from shardlift.model.host_jvms import HostJvm, HostJvms
from shardlift.planning.estimates.new_indices import warn_about_new_indices
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.rules.registry import check_plan
from shardlift.releases.data import load_toml_tables
from shardlift.releases.java import get_supported_java_range
from shardlift.releases.known_issues import list_release_issues
from shardlift.releases.references import resolve_release_reference
from shardlift.releases.removed_settings import find_removed_setting, load_removed_settings
from tests.support.clusters.observations import (
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    make_elasticsearch_9_input,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_rule_input,
)
from tests.support.planning.default_settings import keep_old_defaults

MMAP = "index.store.hybrid.mmap.extensions"
VALIDATE = "/_plugins/_security/api/validate"
SECURITY = ObservedPlugin("opensearch-security", "2.19.4.0")


def make_deprecation(group: str = "index_settings", subject: str = "books", **more: object) -> Deprecation:
    base = Deprecation(group, subject, critical=True, message="gone", details="", url="https://why")
    return replace(base, **more)  # type: ignore[arg-type]


def summarize_findings(findings: tuple[Finding, ...]) -> list[tuple[str, str]]:
    return [(str(finding.severity), finding.remedy) for finding in findings]


def test_deprecation_level_determines_finding_severity(wording) -> None:
    deprecations = (
        make_deprecation(settings=("index.a",)),
        make_deprecation(subject="films", settings=("index.a",)),
        make_deprecation("templates", "t", message="later", resolved_by_upgrade=True),
        make_deprecation("cluster_settings", "", message="warned", critical=False, settings=("b.c",)),
        make_deprecation(subject="old", message="too old", needs_rebuild=True),
        make_deprecation("node_settings", "", message="in a file"),
    )
    inputs = make_elasticsearch_9_input(*deprecations, settings=ClusterSettings(transient={"b.c": "1"}))
    index, (severity, remedy), cluster = summarize_findings(check_plan(inputs))
    assert index[0] == "block"
    assert index[1].startswith('send `PUT books,films/_settings {"index.a": null}`; ')
    assert (severity, "https://why" in remedy) == ("warn", True)
    assert remedy == wording
    assert cluster == ("warn", 'PUT _cluster/settings {"transient": {"b.c": null}}')
    assert check_plan(inputs)[0].subject == "books, films"
    manual = check_plan(replace(inputs, has_operator_installation=True))
    assert [finding.reason for finding in manual if finding.severity is Severity.BLOCK] == ["gone", "in a file"]


def test_unreadable_deprecations_warn_only_before_major_upgrade() -> None:
    unread = Readiness(read_errors={"/_migration/deprecations": "the account lacks the privilege x"})
    (finding,) = check_plan(make_elasticsearch_9_input(readiness=unread))
    assert (finding.severity, finding.evidence) == (Severity.WARN, "the account lacks the privilege x")
    minor = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=Version(8, 19, 9))
    assert check_plan(make_elasticsearch_9_input(readiness=unread, image=minor)) == ()


def test_current_deprecations_do_not_apply_to_later_hop() -> None:
    current = make_elasticsearch_9_input(make_deprecation())
    hop = PlannedHop(EngineKind.ELASTICSEARCH, Version(8, 19, 0), current.image)
    assert [finding.rule for finding in check_plan(current)] == ["deprecations_resolved"]
    assert check_plan(predict_rule_input(current, (hop,), OLD)) == ()


def test_removed_setting_finding_lists_all_affected_templates(wording) -> None:
    kinds = ("_template/a", "_index_template/b", "_component_template/c")
    knn = ObservedTemplate("_template/k", {"index.knn.space_type": "l2", "index.number_of_replicas": "1"})
    readiness = Readiness((*(ObservedTemplate(path, {MMAP: "dvd"}) for path in kinds), knn))
    vectors, maps = check_plan(make_rule_input(readiness=readiness))
    assert all(name in maps.evidence for name in (MMAP, *kinds))
    assert ("GET _template/a" in maps.remedy, "knn_vector" in vectors.remedy) == (True, True)
    assert [maps.evidence, maps.remedy, vectors.remedy] == wording
    assert check_plan(make_rule_input(readiness=readiness, image=replace(NEW, version=Version(2, 19, 5)))) == ()
    on_3 = tuple(make_observed_node(name, "3.3.2") for name in NAMES)
    assert check_plan(make_rule_input(readiness=readiness, nodes=on_3)) == (), "the upgrade does not affect it"


@pytest.mark.parametrize(
    ("key", "value", "blocked"),
    [
        ("knn_vector.method.engine", "nmslib", True),
        ("knn_vector.method.engine", "faiss", False),
        ("index.soft_deletes.enabled", "true", False),
    ],
)
def test_template_setting_blocks_only_for_unsupported_values(key: str, value: str, blocked: bool) -> None:
    readiness = Readiness((ObservedTemplate("_index_template/v", {key: value}),))
    findings = check_plan(make_rule_input(readiness=readiness))
    assert [
        f"{key}: {value}" in finding.evidence and "_index_template/v" in finding.evidence for finding in findings
    ] == [True] * blocked


def test_ilm_template_only_warns_when_migrating_to_opensearch() -> None:
    readiness = Readiness((ObservedTemplate("_template/ilm-history", {"index.lifecycle.name": "x"}),))
    nodes = tuple(make_observed_node(name, "7.10.2", engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    to_1 = replace(NEW, version=Version(1, 3, 20))
    created = (make_observed_index(created_by=EngineKind.ELASTICSEARCH, created_on=Version(7, 10, 2)),)
    (finding,) = check_plan(make_rule_input(readiness=readiness, nodes=nodes, image=to_1, indices=created))
    assert (finding.rule, finding.severity) == ("no_removed_settings", Severity.WARN)


def test_removed_index_setting_blocks_and_archived_setting_warns(wording) -> None:
    indices = (
        make_observed_index("a", settings={MMAP: "dvd"}),
        make_observed_index("v", settings={"index.knn.space_type": "cosinesimil"}),
        make_observed_index("z", settings={"archived.index.x": "1"}),
    )
    findings = check_plan(make_rule_input(readiness=Readiness(), indices=indices))
    assert {(finding.subject, str(finding.severity)) for finding in findings} == {
        ("a", "block"),
        ("v", "block"),
        ("z", "warn"),
    }
    remedies = {finding.subject: finding.remedy for finding in findings}
    assert remedies["a"].startswith(f'POST a/_close, PUT a/_settings {{"{MMAP}": null}}, POST a/_open; ')
    assert "DELETE v" in remedies["v"]
    assert remedies["v"] == wording
    assert remedies["z"].startswith('POST z/_close, PUT z/_settings {"archived.*": null}, POST z/_open; ')


def test_remedy_does_not_reopen_closed_index() -> None:
    findings = check_plan(
        make_rule_input(readiness=Readiness(), indices=(make_observed_index("a", settings={MMAP: "dvd"}, closed=True),))
    )
    assert [finding.remedy for finding in findings if finding.evidence == MMAP] == [
        f'PUT a/_settings {{"{MMAP}": null}}'
    ]


@pytest.mark.parametrize("operated", [False, True])
@pytest.mark.parametrize(("stored", "blocked"), [(None, True), ("true", True), ("false", False)])
def test_version_override_in_config_blocks_upgrade_unless_cluster_setting_disables_it(
    stored: str | None, blocked: bool, operated: bool
) -> None:
    key = "compatibility.override_main_response_version"
    readiness = Readiness(hosts=(ObservedHost("a", {key: "true"}, 21, has_custom_java=False),))
    settings = ClusterSettings({} if stored is None else {key: stored})
    findings = check_plan(make_rule_input(readiness=readiness, settings=settings, has_operator_installation=operated))
    remedies = [
        finding.remedy
        for finding in findings
        if finding.rule == "clients_supported" and finding.severity is Severity.BLOCK
    ]
    assert [("opensearch.yml" in remedy, "PUT _cluster" in remedy) for remedy in remedies] == [
        (True, bool(stored))
    ] * blocked


def test_cluster_setting_overrides_config_file_for_known_issue() -> None:
    key = "cluster.remote_store.publication.enabled"
    readiness = Readiness(hosts=(ObservedHost("a", {key: "true"}, 21, has_custom_java=False),))
    assert [finding.rule for finding in check_plan(keep_old_defaults(make_rule_input(readiness=readiness)))] == [
        "known_faults"
    ]
    assert (
        check_plan(keep_old_defaults(make_rule_input(readiness=readiness, settings=ClusterSettings({key: "false"}))))
        == ()
    )


def test_config_and_java_are_checked_only_on_operator_managed_hosts(wording) -> None:
    settings = {"gateway.expected_nodes": "3", "client.type": "node", "node.name": "a"}
    readiness = Readiness(
        hosts=(ObservedHost("a", settings, 8, has_custom_java=True), ObservedHost("b", {}, 8, has_custom_java=False))
    )
    assert check_plan(keep_old_defaults(make_rule_input(readiness=readiness))) == ()
    file, java = check_plan(keep_old_defaults(make_rule_input(readiness=readiness, has_operator_installation=True)))
    assert (file.subject, "gateway.expected_nodes" in file.evidence) == ("a", True)
    assert file.evidence == wording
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
def test_cms_collector_warns_only_if_java_version_changes(running: str, java: int, target: str, warns: bool) -> None:
    version = Version.parse(target)
    low, high = get_supported_java_range(EngineKind.ELASTICSEARCH, version)
    image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=version, java_min=low, java_max=high)
    nodes = tuple(make_observed_node(name, running, engine=EngineKind.ELASTICSEARCH) for name in NAMES)
    hosts = tuple(
        ObservedHost(name, {}, java, has_custom_java=java == 11, collectors=frozenset({collector}))
        for name, collector in zip(NAMES, ("ConcurrentMarkSweep", "G1 Young Generation"), strict=False)
    )
    inputs = make_rule_input(
        nodes=nodes, image=image, has_operator_installation=True, readiness=Readiness(deprecations=(), hosts=hosts)
    )
    subjects = [finding.subject for finding in check_plan(inputs) if finding.rule == "jvm_options_fit"]
    assert subjects == ([NAMES[0]] if warns else [])


@pytest.mark.parametrize(
    ("every", "replicas", "expected"),
    [
        (timedelta(hours=1), 1, "about 7"),  # 167 in the last week
        (timedelta(minutes=1), 1, None),  # all created on one day, as after a snapshot restore
        (timedelta(days=1), 1, None),  # the next one is not due yet
        (timedelta(hours=1), 0, None),  # an index without replicas is always green
    ],
)
def test_new_index_forecast_uses_last_weeks_creation_rate(
    every: timedelta, replicas: int, expected: str | None
) -> None:
    now = make_observation(at=datetime(2026, 12, 21, 12, tzinfo=UTC))
    indices = tuple(
        make_observed_index(
            f"logs-{at}",
            replicas=replicas,
            settings={"index.creation_date": str(int((now.at - at * every).timestamp() * 1000))},
        )
        for at in range(1, 400)
    )
    findings = warn_about_new_indices("books", replace(now, indices=indices), timedelta(hours=7).total_seconds())
    assert [finding.severity for finding in findings] == ([Severity.WARN] if expected else [])
    assert all(str(expected) in finding.reason for finding in findings)


def test_warning_shows_permission_error_if_security_documents_are_unreadable() -> None:
    readiness = Readiness(read_errors={VALIDATE: "No permission to access REST API"})
    (finding,) = check_plan(make_rule_input(readiness=readiness))
    assert (finding.rule, finding.evidence) == ("security_documents_current", "No permission to access REST API")
    assert f"GET {VALIDATE}" in finding.remedy
    on_3 = tuple(make_observed_node(name, "3.3.2") for name in NAMES)
    assert check_plan(make_rule_input(readiness=readiness, nodes=on_3)) == ()


def test_elastic_clients_two_major_versions_behind_are_reported() -> None:
    agents = ("Elastic-Filebeat/7.17.0 (linux)", "logstash/8.19.0 logstash-output-elasticsearch/11.2", "curl/7.88.1")
    (finding,) = check_plan(
        make_elasticsearch_9_input(readiness=Readiness(deprecations=(), user_agents=frozenset(agents)))
    )
    assert (finding.rule, finding.evidence) == ("clients_supported", agents[0])


@pytest.mark.parametrize(("days", "severity"), [(-3, ["block"]), (0.5, ["block"]), (7, ["warn"]), (30, [])])
def test_certificate_severity_depends_on_time_until_expiry(days: float, severity: list[str]) -> None:
    readiness = Readiness(certificate_expiry={"certs/node.pem": make_observation().at + timedelta(days=days)})
    assert [str(finding.severity) for finding in check_plan(make_rule_input(readiness=readiness))] == severity


@pytest.mark.parametrize(
    ("layers", "expired", "severity"),
    [
        (("transport",), "http", "warn"),
        (("transport",), "transport", "block"),
        (("transport", "http"), "http", "block"),
        ((), "transport", "warn"),
    ],
)
def test_expired_certificate_blocks_only_if_its_layer_uses_tls(layers, expired: str, severity: str) -> None:
    at = make_observation().at
    settings = {f"xpack.security.{layer}.ssl.enabled": "true" for layer in layers}
    listed = [
        {"path": f"certs/{layer}.p12", "has_private_key": True, "expiry": (at + timedelta(days=days)).isoformat()}
        for layer in ("http", "transport")
        for days in (-1 if layer == expired else 100, 400)  # the second one is the CA
    ]
    host = ObservedHost("a", settings, java=21, has_custom_java=False)
    readiness = Readiness(hosts=(host,), certificate_expiry=parse_certificate_expiry(listed))
    findings = check_plan(make_rule_input(readiness=readiness))
    assert [str(finding.severity) for finding in findings if finding.rule == "certificates_valid"] == [severity]


def test_remote_clusters_in_config_file_are_reported_for_minor_upgrade() -> None:
    host = ObservedHost("a", {"cluster.remote.paris.seeds": "x:9300"}, java=21, has_custom_java=False)
    image = replace(NEW, version=Version(2, 20, 0))
    (finding,) = check_plan(make_rule_input(image=image, readiness=Readiness(hosts=(host,))))
    assert (finding.rule, finding.evidence) == ("others_in_order", "paris")
    assert (
        check_plan(make_rule_input(image=replace(NEW, version=Version(2, 19, 5)), readiness=Readiness(hosts=(host,))))
        == ()
    )


def test_monitoring_cluster_must_be_upgraded_first(wording) -> None:
    settings = ClusterSettings({"xpack.monitoring.exporters.main.host": "x"})
    findings = check_plan(make_elasticsearch_9_input(settings=settings))
    (finding,) = (candidate for candidate in findings if candidate.rule == "others_in_order")
    assert finding.remedy == wording


def test_known_issue_can_depend_on_index_setting() -> None:
    segments = make_observed_index(settings={"index.replication.type": "SEGMENT"})
    (finding,) = check_plan(make_rule_input(Strategy.IN_PLACE, indices=(segments,)))
    assert (finding.rule, finding.severity) == ("known_faults", Severity.WARN)


def test_check_blocks_loss_of_legacy_notebooks() -> None:
    indices = (make_observed_index(), make_observed_index(".opensearch-observability"))
    (finding,) = check_plan(make_rule_input(indices=indices))
    assert (finding.rule, finding.severity) == ("known_faults", Severity.BLOCK)


def test_remote_clusters_must_be_upgraded_first() -> None:
    settings = ClusterSettings({"cluster.remote.paris.seeds": "x:9300", "cluster.remote.node.attr": "a"})
    (finding,) = check_plan(make_rule_input(readiness=Readiness(), settings=settings))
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
def test_known_issues_depend_on_source_target_and_plugins(
    running: str, target: str, plugins: tuple[ObservedPlugin, ...], blocks: bool | None
) -> None:
    nodes = tuple(make_observed_node(name, running, plugins=plugins) for name in NAMES)
    image = replace(NEW, version=Version.parse(target))
    findings = [
        finding for finding in check_plan(make_rule_input(nodes=nodes, image=image)) if finding.rule == "known_faults"
    ]
    assert [finding.severity is Severity.BLOCK for finding in findings] == ([] if blocks is None else [blocks])
    assert all(finding.evidence.startswith("https://") for finding in findings)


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
def test_known_issue_is_reported_only_if_upgrade_causes_it(
    running: tuple[str, ...], target: str, plugin: str, warns: bool
) -> None:
    plugins = (ObservedPlugin(plugin, running[0]),)
    nodes = tuple(
        make_observed_node(name, running[at % len(running)], plugins=plugins) for at, name in enumerate(NAMES)
    )
    findings = check_plan(make_rule_input(nodes=nodes, image=replace(NEW, version=Version.parse(target))))
    assert [finding.severity for finding in findings if finding.rule == "known_faults"] == [Severity.WARN] * warns


@pytest.mark.parametrize("home", ["/usr/share/wazuh-indexer", "/usr/share/graylog-datanode/dist/opensearch"])
def test_cluster_on_target_version_gets_no_upgrade_warnings(home: str) -> None:
    def count_findings(version: Version) -> int:
        nodes = tuple(make_observed_node(name, str(version), home=home) for name in NAMES)
        settings = ClusterSettings({"xpack.monitoring.exporters.main.host": "x"})
        findings = check_plan(make_rule_input(nodes=nodes, settings=settings, readiness=Readiness()))
        return sum(finding.rule in {"others_in_order", "wazuh_supported", "graylog_supported"} for finding in findings)

    assert (count_findings(Version(3, 3, 2)), count_findings(NEW.version)) == (2, 0)


@pytest.mark.parametrize(("name", "is_reported"), [("repository-s3", False), ("analysis-icu", True)])
def test_plugin_bundled_with_elasticsearch_8_needs_no_package(name: str, is_reported: bool) -> None:
    installed = replace(HOST.installed, package="elasticsearch", version="7.17.29")
    host = replace(HOST, installed=installed, extra_plugins=(ObservedPlugin(name, "7.17.29"),), offered=("8.19.0",))
    image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=Version(8, 19, 0))
    nodes = tuple(make_observed_node(node_name, "7.17.29", engine=EngineKind.ELASTICSEARCH) for node_name in NAMES)
    findings = check_plan(make_rule_input(nodes=nodes, image=image, hosts={NAMES[0]: host}))
    blockers = [(finding.rule, finding.evidence) for finding in findings if finding.severity is Severity.BLOCK]
    assert (("hosts_ready", f"{name} 7.17.29") in blockers) is is_reported


def test_restart_skips_release_compatibility_rules() -> None:
    bad = Readiness((ObservedTemplate("_template/t", {MMAP: "dvd"}),), has_legacy_security=True)
    chosen = frozenset({CLUSTER.nodes[0].name})
    assert check_plan(make_rule_input(readiness=bad, kind=TaskKind.REBOOTING, selected_nodes=chosen)) == ()


def test_removed_settings_and_known_issue_data_are_valid() -> None:
    assert all(setting.source and setting.gone for setting in load_removed_settings())
    assert len({(setting.name, *setting.gone.values()) for setting in load_removed_settings()}) == len(
        load_removed_settings()
    )
    fault = next(issue for issue in list_release_issues(EngineKind.ELASTICSEARCH, Version(9, 2, 4)) if issue.running)
    assert fault.is_applicable({(EngineKind.ELASTICSEARCH, Version(9, 1, 10))}, ())
    assert not fault.is_applicable({(EngineKind.ELASTICSEARCH, Version(8, 19, 0))}, ())


def test_renamed_setting_stays_valid_until_removed() -> None:
    """Real 7.17.29 nodes still accept transport.tcp.port, although its replacement already exists."""
    es = EngineKind.ELASTICSEARCH
    assert find_removed_setting("transport.tcp.port", es, Version(7, 17, 29)) is None
    assert find_removed_setting("transport.tcp.port", es, Version(8, 0, 0)) is not None
    assert find_removed_setting("discovery.zen.ping.unicast.hosts", EngineKind.OPENSEARCH, Version(3, 4, 0)) is None


def test_removed_cluster_setting_is_reported_before_upgrade(wording) -> None:
    """The first OpenSearch 3 master archives a removed setting and then rejects all settings updates."""
    key = "opendistro.sql.enabled"
    (finding,) = check_plan(make_rule_input(settings=ClusterSettings(persistent={key: "-1"})))
    assert (finding.rule, finding.severity) == ("no_archived_settings", Severity.WARN)
    assert finding.commands == (f'PUT _cluster/settings {{"persistent": {{"{key}": null}}}}',)
    assert finding.remedy == wording


@pytest.mark.parametrize(("hours", "expected"), [(-1, ["warn"]), (2, ["warn"]), (720, [])])
def test_expiring_endpoint_certificate_warns(hours: int, expected: list[str]) -> None:
    end = make_observation().at + timedelta(hours=hours)
    findings = check_plan(make_rule_input(readiness=Readiness(endpoint_expiry={"https://a": end, "https://b": end})))
    assert [str(finding.severity) for finding in findings] == expected
    assert all("https://a" in finding.evidence and "https://b" in finding.evidence for finding in findings)


def test_certificate_found_by_engine_and_endpoint_is_reported_once() -> None:
    end = make_observation().at + timedelta(days=3)
    assert (
        len(
            check_plan(
                make_rule_input(
                    readiness=Readiness(certificate_expiry={"http.p12": end}, endpoint_expiry={"https://a": end})
                )
            )
        )
        == 1
    )


def test_recommended_release_fixes_known_issue_and_has_no_blockers() -> None:
    for table in load_toml_tables("known_issues.toml", "issue"):
        if named := re.match(r"upgrade (?:directly )?to \w+ ([\d.]*\d)", table["better"]):
            better = resolve_release_reference(f"{table['engine']}:{named[1]}", ())
            assert better is not None, table["better"]
            remaining_issues = list_release_issues(better.engine, better.version)
            assert table["what"] not in {issue.what for issue in remaining_issues}, table["better"]
            assert not [issue for issue in remaining_issues if issue.blocks and issue.running is None], table["better"]


@pytest.mark.parametrize(("running", "target", "blocked"), [("2.11.1", "2.13.0", True), ("2.13.0", "2.19.4", False)])
def test_target_without_security_analytics_codec_is_blocked(running: str, target: str, blocked: bool) -> None:
    """In versions 2.12 to 2.15, the plugin's `CorrelationCodecVersion` uses a different name for its first codec."""
    image, nodes = (
        replace(NEW, version=Version.parse(target)),
        tuple(make_observed_node(name, running) for name in NAMES),
    )
    findings = check_plan(
        make_rule_input(
            nodes=nodes, image=image, indices=(make_observed_index(".opensearch-sap-correlation-metadata"),)
        )
    )
    assert [finding.severity for finding in findings if finding.rule == "known_faults"] == [Severity.BLOCK] * blocked


def test_renamed_cluster_setting_is_reported_with_new_name(wording) -> None:
    (finding,) = check_plan(make_rule_input(settings=ClusterSettings({"wlm.query_group.mode": "enabled"})))
    assert "wlm.workload_group.mode" in finding.evidence
    assert finding.evidence == wording


@pytest.mark.parametrize(("variable", "count"), [("java_home", 0), ("engine_variable", 1)])
def test_old_java_is_not_reported_if_elasticsearch_ignores_its_variable(variable: str, count: int) -> None:
    rule_input = make_elasticsearch_9_input(
        has_operator_installation=True,
        hosts={
            NAMES[0]: replace(HOST, jvms=HostJvms(**{variable: HostJvm("/opt/java/bin/java", "1.8.0")}), rehearsal=None)
        },
        readiness=Readiness(hosts=(ObservedHost(NAMES[0], {}, java=8, has_custom_java=True),)),
    )
    assert [finding.rule for finding in check_plan(rule_input)].count("own_java_fits") == count
