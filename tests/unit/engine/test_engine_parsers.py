"""Tests for parsing the responses in tests/data/engine, captured from a two-node cluster of each version.

Each cluster had the indices `books` (2 shards, 1 replica, with documents), `.dotted-x`, `shut` (closed), `lonely` (3
replicas, so two stay unassigned) and `pinned` (restricted to zone z1), a snapshot of books and .dotted-x, and two
settings from another client. Shard copy sizes come from `_cat/shards`.

These tests modify the responses. test_recorded_responses.py replays responses to the exact requests that Shardlift
sends.
"""

import json
from pathlib import Path

import pytest

from shardlift.engine import calls, explanations, parsers, snapshots
from shardlift.engine.failures import format_engine_error
from shardlift.model import CopyState, EngineKind, Health, ShardCopy, Version
from shardlift.planning.safety import find_last_copies
from tests.support.clusters.recorded_responses import apply_call_filter

DATA = Path(__file__).parents[2] / "data" / "engine"
CLUSTERS = sorted(path.name for path in DATA.iterdir())
COPY = ShardCopy("books", 0, True, CopyState.STARTED, "n1")


def load_response(cluster: str, name: str) -> dict:
    return json.loads((DATA / cluster / f"{name}.json").read_text("utf-8"))


def parse_engine_and_version(cluster: str) -> tuple[EngineKind, Version]:
    kind, _, version = cluster.partition("-")
    return EngineKind(kind), Version.parse(version)


def test_fixtures_cover_expected_major_versions() -> None:
    majors = {(kind, version.major) for kind, version in map(parse_engine_and_version, CLUSTERS)}
    elastic, open_search = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
    assert majors == {(elastic, 6), (elastic, 7), (elastic, 8), (open_search, 1), (open_search, 2), (open_search, 3)}


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_health(cluster: str) -> None:
    health = parsers.parse_health(load_response(cluster, "health"))
    assert (health.status, health.nodes, health.timed_out) == (Health.YELLOW, 2, True)
    assert (health.relocating, health.initializing, health.unassigned) == (0, 0, 2)
    assert health.is_stable


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_nodes_with_load_stats(cluster: str) -> None:
    nodes = parsers.parse_members(load_response(cluster, "members"), load_response(cluster, "nodes"))
    nodes = parsers.add_processor_counts(
        parsers.add_load_stats(nodes, load_response(cluster, "stats")), load_response(cluster, "nodes")
    )
    assert [node.name for node in nodes] == ["n1", "n2"]
    for node in nodes:
        assert (node.engine, node.version) == parse_engine_and_version(cluster)
        assert node.id != node.ephemeral_id
        assert node.attributes["zone"] == f"z{node.name[1]}"
        assert node.address == f"127.0.9.{node.name[1]}:9850"
        assert node.is_data_node
        assert node.is_master_eligible
        assert node.started_at_ms
        assert node.disk_total_bytes
        assert node.disk_available_bytes
        assert node.heap_used_percent
        assert node.cpu_percent is not None
        assert node.load_1m
        assert (node.processors, node.search_queue, node.write_queue) == (2, 0, 0)
    assert parsers.parse_elected_master(load_response(cluster, "members")) in {"n1", "n2"}
    assert parsers.parse_versions(load_response(cluster, "nodes")) == {parse_engine_and_version(cluster)[1]}


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_node_response_filter_keeps_all_parsed_fields(cluster: str) -> None:
    """Without filtering, the response for a thousand nodes is tens of megabytes."""
    state, info = load_response(cluster, "members"), load_response(cluster, "nodes")
    for at, node in enumerate(info["nodes"].values()):
        node["plugins"] = [{"name": "analysis-icu", "version": "1", "description": "words"}] * at
        node["modules"] = [{"name": f"module-{at}", "description": "words"} for at in range(60)]
    less_state, less_info = apply_call_filter(calls.MEMBERS, state), apply_call_filter(calls.NODES, info)
    assert parsers.parse_members(less_state, less_info) == parsers.parse_members(state, info)
    assert parsers.parse_elected_master(less_state) == parsers.parse_elected_master(state)
    assert len(json.dumps(less_info)) < len(json.dumps(info)) / 5


def test_node_with_empty_roles_parses_the_same_after_filtering() -> None:
    info = load_response("opensearch-2.19.4", "nodes")
    next(iter(info["nodes"].values()))["roles"] = []
    state = load_response("opensearch-2.19.4", "members")
    assert parsers.parse_members(state, apply_call_filter(calls.NODES, info)) == parsers.parse_members(state, info)


def test_unresponsive_node_is_omitted() -> None:
    info = load_response("opensearch-2.19.4", "nodes")
    info["nodes"] = dict(list(info["nodes"].items())[:1])
    assert len(parsers.parse_members(load_response("opensearch-2.19.4", "members"), info)) == 1


def test_missing_or_negative_stats_are_none() -> None:
    nodes = parsers.parse_members(
        load_response("opensearch-2.19.4", "members"), load_response("opensearch-2.19.4", "nodes")
    )
    odd = {"process": {"cpu": {"percent": -1}}, "os": {"cpu": {}}, "thread_pool": None}
    first, second = parsers.add_load_stats(nodes, {"nodes": {nodes[0].id: odd}})
    assert (first.cpu_percent, first.load_1m, first.search_queue, first.disk_total_bytes) == (None, None, None, None)
    assert second.heap_used_percent is None


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_shard_copies_and_sizes(cluster: str) -> None:
    routing = load_response(cluster, "routing")
    copies = parsers.parse_shard_copies(routing)
    ids = {name: node_id for node_id, name in parsers.parse_node_names(routing).items()}
    copies = parsers.add_shard_sizes(copies, ids, parsers.parse_shard_sizes(load_response(cluster, "stats")))
    books = [copy for copy in copies if copy.index == "books"]
    assert [(copy.shard, copy.primary) for copy in books] == [(0, True), (0, False), (1, True), (1, False)]
    assert {copy.node for copy in books} == {"n1", "n2"}
    assert all(copy.state is CopyState.STARTED and copy.size_bytes for copy in books)
    lonely = [copy for copy in copies if copy.index == "lonely"]
    assert [copy.state for copy in lonely].count(CopyState.UNASSIGNED) == 2
    for copy in lonely:
        if copy.state is CopyState.UNASSIGNED:
            assert (copy.node, copy.size_bytes, copy.unassigned_reason) == (None, None, "INDEX_CREATED")
    has_closed_copies = cluster != "elasticsearch-6.8.23"  # before 7.2 a closed index has no shards at all
    assert len([copy for copy in copies if copy.index == "shut"]) == (2 if has_closed_copies else 0)


def test_archive_index_uses_compatibility_version() -> None:
    settings = {"index.version.created": "5061699", "index.version.compatibility": "8190099"}
    body = {"settings": {**settings, "index.number_of_shards": "1", "index.number_of_replicas": "0"}, "state": "open"}
    (index,) = parsers.parse_indices({"metadata": {"indices": {"old": body}}})
    assert (index.created_by, index.created_on) == (EngineKind.ELASTICSEARCH, Version(8, 19, 0))


def test_search_only_replica_does_not_count_as_redundant_copy() -> None:
    """OpenSearch never promotes a search-only replica, so the index turns red if the primary's node stops."""
    entries = [
        {"primary": True, "state": "STARTED", "node": "i1", "searchOnly": False},
        {"primary": False, "state": "STARTED", "node": "i2", "searchOnly": True},
    ]
    state = {
        "nodes": {"i1": {"name": "n1"}, "i2": {"name": "n2"}},
        "routing_table": {"indices": {"books": {"shards": {"0": entries}}}},
    }
    assert find_last_copies(parsers.parse_shard_copies(state), {"n1"}) == {("books", 0)}


def test_cluster_without_indices_has_no_shard_copies() -> None:
    assert parsers.parse_shard_copies({"nodes": {}}) == ()
    assert parsers.parse_indices({}) == ()


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_indices(cluster: str) -> None:
    indices = {index.name: index for index in parsers.parse_indices(load_response(cluster, "metadata"))}
    assert {"books", ".dotted-x", "shut", "lonely", "pinned"} <= set(indices)
    books = indices["books"]
    assert (books.primaries, books.replicas, books.closed) == (2, 1, False)
    assert indices["shut"].closed
    kind, version = parse_engine_and_version(cluster)
    assert books.created_by is kind
    if version >= Version(8, 9, 0):
        version = Version(version.major, 0, 0)  # since 8.9, the ID is an index format number
    assert books.created_on == version
    assert indices["pinned"].settings["index.routing.allocation.require.zone"] == "z1"


@pytest.mark.parametrize(
    ("version_id", "expected"),
    [
        ("6082399", (EngineKind.ELASTICSEARCH, Version(6, 8, 23))),
        ("7100299", (EngineKind.ELASTICSEARCH, Version(7, 10, 2))),
        ("8070099", (EngineKind.ELASTICSEARCH, Version(8, 7, 0))),
        ("8536000", (EngineKind.ELASTICSEARCH, Version(8, 0, 0))),
        ("9009000", (EngineKind.ELASTICSEARCH, Version(9, 0, 0))),
        ("135248027", (EngineKind.OPENSEARCH, Version(1, 3, 2))),
        ("136408227", (EngineKind.OPENSEARCH, Version(2, 19, 4))),
        ("137257827", (EngineKind.OPENSEARCH, Version(3, 4, 0))),
        (None, None),
        ("", None),
        ("-1", None),
        ("new", None),
    ],
)
def test_parse_index_created_version(version_id: object, expected: object) -> None:
    assert parsers.parse_index_version(version_id) == expected


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_settings_voting_and_snapshots(cluster: str) -> None:
    settings = parsers.parse_cluster_settings(load_response(cluster, "settings"))
    assert settings.persistent == {"cluster.routing.allocation.exclude._name": "zz,yy"}
    assert settings.transient == {"cluster.routing.allocation.node_concurrent_recoveries": "3"}
    voting = parsers.parse_voting_config(load_response(cluster, "metadata"))
    if cluster == "elasticsearch-6.8.23":
        assert voting is None
    else:
        assert voting is not None
        assert (len(voting.config_ids), voting.excluded_names) == (1, frozenset())
    (snapshot,) = snapshots.parse_snapshots(load_response(cluster, "snapshots"), "own", has_indices=True).values()
    assert (snapshot.name, snapshot.state, set(snapshot.indices), snapshot.started_at) == (
        "s1",
        "SUCCESS",
        {"books", ".dotted-x"},
        None,
    )
    assert parsers.count_running_snapshots(load_response(cluster, "running_snapshots")) == 0
    assert (parsers.count_running_snapshots({}), snapshots.parse_snapshots({}, "own")) == (0, {})


def test_only_required_setting_defaults_are_kept() -> None:
    """Cover list settings in both the 6.8 and 7+ formats, and an empty layer that the response filter dropped."""
    defaults = {
        "cluster.routing.allocation.awareness.attributes": ["zone", "rack"],
        "cluster.routing.allocation.awareness.force.zone.values": "[]",
        "cluster.max_shards_per_node": "1000",
        "discovery.zen.minimum_master_nodes": "-1",
        "indices.query.bool.max_clause_count": "1024",
    }
    seen = parsers.parse_settings_with_defaults(
        {"persistent": {"cluster.max_shards_per_node": "9"}, "defaults": defaults}
    )
    assert seen.get_effective_value("cluster.routing.allocation.awareness.attributes") == "zone,rack"
    assert seen.get_effective_value("cluster.routing.allocation.awareness.force.zone.values") == ""
    assert seen.get_effective_value("cluster.max_shards_per_node") == "9"
    assert seen.get_effective_value("discovery.zen.minimum_master_nodes") == "-1"
    assert seen.get_effective_value("indices.query.bool.max_clause_count") is None
    with pytest.raises(KeyError):
        parsers.parse_settings_with_defaults({"persistent": {}, "transient": {}})


def test_dangling_indices_are_deduplicated() -> None:
    dangling = [{"index_name": "b"}, {"index_name": "a"}, {"index_name": "b"}]
    assert parsers.parse_dangling_indices({"_nodes": {"failed": 0}, "dangling_indices": dangling}) == ("a", "b")
    assert parsers.parse_dangling_indices({}) == ()
    assert parsers.parse_dangling_indices({"_nodes": {"failed": 1}, "dangling_indices": []}) is None


def test_parse_cumulative_node_counters() -> None:
    nodes = parsers.parse_members(
        load_response("opensearch-2.19.4", "members"), load_response("opensearch-2.19.4", "nodes")
    )
    stats = {
        "indices": {
            "search": {"query_total": 5, "query_time_in_millis": 50},
            "indexing": {"index_total": 6, "index_time_in_millis": 60},
        },
        "thread_pool": {"search": {"queue": 0, "rejected": 1}, "write": {"queue": 0, "rejected": 2}},
    }
    node, other = parsers.add_load_stats(nodes, {"nodes": {nodes[0].id: stats}})
    assert (node.search_total, node.search_time_ms, node.write_total, node.write_time_ms) == (5, 50, 6, 60)
    assert (node.rejected_total, other.rejected_total) == (3, None)


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_allocation_explanations(cluster: str) -> None:
    stuck = explanations.parse_explanation(COPY, load_response(cluster, "explain_stuck"))
    assert stuck.can_move == "no"
    assert [(decision.decider, decision.verdict, decision.node) for decision in stuck.decisions] == [
        ("filter", "NO", "n1"),
        ("filter", "NO", "n2"),
    ]
    assert "exclude" in stuck.decisions[0].explanation
    assert [explanations.extract_blocking_setting(decision) for decision in stuck.decisions] == [
        "cluster.routing.allocation.exclude._name",
        "index.routing.allocation.require.zone",
    ]
    unassigned = explanations.parse_explanation(COPY, load_response(cluster, "explain_unassigned"))
    assert {explanations.extract_blocking_setting(decision) for decision in unassigned.decisions} == {""}
    assert unassigned.can_move == "no"
    assert {(decision.decider, decision.node) for decision in unassigned.decisions} == {
        ("same_shard", "n1"),
        ("same_shard", "n2"),
    }
    remains = explanations.parse_explanation(COPY, load_response(cluster, "explain_remain"))
    assert "same_shard" in {decision.decider for decision in remains.decisions}


def test_allocation_explanation_for_relocating_or_initializing_copy() -> None:
    moving = explanations.parse_explanation(
        COPY, {"current_state": "relocating", "explanation": "wait until it is done"}
    )
    assert (moving.can_move, moving.decisions[0].explanation) == ("yes", "wait until it is done")
    assert explanations.parse_explanation(COPY, {"current_state": "initializing"}).can_move == "throttled"


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_parse_recoveries(cluster: str) -> None:
    recoveries = [
        recovery
        for recovery in parsers.parse_recoveries(load_response(cluster, "recoveries"))
        if recovery.index == "books"
    ]
    assert len(recoveries) == 2  # one replica per shard; the primaries have no source node
    for recovery in recoveries:
        assert {recovery.source, recovery.target} == {"n1", "n2"}
        assert recovery.done
        assert recovery.bytes > 0
        assert recovery.started_at_ms > 0


def test_in_flight_request_count_excludes_child_tasks() -> None:
    tasks = [{"id": 1}, {"id": 2, "parent_task_id": "x:1"}, {"id": 3}]
    assert parsers.count_client_requests({"tasks": tasks}) == 2
    assert parsers.count_client_requests({}) == 0
    assert parsers.count_client_requests(load_response("elasticsearch-6.8.23", "tasks")) == 1


def test_error_reason_omits_query_string() -> None:
    error = "Incorrect HTTP method for uri [/_migration/deprecations{}] and method [GET], allowed: [POST]"
    assert format_engine_error({"error": error.format("?filter_path=a%2Cb")}, "") == error.format("")


def test_error_reason_ends_with_root_cause(wording) -> None:
    cause = {"type": "b", "reason": "middle", "caused_by": {"type": "c", "reason": "the\n  root"}}
    info = {"error": {"type": "a", "reason": "outer", "caused_by": cause}}
    reason = format_engine_error(info, "x")
    assert reason == wording
    assert reason.endswith("c: the root")
    assert format_engine_error({"error": "plain"}, "x") == "plain"
    assert format_engine_error("<html>", "<html>") == "<html>"
    assert len(format_engine_error({"error": "e" * 9000}, "")) == 500


def test_started_copy_without_decision_is_not_reported_as_throttled() -> None:
    mounted = explanations.parse_explanation(COPY, load_response("opensearch-2.19.4", "explain_mounted"))
    assert mounted.can_move == "unknown"


def test_move_that_waits_for_recovery_slot_is_not_reported_as_refused() -> None:
    waiting = explanations.parse_explanation(COPY, load_response("opensearch-2.19.4", "explain_throttled"))
    assert waiting.can_move == "throttled"


def test_rollover_time_is_not_that_of_another_backing_index() -> None:
    """Elasticsearch 8.19 returns all backing indices of a data stream when it is asked for one."""
    indices = {".ds-a-000001": {"rollover_info": {"a": {"time": 5}}}, ".ds-a-000002": {}}
    assert [parsers.parse_rollover_time_ms({"metadata": {"indices": indices}}, name) for name in indices] == [5, None]
