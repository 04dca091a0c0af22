"""Tests of the rule about changed defaults."""

from dataclasses import replace
from typing import Any

import pytest

from shardlift.comparison.defaults import list_changed_defaults
from shardlift.model import ClusterSettings, ObservedHost, Readiness, Severity
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.paths.upgrade_path import plan_hops
from shardlift.planning.rules.changed_defaults import defaults_unchanged
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import NAMES, make_observed_index
from tests.support.planning.default_settings import make_hop_input
from tests.support.removed_settings import parse_release

ES_6, ES_7, ES_8, ES_9 = (f"elasticsearch:{version}" for version in ("6.8.23", "7.17.29", "8.19.21", "9.5.3"))
OS_1, OS_2, OS_3 = (f"opensearch:{version}" for version in ("1.3.20", "2.19.6", "3.8.0"))
DESTRUCTIVE, NESTED = "action.destructive_requires_name", "index.query.max_nested_depth"
QUERY_LENGTH = "search.query.max_query_string_length"
SKIP = "cluster.remote.*.skip_unavailable"


def list_settings(rule_input: RuleInput) -> list[str]:
    return [detail.split()[0] for finding in defaults_unchanged(rule_input) for detail in finding.details]


def configure_nodes(count: int) -> Readiness:
    files = [{DESTRUCTIVE: "false"} if at < count else {} for at in range(len(NAMES))]
    hosts = (ObservedHost(name, file, 21, has_custom_java=False) for name, file in zip(NAMES, files, strict=True))
    return Readiness(hosts=tuple(hosts))


@pytest.mark.parametrize(("source", "target"), [(ES_6, ES_7), (ES_7, ES_8), (ES_8, ES_9), (OS_1, OS_2), (OS_2, OS_3)])
def test_major_hop_has_one_warning(source: str, target: str, wording) -> None:
    (finding,) = defaults_unchanged(make_hop_input(source, target))
    assert finding.severity is Severity.WARN
    assert finding.commands
    assert "\n".join((finding.reason, finding.evidence, *finding.details, finding.remedy)) == wording


@pytest.mark.parametrize(
    ("changes", "warns"),
    [
        ({}, True),
        ({"settings": ClusterSettings({DESTRUCTIVE: "true"})}, False),
        ({"settings": ClusterSettings({}, {DESTRUCTIVE: "false"})}, False),
        ({"settings": ClusterSettings({}, {DESTRUCTIVE: "false"}), "downtime": True}, True),
        ({"readiness": configure_nodes(3)}, False),
        ({"readiness": configure_nodes(2)}, True),
    ],
)
def test_setting_is_omitted_if_it_stays_set_on_all_nodes(changes: dict[str, Any], warns: bool) -> None:
    assert (DESTRUCTIVE in list_settings(make_hop_input(ES_7, ES_8, **changes))) is warns


@pytest.mark.parametrize(("other", "warns"), [("films", True), (".ds-logs-000001", True), (".kibana_1", False)])
def test_index_default_is_reported_if_an_application_index_uses_it(other: str, warns: bool) -> None:
    indices = (make_observed_index(settings={NESTED: "30"}), make_observed_index(other))
    assert (NESTED in list_settings(make_hop_input(OS_2, OS_3, indices=indices))) is warns


@pytest.mark.parametrize(("shards", "warns"), [("5", True), ("2", False)])
def test_shard_count_is_reported_if_an_index_has_old_default(shards: str, warns: bool) -> None:
    indices = (make_observed_index(settings={"index.number_of_shards": shards}),)
    assert ("index.number_of_shards" in list_settings(make_hop_input(ES_6, ES_7, indices=indices))) is warns


def test_legacy_setting_overrides_default() -> None:
    settings = ClusterSettings({"search.concurrent_segment_search.enabled": "true"})
    assert list_settings(make_hop_input(OS_2, OS_3, settings=settings)) == [NESTED]


def test_feature_defaults_are_reported_to_their_users() -> None:
    aware = ClusterSettings(defaults={"cluster.routing.allocation.awareness.attributes": "zone"})
    assert "cluster.search.ignore_awareness_attributes" in list_settings(make_hop_input(OS_1, OS_2, settings=aware))
    mounted = (make_observed_index(settings={"index.store.type": "remote_snapshot"}),)
    assert "cluster.filecache.remote_data_ratio" in list_settings(make_hop_input(OS_2, OS_3, indices=mounted))


@pytest.mark.parametrize(
    ("source", "target", "persistent", "warns"),
    [
        ("8.14.3", "8.15.0", {"cluster.remote.eu.seeds": "eu:9300"}, True),
        ("7.17.29", "8.19.21", {"cluster.remote.eu.proxy_address": "eu:9300"}, True),
        ("8.15.0", "8.19.21", {"cluster.remote.eu.seeds": "eu:9300"}, False),
        (
            "8.14.3",
            "8.15.0",
            {"cluster.remote.eu.seeds": "eu:9300", "cluster.remote.eu.skip_unavailable": "true"},
            False,
        ),
        ("8.14.3", "8.15.0", {"cluster.remote.connections_per_cluster": "1"}, False),
    ],
)
def test_skip_unavailable_is_reported_if_a_remote_cluster_uses_its_default(
    source: str, target: str, persistent: dict[str, str], warns: bool
) -> None:
    hop = make_hop_input(f"elasticsearch:{source}", f"elasticsearch:{target}", settings=ClusterSettings(persistent))
    assert (SKIP in list_settings(hop)) is warns
    assert [change.setting for change in list_changed_defaults({}, {}, hop.observation, hop.image)] == [SKIP] * warns


def test_remote_setting_is_advised_where_its_cluster_is_defined(wording) -> None:
    settings = ClusterSettings({"cluster.remote.eu.seeds": "eu:9300"}, {"cluster.remote.us.seeds": "us:9300"})
    host = ObservedHost(NAMES[0], {"cluster.remote.asia.seeds": "asia:9300"}, 21, has_custom_java=False)
    hop = make_hop_input("elasticsearch:8.14.3", ES_8, settings=settings, readiness=Readiness(hosts=(host,)))
    (finding,) = defaults_unchanged(hop)
    assert "\n".join((*finding.details, finding.remedy)) == wording


def test_value_that_target_rejects_is_not_advised() -> None:
    (finding,) = defaults_unchanged(make_hop_input(ES_7, ES_8, nodes=make_hop_input(ES_7, ES_8).observation.nodes[:1]))
    assert "enable_for_single_data_node" in finding.details[-1]
    assert "enable_for_single_data_node" not in finding.remedy


@pytest.mark.parametrize(
    ("source", "target", "warns"),
    [("2.19.3", "2.19.4", True), ("2.19.4", "2.19.6", False), ("2.19.3", "3.2.0", False), ("3.2.0", "3.3.0", True)],
)
def test_backported_limit_is_reported_only_where_it_is_new(source: str, target: str, warns: bool) -> None:
    assert (QUERY_LENGTH in list_settings(make_hop_input(f"opensearch:{source}", f"opensearch:{target}"))) is warns


def test_later_hop_reports_only_its_own_changes() -> None:
    first, second = make_hop_input(ES_6, ES_7), make_hop_input(ES_7, ES_8)
    hops = plan_hops(parse_release(ES_6), (first.image, second.image), ())
    assert [*defaults_unchanged(predict_rule_input(first, hops, first.image))] == [*defaults_unchanged(second)]
    assert not defaults_unchanged.is_applicable(replace(first, image=second.image))


def test_unknown_settings_and_releases_are_not_reported_as_fine(wording) -> None:
    unread = make_hop_input(OS_2, "opensearch:3.99.0", readiness=Readiness(unknown_settings=frozenset(NAMES)))
    assert defaults_unchanged.is_applicable(unread)
    assert [finding.evidence for finding in defaults_unchanged(unread)] == wording
    assert not defaults_unchanged.can_verify(make_hop_input(OS_3, "opensearch:3.99.0"))
    assert defaults_unchanged.can_verify(make_hop_input("opensearch:3.6.0", OS_3))
