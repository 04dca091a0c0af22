"""Tests for the requests that `RestEngine` sends to each version, and for observations when some requests fail."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import pytest

from shardlift.engine.clients import open_engine
from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError, SameNameError
from shardlift.model import CopyState, Health, InstanceType, Node, ObservedBackup, ShardCopy, SnapshotState
from tests.support.clusters.engine_servers import RESET, FakeNode, FakeResponse, ReceivedRequest, serve_nodes
from tests.support.clusters.recorded_responses import DATA, LATER_MS, replay_responses

REFUSED = FakeResponse(403, {"error": {"type": "security_exception", "reason": "no"}, "status": 403})


@asynccontextmanager
async def open_recorded_engine(
    cluster: str = "opensearch-2.19.4", overrides: dict[str, FakeResponse] | None = None
) -> AsyncIterator[tuple[RestEngine, FakeNode]]:
    node = FakeNode(replay_responses(cluster, overrides))
    async with serve_nodes(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=60)) as engine:
        yield engine, node


@pytest.mark.parametrize("cluster", ["opensearch-2.19.4", "elasticsearch-6.8.23", "elasticsearch-7.10.2"])
async def test_observe_returns_complete_cluster_state(cluster: str) -> None:
    async with open_recorded_engine(cluster) as (engine, _node):
        observation = await engine.observe(backups=True)
    assert observation.health.status is Health.YELLOW
    assert [node.name for node in observation.nodes] == ["n1", "n2"]
    assert all(node.disk_total_bytes and node.processors for node in observation.nodes)
    assert observation.elected_master in {"n1", "n2"}
    assert {copy.index for copy in observation.shards} >= {"books", ".dotted-x", "lonely"}
    assert all(copy.size_bytes for copy in observation.shards if copy.index == "books")
    assert {index.name for index in observation.indices} >= {"books", "shut"}
    assert observation.settings.get_effective_value("cluster.routing.allocation.exclude._name") == "zz,yy"
    assert (observation.voting is None) == cluster.startswith("elasticsearch-6")
    assert (observation.running_snapshots, observation.snapshotted_indices) == (0, {"books", ".dotted-x"})
    assert observation.backups["books"] == ObservedBackup("s1", datetime.fromtimestamp(LATER_MS / 1000, UTC), "r1")
    assert observation.settings.get_effective_value("cluster.routing.allocation.disk.watermark.low") == "85%"
    assert observation.settings.get_effective_value("cluster.routing.allocation.awareness.attributes") == ""
    assert "cluster.name" not in observation.settings.defaults
    assert observation.running_operations == ("indices:data/write/reindex (task x:7)",)
    assert observation.dangling == (None if cluster == "elasticsearch-6.8.23" else ("ghost",))


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        (FakeResponse(200, {"nodes": {"x": {"version": "1.3.20"}}}), {"n1": "1.3.20", "n2": "7.10.2"}),
        (REFUSED, {"n2": "7.10.2"}),  # n1 is a member, but its version is unknown
    ],
)
async def test_opensearch_node_in_elasticsearch_cluster_is_queried_directly(
    own: FakeResponse, expected: dict[str, str]
) -> None:
    """Elasticsearch 7.10.2 reports an OpenSearch 1.3.20 node in its cluster as 7.10.2 (observed on real nodes)."""
    opensearch_node = FakeNode(replay_responses("elasticsearch-7.10.2", {"GET /_nodes/_local": own}))
    es_reply = FakeResponse(200, {"nodes": {"y": {"version": "7.10.2"}}})
    es_node = FakeNode(replay_responses("elasticsearch-7.10.2", {"GET /_nodes/_local": es_reply}))
    async with (
        serve_nodes(opensearch_node, es_node) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        assert {node.name: str(node.version) for node in await engine.fetch_nodes()} == expected


async def test_expired_license_is_not_reported_as_missing_role() -> None:
    reason = "current license is non-compliant for [security]"
    expired = FakeResponse(403, {"error": {"type": "security_exception", "reason": reason}, "status": 403})
    async with open_recorded_engine(overrides={"GET /_cluster/health": expired}) as (engine, _node):
        with pytest.raises(EngineError) as raised:
            await engine.observe()
    assert (raised.value.connection_problem, "GET _license" in raised.value.remedy) == ("license", True)


async def test_failed_optional_requests_leave_observation_fields_unset() -> None:
    missing = ("GET /_nodes/stats", "GET /_snapshot", "GET /_tasks", "GET /_dangling")
    async with open_recorded_engine(overrides=dict.fromkeys(missing, REFUSED)) as (engine, _node):
        observation = await engine.observe(backups=True)
    assert {(node.disk_total_bytes, node.write_queue) for node in observation.nodes} == {(None, None)}
    assert {copy.size_bytes for copy in observation.shards} == {None}
    assert (observation.running_snapshots, observation.snapshotted_indices) == (None, None)
    assert (observation.running_operations, observation.dangling, observation.backups) == (None, None, {})


# Responses from real 2.19.4 and 8.19.0 nodes, and one from Elastic's documentation for a build that is not available.
TEMPLATES = {
    "templates": {"l1": {"settings": {"index.store.hybrid.mmap.extensions": ["dvd"]}}},
    "component_template": {
        "component_template": {
            "c1": {"template": {"settings": {"index": {"store": {"hybrid": {"mmap": {"extensions": ["dvd"]}}}}}}}
        }
    },
    "index_template": {
        "index_template": {
            "t1": {"template": {"settings": {"index": {"number_of_replicas": "0"}}}},
            "v1": {"template": {"mappings": {"properties": {"v": {"method": {"engine": "nmslib"}}}}}},
        }
    },
}
HOST = {
    "name": "node-1",
    "settings": {"client.type": "node", "discovery.seed_hosts": ["127.0.0.1"]},
    "jvm": {"version": "21.0.8", "using_bundled_jdk": None, "gc_collectors": ["G1 Young Generation"]},
}
OLD_INDEX = {
    "level": "critical",
    "message": "Old index with a compatibility version < 8.0",
    "url": "https://ela.st/es-deprecation-9-index-version",
    "resolve_during_rolling_upgrade": False,
    "_meta": {"reindex_required": True},
}
TRANSIENT = {
    "level": "warning",
    "message": "Transient cluster settings are deprecated",
    "url": "https://ela.st/es-deprecation-7-transient-cluster-settings",
    "details": "Use persistent settings to configure your cluster instead.",
    "resolve_during_rolling_upgrade": False,
    "_meta": {"actions": [{"action_type": "remove_settings", "objects": ["a.b"]}]},
}
FORBIDDEN = {"status": "FORBIDDEN", "message": "No permission to access REST API: User lift"}
MIGRATED = {"status": "BAD_REQUEST", "message": "Can not migrate configuration because it was already migrated."}
VALIDATE = "/_plugins/_security/api/validate"


def make_metadata_with_templates(cluster: str) -> FakeResponse:
    body = json.loads((DATA / cluster / "metadata.json").read_text("utf-8"))
    return FakeResponse(200, {"metadata": body["metadata"] | TEMPLATES})


@pytest.mark.parametrize(
    ("answer", "old", "unread"),
    [
        (FakeResponse(400, MIGRATED), False, None),
        (FakeResponse(200, {"status": "OK", "message": "OK."}), True, None),
        (FakeResponse(403, FORBIDDEN), None, "No permission to access REST API"),
        (FakeResponse(400, {"message": "Error processing configuration"}), None, "unexpected response"),
    ],
)
async def test_observe_upgrade_readiness_on_opensearch(
    answer: FakeResponse, old: bool | None, unread: str | None
) -> None:
    nodes = json.loads((DATA / "opensearch-2.19.4" / "nodes.json").read_text("utf-8"))
    for node in nodes["nodes"].values():
        node["plugins"] = [{"name": "opensearch-security", "version": "2.19.4.0"}]
    overrides = {
        "GET /_cluster/state/metadata": make_metadata_with_templates("opensearch-2.19.4"),
        "GET /_nodes/settings,jvm": FakeResponse(200, {"nodes": {"x": HOST}}),
        "GET /_nodes/jvm,os,plugins,settings": FakeResponse(200, nodes),
        f"GET {VALIDATE}": answer,
    }
    async with open_recorded_engine(overrides=overrides) as (engine, node):
        readiness = (await engine.observe(readiness=True)).readiness
    assert readiness is not None
    assert {template.path: dict(template.settings) for template in readiness.templates} == {
        "_template/l1": {"index.store.hybrid.mmap.extensions": "dvd"},
        "_component_template/c1": {"index.store.hybrid.mmap.extensions": "dvd"},
        "_index_template/t1": {"index.number_of_replicas": "0"},
        "_index_template/v1": {"knn_vector.method.engine": "nmslib"},
    }
    (host,) = readiness.hosts
    assert host.collectors == {"G1 Young Generation"}
    assert (host.node, host.java, host.has_custom_java, host.settings["discovery.seed_hosts"]) == (
        "node-1",
        21,
        True,
        "127.0.0.1",
    )
    assert (readiness.has_legacy_security, readiness.deprecations) == (old, None)
    assert (unread or "") in readiness.read_errors.get(VALIDATE, "")
    assert (unread is None) == (VALIDATE not in readiness.read_errors)
    assert not [request for request in node.requests if "_migration" in request.path or "_ssl" in request.path]


async def test_observe_upgrade_readiness_on_elasticsearch() -> None:
    certificate = {"path": "certs/node-1.pem", "has_private_key": True, "expiry": "2027-03-18T16:31:28.000Z"}
    ca = {"path": "certs/ca.pem", "has_private_key": False, "expiry": "2020-01-01T00:00:00.000Z"}
    clients = [{"id": 1, "agent": "python-httpx/0.28.1"}, {"id": 2}]
    overrides = {
        "GET /_cluster/state/metadata": make_metadata_with_templates("elasticsearch-7.10.2"),
        "GET /_nodes/settings,jvm": REFUSED,
        "GET /_migration/deprecations": FakeResponse(
            200, {"cluster_settings": [TRANSIENT], "index_settings": {"books": [OLD_INDEX]}, "templates": {}}
        ),
        "GET /_ssl/certificates": FakeResponse(200, [certificate, ca]),
        "GET /_nodes/_local/stats/http": FakeResponse(200, {"nodes": {"x": {"http": {"clients": clients}}}}),
    }
    async with open_recorded_engine("elasticsearch-7.10.2", overrides) as (engine, _node):
        readiness = (await engine.observe(readiness=True)).readiness
    assert readiness is not None
    assert readiness.deprecations is not None
    transient, old = readiness.deprecations
    assert (transient.group, transient.critical, transient.settings) == ("cluster_settings", False, ("a.b",))
    assert (old.subject, old.critical, old.needs_rebuild, old.resolved_by_upgrade) == ("books", True, True, False)
    assert readiness.certificate_expiry == {"certs/node-1.pem": datetime(2027, 3, 18, 16, 31, 28, tzinfo=UTC)}
    assert readiness.user_agents == {"python-httpx/0.28.1"}
    assert list(readiness.read_errors) == ["/_nodes/settings,jvm"]


async def test_cluster_state_requests_have_the_long_master_timeout() -> None:
    """The engine discards a cluster state that took longer."""
    async with open_recorded_engine() as (engine, node):
        await engine.observe()
    limits_ms = {
        request.path: int(request.params.get("master_timeout", "0").removesuffix("ms")) for request in node.requests
    }
    assert limits_ms["/_cluster/state/metadata"] == limits_ms["/_cluster/state/nodes,routing_table"] == 60_000
    assert limits_ms["/_cluster/settings"] < 60_000


async def test_safety_check_does_not_fetch_templates_or_deprecations() -> None:
    async with open_recorded_engine() as (engine, node):
        assert (await engine.observe()).readiness is None
    assert not [request for request in node.requests if "template" in request.params.get("filter_path", "")]


async def test_polled_settings_exclude_defaults() -> None:
    async with open_recorded_engine() as (engine, node):
        assert (await engine.fetch_settings()).defaults == {}
    assert "include_defaults" not in node.requests[-1].params


async def test_no_index_is_reported_as_backed_up_without_snapshot_repository() -> None:
    async with open_recorded_engine(overrides={"GET /_snapshot/_all": FakeResponse(200, {})}) as (engine, _node):
        assert (await engine.observe(backups=True)).snapshotted_indices == frozenset()


@pytest.mark.parametrize(
    "essential",
    ["GET /_cluster/health", "GET /_cluster/state", "GET /_cluster/settings", "GET /_nodes/jvm"],
)
async def test_observe_raises_if_required_request_fails(essential: str) -> None:
    async with open_recorded_engine(overrides={essential: REFUSED}) as (engine, _node):
        with pytest.raises(EngineError, match="403: security_exception: no"):
            await engine.observe()


async def test_health_waits_server_side_and_timeout_is_not_an_error() -> None:
    late = FakeResponse(408, json.loads((DATA / "opensearch-2.19.4" / "health.json").read_text("utf-8")))
    async with open_recorded_engine(overrides={"GET /_cluster/health": late}) as (engine, node):
        health = await engine.fetch_health(wait_stable=True, wait_status=Health.GREEN, wait_nodes=3)
    assert health.timed_out
    assert node.requests[-1].params.items() >= {
        ("wait_for_no_relocating_shards", "true"),
        ("wait_for_no_initializing_shards", "true"),
        ("wait_for_events", "languid"),
        ("wait_for_status", "green"),
        ("wait_for_nodes", ">=3"),
        ("timeout", "0ms"),
    }


@pytest.mark.parametrize(
    ("cluster", "request_sent"),
    [("elasticsearch-6.8.23", "POST /_flush/synced"), ("elasticsearch-7.10.2", "POST /_flush")],
)
async def test_flush_is_synced_only_on_older_versions(cluster: str, request_sent: str) -> None:
    async with open_recorded_engine(cluster, {"POST /_flush": FakeResponse(409, {"_shards": {}})}) as (engine, node):
        await engine.flush()
    assert f"{node.requests[-1].method} {node.requests[-1].path}" == request_sent


async def test_load_defaults_and_node_settings_use_separate_requests() -> None:
    nodes = {"a": {"name": "n1", "settings": {"indices.recovery.max_bytes_per_sec": "1mb"}}, "b": {"name": "n2"}}
    async with open_recorded_engine(overrides={"GET /_nodes/settings": FakeResponse(200, {"nodes": nodes})}) as (
        engine,
        node,
    ):
        assert {member.name: member.processors for member in await engine.fetch_nodes_with_load()} == {"n1": 2, "n2": 2}
        assert len(node.requests) == 3
        assert (await engine.fetch_settings()).defaults == {}
        assert "include_defaults" not in node.requests[-1].params
        watermark = "cluster.routing.allocation.disk.watermark.low"
        assert (await engine.fetch_settings(defaults=True)).get_effective_value(watermark) == "85%"
        assert await engine.fetch_node_setting("indices.recovery.max_bytes_per_sec") == {"n1": "1mb", "n2": None}
        assert node.requests[-1].params["flat_settings"] == "true"


async def test_voting_exclusions_are_skipped_on_elasticsearch_6() -> None:
    async with open_recorded_engine("elasticsearch-6.8.23") as (engine, node):
        assert await engine.exclude_from_voting("n1") is False
        await engine.clear_voting_exclusions()
    assert {request.method for request in node.requests} == {"GET"}


@pytest.mark.parametrize(
    ("version", "path", "named"),
    [
        ("7.5.2", "/_cluster/voting_config_exclusions/a%2Fb", None),
        ("7.10.2", "/_cluster/voting_config_exclusions", "a/b"),
        ("3.4.0", "/_cluster/voting_config_exclusions", "a/b"),
    ],
)
async def test_voting_exclusion_uses_api_of_oldest_node(version: str, path: str, named: str | None) -> None:
    versions = FakeResponse(200, {"nodes": {"x": {"version": version}, "y": {"version": "8.19.0"}}})
    async with open_recorded_engine(overrides={"GET /_nodes/_all": versions}) as (engine, node):
        assert await engine.exclude_from_voting("a/b") is True
        await engine.clear_voting_exclusions()
    excluded, cleared = node.requests[1], node.requests[-1]
    assert (excluded.method, excluded.path, excluded.params.get("node_names")) == ("POST", path, named)
    assert (cleared.method, cleared.params) == ("DELETE", {"wait_for_removal": "false"})


async def test_voting_exclusion_uses_node_id_if_name_contains_comma(wording) -> None:
    members = json.loads((DATA / "opensearch-2.19.4" / "members.json").read_text("utf-8"))
    node_id, node = next(iter(members["nodes"].items()))
    node["name"] = "a, rack 1"
    async with open_recorded_engine(
        overrides={"GET /_cluster/state/master_node,nodes": FakeResponse(200, members)}
    ) as (engine, fake):
        assert await engine.exclude_from_voting("a, rack 1") is True
        with pytest.raises(EngineError) as raised:
            await engine.exclude_from_voting("a, b")
        assert raised.value.message == wording
    (request,) = [received for received in fake.requests if received.method == "POST"]
    assert (request.params.get("node_ids"), request.params.get("node_names")) == (node_id, None)


async def test_duplicate_node_names_raise_error() -> None:
    members = json.loads((DATA / "opensearch-2.19.4" / "members.json").read_text("utf-8"))
    for node in members["nodes"].values():
        node["name"] = "search"
    async with open_recorded_engine(
        overrides={"GET /_cluster/state/master_node,nodes": FakeResponse(200, members)}
    ) as (engine, _fake):
        with pytest.raises(SameNameError, match="search"):
            await engine.observe()


async def test_put_setting_sends_null_to_given_layer() -> None:
    async with open_recorded_engine() as (engine, node):
        await engine.put_setting("transient", "a.b", None)
    assert (node.requests[-1].method, node.requests[-1].body) == ("PUT", {"transient": {"a.b": None}})


@pytest.mark.parametrize(
    ("state", "node_name", "expected"),
    [(CopyState.STARTED, "n1", {"current_node": "n1"}), (CopyState.UNASSIGNED, None, {})],
)
async def test_explain_sends_current_node_only_for_assigned_copy(
    state: CopyState, node_name: str | None, expected: dict[str, str]
) -> None:
    async with open_recorded_engine() as (engine, node):
        explanation = await engine.explain_allocation(ShardCopy("pinned", 0, True, state, node_name))
    assert node.requests[-1].body == {"index": "pinned", "shard": 0, "primary": True, **expected}
    assert (explanation.index, explanation.can_move) == ("pinned", "no")


@pytest.mark.parametrize(("cluster", "wildcards"), [("elasticsearch-6.8.23", None), ("opensearch-2.19.4", "all")])
async def test_recoveries_include_hidden_indices_if_supported(cluster: str, wildcards: str | None) -> None:
    async with open_recorded_engine(cluster) as (engine, node):
        assert len(await engine.fetch_recoveries()) >= 2
        await engine.fetch_recoveries()
    assert node.requests[-1].params.get("expand_wildcards") == wildcards


async def test_in_flight_request_count_is_fetched_from_node_itself() -> None:
    async with open_recorded_engine() as (engine, node):
        assert (
            await engine.count_in_flight_requests("n1") == 1
        )  # the capture includes the listing task, which a real filter omits
    assert node.requests[-1].params["nodes"] == "_local"


async def test_open_engine_accepts_cluster_nodes() -> None:
    node = Node("i", "c", "n1", InstanceType.ESS, (), "a", "127.0.0.1", 1, 2, "image")
    engine = open_engine([node])
    try:
        assert await engine.is_reachable("n1") is False
    finally:
        await engine.close()


async def test_snapshots_are_taken_listed_and_deleted(wording) -> None:
    entry = {
        "snapshot": "s1",
        "state": "PARTIAL",
        "indices": ["books"],
        "start_time_in_millis": 1000,
        "end_time_in_millis": 2000,
        "shards": {"total": 3, "failed": 1},
    }
    running = {"snapshot": "s2", "state": "IN_PROGRESS", "indices": [], "start_time_in_millis": 3000}
    duplicate = {
        "error": {"type": "invalid_snapshot_name_exception", "reason": "snapshot with the same name already exists"}
    }
    overrides = {
        "GET /_snapshot/mine/": FakeResponse(200, {"snapshots": [entry, running]}),
        "GET /_cluster/state/metadata/books": FakeResponse(
            200, {"metadata": {"indices": {"books": {"state": "open"}}}}
        ),
        "GET /_cluster/state/metadata/data*": FakeResponse(200, {}),
        "GET /_snapshot/none/_all": FakeResponse(404, {"error": {"type": "repository_missing_exception"}}),
        "PUT /_snapshot/mine/s1": FakeResponse(400, duplicate),  # the response to a duplicate request
        "PUT /_snapshot/mine/bad": FakeResponse(
            400, {"error": {"type": "invalid_snapshot_name_exception", "reason": "no"}}
        ),
        "PUT /_snapshot/mine": FakeResponse(500, {"error": {"type": "repository_exception", "reason": "path.repo"}}),
        "DELETE /_snapshot/mine/s1": FakeResponse(404, {"error": {"type": "snapshot_missing_exception"}}),
    }
    async with open_recorded_engine(overrides=overrides) as (engine, node):
        first, second = await engine.list_snapshots("mine")
        assert (first.state, first.shards, first.failed_shards) == (SnapshotState.PARTIAL, 3, 1)
        assert (first.started_at, first.ended_at) == (datetime.fromtimestamp(1, UTC), datetime.fromtimestamp(2, UTC))
        assert (second.state, second.ended_at) == (SnapshotState.RUNNING, None)
        assert await engine.list_snapshots("none") == ()
        await engine.take_snapshot("mine", "s1", "books")
        await engine.delete_snapshot("mine", "s1")
        with pytest.raises(EngineError) as raised:
            await engine.take_snapshot("mine", "s1", "data*")
        assert raised.value.message == wording
        assert "data*" in raised.value.message
        with pytest.raises(EngineError, match="invalid_snapshot_name"):
            await engine.take_snapshot("mine", "bad", "*")
        with pytest.raises(EngineError, match=r"path\.repo"):
            await engine.add_repository("mine", {"location": "/x"})
        assert [request.path for request in node.requests].count("/_snapshot/mine") == 1, (
            "other nodes would return the same response"
        )


async def test_retried_rollover_does_not_create_second_index() -> None:
    rollovers: list[str] = []

    def respond(request: ReceivedRequest) -> FakeResponse:
        if request.method == "POST":
            rollovers.append(request.path)
            return RESET
        info = {"metadata": {"indices": {"logs-1": {"rollover_info": {"logs": {"time": 7}}}}}}
        return FakeResponse(200, info if rollovers else {})

    async with (
        serve_nodes(FakeNode(respond), FakeNode(respond)) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=60)) as engine,
    ):
        with pytest.raises(EngineError) as lost:
            await engine.indices.rollover("logs", "logs-1")
        assert lost.value.is_retryable
        await engine.indices.rollover("logs", "logs-1")
    assert rollovers == ["/logs/_rollover"]
