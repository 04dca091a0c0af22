"""Checks of an Elasticsearch cluster with Kibana, GeoIP databases, roles and the deprecation API."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.model import Deprecation, EngineKind, Readiness, Version
from shardlift.planning.rules.readiness import deprecations_resolved
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.elastic_stack import GEOIP, ElasticStack
from tests.support.clusters.observations import HOST, NAMES, make_observation, make_rule_input
from tests.support.clusters.rest_cluster import RestNode, serve_cluster

KIBANA, SIGNALS = ".kibana_7.17.29_001", ".siem-signals-default-000001"
MAPPINGS = {name: {} for name in ("books", GEOIP, ".tasks", KIBANA, SIGNALS)} | {
    "metrics": {"_source": {"enabled": False}}
}
ROLES = {"librarian": {"indices": [{"names": ["books*"], "privileges": ["read", "write"]}]}}
TRANSLATED = ("node.master", "node.data", "xpack.monitoring.enabled", "bootstrap.system_call_filter")
REMOVE = "Remove the following settings or the node will fail to start in 8.0:"


@contextmanager
def serve_stack(version, **more):
    cluster = ElasticStack([RestNode(f"data-{at}", version) for at in range(3)], mappings=MAPPINGS, roles=ROLES, **more)
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        yield url


async def test_only_translated_node_settings_stop_blocking_and_only_with_host_access():
    stored = "cluster.routing.allocation.disk.include_relocations"
    others = ("cluster.routing.allocation.disk.watermark.enable_for_single_data_node=false", "plugin.unknown", stored)
    with serve_stack("7.17.29", deprecated=TRANSLATED + others, persistent={stored: "true"}) as url:
        async with RestEngine(Transport({"data-0": url}, request_timeout_s=60)) as engine:
            observation = await engine.observe(readiness=True)
    by_hand = make_rule_input(
        observation=observation,
        has_operator_installation=True,
        image=make_sim_image("8.19.21", EngineKind.ELASTICSEARCH),
    )
    for rule_input, expected in (
        (by_hand, TRANSLATED + others),
        (replace(by_hand, defers_host_checks=True), others),
        (replace(by_hand, hosts={NAMES[0]: HOST}), others),
    ):
        blocking = [finding.reason for finding in deprecations_resolved(rule_input) if finding.severity == "block"]
        assert blocking == [f"Setting [{key}] is deprecated" for key in expected]


@pytest.mark.parametrize(
    ("details", "blocks"),
    [
        (f"Use gateway.expected_data_nodes. {REMOVE} [gateway.expected_nodes,gateway.recover_after_nodes]", False),
        (f"{REMOVE} [thread_pool.search.max_queue_size]. (nodes impacted: [data-0])", False),
        ("Replace the search.remote settings [search.remote.a.seeds,search.remote.connect] with their secure", False),
        (f"{REMOVE} [gateway.expected_nodes,plugin.unknown]", True),
        ("Set [gateway.expected_nodes] to zero", True),
    ],
)
def test_translated_settings_are_recognized_in_details_of_deprecation(details, blocks):
    deprecation = Deprecation("node_settings", "", critical=True, message="It is unsupported", details=details, url="")
    observation = make_observation(readiness=Readiness(deprecations=(deprecation,)))
    old = [replace(node, engine=EngineKind.ELASTICSEARCH, version=Version(7, 17, 29)) for node in observation.nodes]
    rule_input = make_rule_input(
        observation=replace(observation, nodes=tuple(old)),
        has_operator_installation=True,
        image=make_sim_image("8.19.21", EngineKind.ELASTICSEARCH),
    )
    (by_hand,) = deprecations_resolved(rule_input)
    assert "restart each node" in by_hand.remedy
    assert bool([*deprecations_resolved(replace(rule_input, hosts={NAMES[0]: HOST}))]) is blocks


@pytest.mark.slow
def test_path_check_reports_kibana_versions_roles_and_later_obstacles(shardlift, wording):
    with serve_stack("7.17.29") as url:
        route = shardlift("check", url, "--to", "9.5.3", "--json")[1]["route"]
        text = shardlift("check", url, "--to", "9.5.3")[1]
    assert route["ok"]
    assert set(route["hops"][1]["cannot_rebuild"]) == MAPPINGS.keys() - {"books"}
    for hop in route["hops"]:
        version = hop["to"].partition(":")[2]
        assert any(f"upgrade Kibana to {version}" in finding["remedy"] for finding in hop["findings"])
    assert "8.19/migrating-8.0" in route["hops"][0]["read_first"]
    assert text.partition("Plan of hop 1")[0] == wording


@pytest.mark.slow
def test_reindex_leaves_indices_of_elastic_to_their_own_migrations(shardlift, wording):
    with serve_stack("8.19.21") as url:
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        code, plan, _ = shardlift("reindex", "prod", "--for", "9.5.3", "--check", "--json")
        assert shardlift("reindex", "prod", "--for", "9.5.3", "--check")[2] == wording
    assert (code, [rebuild["new"] for rebuild in plan["rebuilds"]]) == (3, ["rebuilt-8-books"])
    assert {finding["subject"]: finding["commands"][:1] for finding in plan["findings"]} == {
        **{name: ["POST _migration/system_features"] for name in (GEOIP, ".tasks", KIBANA)},
        SIGNALS: [],
        "metrics": ["PUT metrics/_block/write"],
    }
    assert [warning["subject"] for warning in plan["warnings"]] == ["role librarian"]


@pytest.mark.slow
def test_unreadable_roles_prevent_a_rebuild_but_only_warn_before_a_later_hop(shardlift):
    with serve_stack("8.19.21", refused=("/_security/role",)) as url:
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        plan = shardlift("reindex", "prod", "--for", "9.5.3", "--check", "--json")[1]
    with serve_stack("7.17.29", refused=("/_security/role",)) as url:
        route = shardlift("check", url, "--to", "9.5.3", "--json")[1]["route"]
    assert plan["rebuilds"] == []
    for findings, severity in ((plan["findings"], "block"), (route["hops"][1]["findings"], "warn")):
        (finding,) = (finding for finding in findings if "manage_security" in finding["remedy"])
        assert (finding["subject"], finding["severity"]) == ("books", severity)


def test_9_0_is_not_reached_through_8_19(shardlift):
    with serve_stack("7.17.29") as url:
        route = shardlift("check", url, "--to", "9.0.8", "--json")[1]["route"]
    assert [hop["to"] for hop in route["hops"]] == ["elasticsearch:8.18.8", "elasticsearch:9.0.8"]
    with serve_stack("8.19.0") as url:
        code, report, _ = shardlift("check", url, "--to", "9.0.8", "--json")
    assert (code, report.get("route")) == (3, None)
    assert any("9.1 or later" in finding["remedy"] for finding in report["findings"])


def test_path_prefers_catalog_to_later_patch(shardlift):
    with serve_stack("7.17.29") as url:
        route = shardlift("check", url, "--to", "9.2.4", "--json")[1]["route"]
    assert [hop["to"] for hop in route["hops"]] == ["elasticsearch:8.19.0", "elasticsearch:9.2.4"]


@pytest.mark.slow
def test_terminal_and_report_show_one_kibana_warning_for_three_hops(shardlift, tmp_path):
    with serve_stack("7.10.2") as url:
        route = shardlift("check", url, "--to", "9.5.3", "--json")[1]["route"]
        text = shardlift("check", url, "--to", "9.5.3", "--report", str(tmp_path / "report.html"))[1]
    assert [finding["rule"] for hop in route["hops"] for finding in hop["findings"]].count("others_in_order") == 5
    assert text.count("others_in_order") == 1
    assert (tmp_path / "report.html").read_text().count("others_in_order") == 1
