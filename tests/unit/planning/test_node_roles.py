"""Tests that every role stays available, and that the check reports a role that only one node has."""

from dataclasses import replace

import pytest
from syrupy.assertion import SnapshotAssertion

from shardlift.model import ClusterSettings, ObservedHost, ObservedTemplate, Readiness, Severity
from shardlift.planning.plan.batches import explain_single_node_batches
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.roles import get_expected_data_nodes
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import make_observed_index, make_shard_copy
from tests.support.planning.topologies import list_batches, list_findings, make_nodes, make_topology, place_index

DATA = make_nodes("d1 d2 d3 d4", "data")
ML_ATTRIBUTES = {"ml.max_open_jobs": "20"}
PIPELINE = {"index.default_pipeline": "parse"}
REMOTE = {"cluster.remote.archive.seeds": "archive:9300"}


def count_most_stopped(rule_input: RuleInput, names: str) -> int:
    return max(len({*batch.split()} & {*names.split()}) for batch in list_batches(rule_input))


@pytest.mark.parametrize("role", ["ingest", "ml", "transform", "remote_cluster_client", "search", "warm", ""])
def test_batch_never_stops_all_dedicated_nodes(role: str) -> None:
    others = make_nodes("o1 o2", "ml" if role == "ingest" else "ingest")
    rule_input = make_topology([*DATA, *make_nodes("x1 x2", role), *others], batch_size=2)
    assert count_most_stopped(rule_input, "x1 x2") == 1
    assert count_most_stopped(rule_input, "o1 o2") == 1
    assert list_batches(rule_input)[:2] == ["d1 d2", "d3 d4"], "the other batches remain"
    assert plan_and_forecast(rule_input)[0] is not None


def test_batch_never_stops_all_data_nodes_with_a_role() -> None:
    nodes = [*make_nodes("d1 d2", "data ingest"), *make_nodes("d3 d4", "data")]
    assert list_batches(make_topology(nodes, batch_size=2))[:3] == ["d1", "d2 d3", "d4"]


def test_nodes_share_a_batch_if_another_keeps_their_role() -> None:
    assert "x1 x2" in list_batches(make_topology([*DATA, *make_nodes("x1 x2 x3", "ingest")], batch_size=2))


def test_client_nodes_stop_separately_although_data_nodes_have_their_role() -> None:
    nodes = [*make_nodes("d1 d2 d3 d4", "data ingest"), *make_nodes("x1 x2", "ingest")]
    assert count_most_stopped(make_topology(nodes, batch_size=2), "x1 x2") == 1


@pytest.mark.parametrize(
    ("release", "attributes"),
    [("6.8.23", ML_ATTRIBUTES), ("7.2.1", ML_ATTRIBUTES), ("7.7.1", {"transform.node": "true"})],
)
def test_role_is_inferred_from_attribute(release: str, attributes: dict[str, str]) -> None:
    nodes = [*make_nodes("x1 x2", "data", **attributes), *DATA]
    assert count_most_stopped(make_topology(nodes, release=f"elasticsearch:{release}", batch_size=2), "x1 x2") == 1


def test_remote_cluster_client_is_inferred_from_settings_on_elasticsearch_6() -> None:
    hosts = tuple(
        ObservedHost(name, {"cluster.remote.connect": "false"}, 11, has_custom_java=True)
        for name in ("d3", "d4", "m1", "m2", "m3")
    )
    rule_input = make_topology(DATA, release="elasticsearch:6.8.23", batch_size=2)
    assert count_most_stopped(rule_input, "d1 d2") == 2
    restricted = replace(rule_input, observation=replace(rule_input.observation, readiness=Readiness(hosts=hosts)))
    assert count_most_stopped(restricted, "d1 d2") == 1


def test_split_batch_is_no_reason_to_refuse_a_batch_size() -> None:
    data = [node for zone in "abcd" for node in make_nodes(f"d{zone}", "data", zone=zone)]
    rule_input = make_topology([*data, *make_nodes("x1 x2", "ingest")], batch_size=2)
    assert count_most_stopped(rule_input, "x1 x2") == 1
    assert explain_single_node_batches(rule_input) == ""
    assert explain_single_node_batches(make_topology(data, batch_size=2)) != ""


USES: dict[str, tuple[str, dict[str, object]]] = {
    "default pipeline": ("ingest", {"indices": (make_observed_index(settings=PIPELINE),)}),
    "final pipeline": ("ingest", {"indices": (make_observed_index(settings={"index.final_pipeline": "parse"}),)}),
    "template": ("ingest", {"readiness": Readiness(templates=(ObservedTemplate("_template/logs", PIPELINE),))}),
    "pipeline parameter": ("ingest", {"readiness": Readiness(ingested_documents=12)}),
    "unreadable statistics": ("ingest", {"readiness": Readiness(ingested_documents=None)}),
    "jobs": ("ml", {"active_features": frozenset({"ml"})}),
    "models": ("ml", {"indices": (make_observed_index(".plugins-ml-model"),)}),
    "transforms": ("transform", {"readiness": Readiness(running_features=frozenset({"transform"}))}),
    "remote cluster": ("remote_cluster_client", {"settings": ClusterSettings(REMOTE)}),
    "search replica": ("search", {"shards": (make_shard_copy("x1", primary=False, search_only=True),)}),
    "coordinating": ("", {}),
}


@pytest.mark.parametrize("use", USES)
def test_only_node_with_used_role_causes_warning(use: str, wording: SnapshotAssertion) -> None:
    role, more = USES[use]
    (finding,) = list_findings(
        make_topology([*make_nodes("x1", f"data {role}" if role else ""), *DATA], **more), "role_stays"
    )
    assert (finding.severity, finding.subject) == (Severity.WARN, "x1")
    assert str(finding) == wording


@pytest.mark.parametrize("use", USES)
def test_second_node_with_role_prevents_warning(use: str) -> None:
    role, more = USES[use]
    assert list_findings(make_topology([*make_nodes("x1 x2", role), *DATA], **more), "role_stays") == []


def test_unused_roles_cause_no_warning() -> None:
    nodes = [*make_nodes("x1", "data ingest ml transform remote_cluster_client"), *DATA]
    index = place_index("logs", "d1 d2", {"index.default_pipeline": "_none"})
    assert list_findings(make_topology(nodes, index, readiness=Readiness()), "role_stays") == []


def test_only_ingest_node_causes_no_warning_if_it_keeps_running() -> None:
    nodes = [*make_nodes("x1", "ingest"), *DATA]
    rule_input = make_topology(nodes, place_index("logs", "d1 d2", PIPELINE), selected_nodes=frozenset({"d1"}))
    assert list_findings(rule_input, "role_stays") == []


def test_missing_coordinating_node_is_no_data_node() -> None:
    rule_input = make_topology([*make_nodes("x1", ""), *DATA])
    missing = replace(rule_input.observation, nodes=rule_input.observation.nodes[1:])
    assert get_expected_data_nodes(replace(rule_input, observation=missing)) == {"d1", "d2", "d3", "d4"}
