"""Tests for parsing the responses in tests/data/engine, captured from a two-node cluster of each version.

Each cluster had the indices `books` (2 shards, 1 replica, with documents), `.dotted-x`, `shut` (closed), `lonely` (3
replicas, so two stay unassigned) and `pinned` (restricted to zone z1), a snapshot of books and .dotted-x, and two
settings from another client. Shard copy sizes come from `_cat/shards`.

These tests modify the responses. test_answers.py replays responses to the exact requests that Shardlift sends.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from shardlift.engine import calls, explain, parse, snapshots
from shardlift.engine.transport import error_reason
from shardlift.model import CopyState, EngineKind, Health, ShardCopy, Version
from shardlift.planning.safety import last_copies
from tests.support.clusters.recorded_responses import asked

DATA = Path(__file__).parents[2] / "data" / "engine"
CLUSTERS = sorted(path.name for path in DATA.iterdir())
COPY = ShardCopy("books", 0, True, CopyState.STARTED, "n1")


def read(cluster: str, name: str) -> dict:
    return json.loads((DATA / cluster / f"{name}.json").read_text("utf-8"))


def kind_and_version(cluster: str) -> tuple[EngineKind, Version]:
    kind, _, version = cluster.partition("-")
    return EngineKind(kind), Version.parse(version)


def test_all_lines_were_captured() -> None:
    majors = {(kind, version.major) for kind, version in map(kind_and_version, CLUSTERS)}
    elastic, open_search = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
    assert majors == {(elastic, 6), (elastic, 7), (elastic, 8), (open_search, 1), (open_search, 2), (open_search, 3)}


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_health(cluster: str) -> None:
    health = parse.health(read(cluster, "health"))
    assert (health.status, health.nodes, health.timed_out) == (Health.YELLOW, 2, True)
    assert (health.relocating, health.initializing, health.unassigned) == (0, 0, 2)
    assert health.stable


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_members_with_load(cluster: str) -> None:
    nodes = parse.members(read(cluster, "members"), read(cluster, "nodes"))
    nodes = parse.with_processors(parse.with_load(nodes, read(cluster, "stats")), read(cluster, "nodes"))
    assert [node.name for node in nodes] == ["n1", "n2"]
    for node in nodes:
        assert (node.engine, node.version) == kind_and_version(cluster)
        assert node.id != node.ephemeral_id
        assert node.attributes["zone"] == f"z{node.name[1]}"
        assert node.address == f"127.0.9.{node.name[1]}:9850"
        assert node.holds_data
        assert node.master_eligible
        assert node.started_at_ms
        assert node.disk_total_bytes
        assert node.disk_available_bytes
        assert node.heap_used_percent
        assert node.cpu_percent is not None
        assert node.load_1m
        assert (node.processors, node.search_queue, node.write_queue) == (2, 0, 0)
    assert parse.elected(read(cluster, "members")) in {"n1", "n2"}
    assert parse.versions(read(cluster, "nodes")) == {kind_and_version(cluster)[1]}


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_we_read_every_field_that_we_request_of_nodes(cluster: str) -> None:
    """Without filtering, the response for a thousand nodes is tens of megabytes."""
    state, info = read(cluster, "members"), read(cluster, "nodes")
    for at, node in enumerate(info["nodes"].values()):
        node["plugins"] = [{"name": "analysis-icu", "version": "1", "description": "words"}] * at
        node["modules"] = [{"name": f"module-{at}", "description": "words"} for at in range(60)]
    less_state, less_info = asked(calls.MEMBERS, state), asked(calls.NODES, info)
    assert parse.members(less_state, less_info) == parse.members(state, info)
    assert parse.elected(less_state) == parse.elected(state)
    assert len(json.dumps(less_info)) < len(json.dumps(info)) / 5


def test_a_member_without_roles_has_none() -> None:
    info = read("opensearch-2.19.4", "nodes")
    next(iter(info["nodes"].values()))["roles"] = []
    state = read("opensearch-2.19.4", "members")
    assert parse.members(state, asked(calls.NODES, info)) == parse.members(state, info)


def test_a_node_that_did_not_answer_is_omitted() -> None:
    info = read("opensearch-2.19.4", "nodes")
    info["nodes"] = dict(list(info["nodes"].items())[:1])
    assert len(parse.members(read("opensearch-2.19.4", "members"), info)) == 1


def test_figures_that_are_missing_or_minus_one_stay_unknown() -> None:
    nodes = parse.members(read("opensearch-2.19.4", "members"), read("opensearch-2.19.4", "nodes"))
    odd = {"process": {"cpu": {"percent": -1}}, "os": {"cpu": {}}, "thread_pool": None}
    first, second = parse.with_load(nodes, {"nodes": {nodes[0].id: odd}})
    assert (first.cpu_percent, first.load_1m, first.search_queue, first.disk_total_bytes) == (None, None, None, None)
    assert second.heap_used_percent is None


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_copies_and_sizes(cluster: str) -> None:
    routing = read(cluster, "routing")
    copies = parse.copies(routing)
    ids = {name: node_id for node_id, name in parse.node_names(routing).items()}
    copies = parse.with_sizes(copies, ids, parse.sizes(read(cluster, "stats")))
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


def test_an_imported_archive_counts_as_an_index_of_the_version_that_imported_it() -> None:
    settings = {"index.version.created": "5061699", "index.version.compatibility": "8190099"}
    body = {"settings": {**settings, "index.number_of_shards": "1", "index.number_of_replicas": "0"}, "state": "open"}
    (found,) = parse.indices({"metadata": {"indices": {"old": body}}})
    assert (found.created_by, found.created_on) == (EngineKind.ELASTICSEARCH, Version(8, 19, 0))


def test_a_copy_for_searches_alone_is_no_second_copy() -> None:
    """OpenSearch never promotes a search-only replica, so the index turns red if the primary's node stops."""
    entries = [
        {"primary": True, "state": "STARTED", "node": "i1", "searchOnly": False},
        {"primary": False, "state": "STARTED", "node": "i2", "searchOnly": True},
    ]
    state = {
        "nodes": {"i1": {"name": "n1"}, "i2": {"name": "n2"}},
        "routing_table": {"indices": {"books": {"shards": {"0": entries}}}},
    }
    assert last_copies(parse.copies(state), {"n1"}) == {("books", 0)}


def test_a_cluster_without_indices_has_no_copies() -> None:
    assert parse.copies({"nodes": {}}) == ()
    assert parse.indices({}) == ()


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_indices(cluster: str) -> None:
    indices = {index.name: index for index in parse.indices(read(cluster, "metadata"))}
    assert {"books", ".dotted-x", "shut", "lonely", "pinned"} <= set(indices)
    books = indices["books"]
    assert (books.primaries, books.replicas, books.closed) == (2, 1, False)
    assert indices["shut"].closed
    kind, version = kind_and_version(cluster)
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
def test_created_versions(version_id: object, expected: object) -> None:
    assert parse.created(version_id) == expected


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_settings_voting_and_snapshots(cluster: str) -> None:
    settings = parse.settings(read(cluster, "settings"))
    assert settings.persistent == {"cluster.routing.allocation.exclude._name": "zz,yy"}
    assert settings.transient == {"cluster.routing.allocation.node_concurrent_recoveries": "3"}
    voting = parse.voting(read(cluster, "metadata"))
    if cluster == "elasticsearch-6.8.23":
        assert voting is None
    else:
        assert voting is not None
        assert (len(voting.config_ids), voting.excluded_names) == (1, frozenset())
    (one,) = snapshots.listed(read(cluster, "snapshots")).values()
    assert (one.name, one.state, set(one.indices), one.started_at) == ("s1", "SUCCESS", {"books", ".dotted-x"}, None)
    assert parse.running_snapshots(read(cluster, "running_snapshots")) == 0
    assert (parse.running_snapshots({}), snapshots.listed({})) == (0, {})


def test_settings_have_only_the_defaults_that_we_need() -> None:
    """Cover list settings in both the 6.8 and 7+ formats, and an empty layer that the response filter dropped."""
    defaults = {
        "cluster.routing.allocation.awareness.attributes": ["zone", "rack"],
        "cluster.routing.allocation.awareness.force.zone.values": "[]",
        "cluster.max_shards_per_node": "1000",
        "discovery.zen.minimum_master_nodes": "-1",
        "indices.query.bool.max_clause_count": "1024",
    }
    seen = parse.all_settings({"persistent": {"cluster.max_shards_per_node": "9"}, "defaults": defaults})
    assert seen.effective("cluster.routing.allocation.awareness.attributes") == "zone,rack"
    assert seen.effective("cluster.routing.allocation.awareness.force.zone.values") == ""
    assert seen.effective("cluster.max_shards_per_node") == "9"
    assert seen.effective("discovery.zen.minimum_master_nodes") == "-1"
    assert seen.effective("indices.query.bool.max_clause_count") is None
    with pytest.raises(KeyError):
        parse.all_settings({"persistent": {}, "transient": {}})


def test_dangling_indices_are_named_once() -> None:
    found = [{"index_name": "b"}, {"index_name": "a"}, {"index_name": "b"}]
    assert parse.dangling({"_nodes": {"failed": 0}, "dangling_indices": found}) == ("a", "b")
    assert parse.dangling({}) == ()
    assert parse.dangling({"_nodes": {"failed": 1}, "dangling_indices": []}) is None


def test_counters_that_only_grow() -> None:
    nodes = parse.members(read("opensearch-2.19.4", "members"), read("opensearch-2.19.4", "nodes"))
    stats = {
        "indices": {
            "search": {"query_total": 5, "query_time_in_millis": 50},
            "indexing": {"index_total": 6, "index_time_in_millis": 60},
        },
        "thread_pool": {"search": {"queue": 0, "rejected": 1}, "write": {"queue": 0, "rejected": 2}},
    }
    one, other = parse.with_load(nodes, {"nodes": {nodes[0].id: stats}})
    assert (one.search_total, one.search_time_ms, one.write_total, one.write_time_ms) == (5, 50, 6, 60)
    assert (one.rejected_total, other.rejected_total) == (3, None)


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_explanations(cluster: str) -> None:
    stuck = explain.explanation(COPY, read(cluster, "explain_stuck"))
    assert stuck.can_move == "no"
    assert [(word.decider, word.verdict, word.node) for word in stuck.decisions] == [
        ("filter", "NO", "n1"),
        ("filter", "NO", "n2"),
    ]
    assert "exclude" in stuck.decisions[0].explanation
    assert [explain.setting_behind(word) for word in stuck.decisions] == [
        "cluster.routing.allocation.exclude._name",
        "index.routing.allocation.require.zone",
    ]
    unassigned = explain.explanation(COPY, read(cluster, "explain_unassigned"))
    assert {explain.setting_behind(word) for word in unassigned.decisions} == {""}
    assert unassigned.can_move == "no"
    assert {(word.decider, word.node) for word in unassigned.decisions} == {("same_shard", "n1"), ("same_shard", "n2")}
    remains = explain.explanation(COPY, read(cluster, "explain_remain"))
    assert "same_shard" in {word.decider for word in remains.decisions}


def test_the_explanation_of_a_moving_copy_says_that_it_moves() -> None:
    moving = explain.explanation(COPY, {"current_state": "relocating", "explanation": "wait until it is done"})
    assert (moving.can_move, moving.decisions[0].explanation) == ("yes", "wait until it is done")
    assert explain.explanation(COPY, {"current_state": "initializing"}).can_move == "throttled"


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_recoveries(cluster: str) -> None:
    found = [recovery for recovery in parse.recoveries(read(cluster, "recoveries")) if recovery.index == "books"]
    assert len(found) == 2  # one replica per shard; the primaries have no source node
    for recovery in found:
        assert {recovery.source, recovery.target} == {"n1", "n2"}
        assert recovery.done
        assert recovery.bytes > 0
        assert recovery.started_at_ms > 0


def test_only_clients_own_requests_are_in_flight() -> None:
    tasks = [{"id": 1}, {"id": 2, "parent_task_id": "x:1"}, {"id": 3}]
    assert parse.client_requests({"tasks": tasks}) == 2
    assert parse.client_requests({}) == 0
    assert parse.client_requests(read("elasticsearch-6.8.23", "tasks")) == 1


def test_the_reason_of_an_error_ends_with_the_innermost_cause() -> None:
    cause = {"type": "b", "reason": "middle", "caused_by": {"type": "c", "reason": "the\n  root"}}
    info = {"error": {"type": "a", "reason": "outer", "caused_by": cause}}
    assert error_reason(info, "x") == "a: outer, caused by c: the root"
    assert error_reason({"error": "plain"}, "x") == "plain"
    assert error_reason("<html>", "<html>") == "<html>"
    assert len(error_reason({"error": "e" * 9000}, "")) == 500
