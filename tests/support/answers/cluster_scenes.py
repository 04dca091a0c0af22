"""Test scenarios for nodes, settings, shards and master voting."""

import re
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

from shardlift.engine import calls, parsers
from shardlift.engine.access import fetch_cluster_name
from shardlift.engine.authentication import build_security_config_call, parse_domains
from shardlift.engine.explanations import extract_blocking_setting
from shardlift.engine.node_probes import is_expected_node
from shardlift.engine.readiness import INGEST, count_ingested_documents, count_long_lived_searches
from shardlift.errors import EngineError
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    EXCLUDE_NAME,
    CopyState,
    EngineKind,
    Health,
    Move,
    Observation,
    Version,
)
from shardlift.model.authentication import AuthenticationMethod
from tests.support.answers.recording import ADMIN, READER, UPGRADER
from tests.support.answers.scene_context import SceneContext

RECOVERY_RATE = "indices.recovery.max_bytes_per_sec"
REQUIRE_NAME = "index.routing.allocation.require._name"


async def scene_overview(stage: SceneContext) -> None:
    """Read all inputs of a check from a cluster with templates and closed, hidden, unassigned and dangling indices."""
    facts = stage.facts
    await stage.create_index("books", {"number_of_shards": 2, "number_of_replicas": 1}, pages=2)
    await stage.create_index("lonely", {"number_of_replicas": 3})
    await stage.create_index(
        ".hidden", {"index.query.default_field": ["x"], **({"hidden": True} if facts.is_at_least("7.7.0") else {})}
    )
    await stage.create_index("shut", {"number_of_replicas": 1})
    await stage.send_request("POST shut/_close")
    await stage.send_request("PUT _template/old", {"index_patterns": ["old-*"], "settings": {"refresh_interval": "7s"}})
    if not facts.is_at_least("7.0.0"):
        dates = [{"all": {"match": "*_at", "mapping": {"type": "date", "format": "YYYY"}}}]
        await stage.send_request(
            "PUT _template/dates", {"index_patterns": ["d-*"], "mappings": {"_doc": {"dynamic_templates": dates}}}
        )
    if facts.is_at_least("7.9.0"):
        template = {"settings": {"number_of_replicas": 2}}
        await stage.send_request("PUT _component_template/part", {"template": template})
        await stage.send_request("PUT _index_template/new", {"index_patterns": ["new-*"], "template": template})
        vectors = {"mappings": {"_meta": {"v": {"method": {"engine": "nmslib"}}}}}  # a real field needs the k-NN plugin
        await stage.send_request("PUT _index_template/vectors", {"index_patterns": ["v-*"], "template": vectors})
        await stage.send_request("PUT _template/vectors", {"index_patterns": ["w-*"], **vectors})
        await stage.create_index("ghost", {})
        await stage.make_dangling_index("ghost")
    await stage.put_setting(EXCLUDE_NAME, "zz,yy")
    await stage.put_setting("cluster.routing.allocation.node_concurrent_recoveries", "3", "transient")
    await stage.send_request("GET books/_search")
    await stage.wait_until_stable()
    observed = await stage.reader.observe(readiness=True)
    _assert_nodes(stage, observed)
    _assert_indices(stage, observed)
    _assert_readiness(stage, observed)
    assert (observed.health.status, observed.health.nodes) == (Health.YELLOW, 2)
    assert (observed.health.unassigned, observed.health.is_stable, observed.health.timed_out) == (2, True, False)
    assert observed.settings.persistent == {EXCLUDE_NAME: "zz,yy"}
    assert observed.settings.transient == {"cluster.routing.allocation.node_concurrent_recoveries": "3"}
    assert observed.settings.get_effective_value("cluster.routing.allocation.disk.watermark.low") == "85%"
    assert observed.settings.get_effective_value("cluster.max_shards_per_node") == "1000"
    assert (
        observed.settings.get_effective_value(AWARENESS_ATTRIBUTES),
        observed.settings.get_effective_value(RECOVERY_RATE),
    ) == ("rack", "50mb")
    assert observed.dangling == (("ghost",) if facts.is_at_least("7.9.0") else None)
    assert (
        observed.running_snapshots,
        observed.running_operations,
        observed.shutdown_nodes,
        observed.active_features,
    ) == (
        0,
        (),
        frozenset(),
        frozenset(),
    )


async def scene_data_mounts(stage: SceneContext) -> None:
    assert await stage.reader._fetch(calls.JVM_ARGUMENTS, parsers.detect_container_nodes) == frozenset()
    mounts = await stage.reader._fetch(calls.MOUNTS, parsers.parse_data_mounts)
    assert mounts.keys() == {stage.a, stage.b}
    for (mount,) in mounts.values():
        assert mount.path.startswith(mount.mount_point)
        assert (mount.mount_point[0], "(" in mount.mount_point, mount.file_system.isalnum()) == ("/", False, True)


async def scene_ingest_statistics(stage: SceneContext) -> None:
    """These archives have no ingest processors. long/engines/test_node_roles.py counts real documents."""
    assert await stage.reader._fetch(INGEST, count_ingested_documents) == 0


def _assert_nodes(stage: SceneContext, observed: Observation) -> None:
    assert ({node.name for node in observed.nodes}, observed.elected_master) == ({stage.a, stage.b}, stage.a)
    for node in observed.nodes:
        assert (node.engine, node.version, node.is_prerelease) == (stage.facts.engine, stage.facts.version, False)
        assert len(node.id) == len(node.ephemeral_id) == 22
        assert node.id != node.ephemeral_id
        assert node.address.startswith("127.")
        assert node.attributes["rack"] == f"rack-of-{node.name}"
        assert (node.is_data_node, node.is_master_eligible) == (True, True)
        assert node.installed_as in {"zip", "tar", "integ_test_zip"}
        assert (node.started_at_ms or 0) > 1.7e12
        assert (node.disk_total_bytes or 0) > (node.disk_available_bytes or 0) > 0
        assert 0 < (node.heap_used_percent or 0) <= 100
        assert (node.write_total or 0) >= 20, "it has a copy of each shard of books"
        assert node.rejected_total == 0
        figures = (node.cpu_percent, node.load_1m, node.processors, node.search_queue, node.write_queue)
        assert None not in (*figures, node.search_time_ms, node.write_time_ms)
        if stage.facts.secured and node.engine is EngineKind.OPENSEARCH:
            assert [(plugin.name, plugin.version) for plugin in node.plugins] == [
                ("opensearch-security", f"{node.version}.0")
            ]
    assert sum(node.search_total or 0 for node in observed.nodes) >= 2
    if stage.facts.is_at_least("7.0.0"):
        assert observed.voting is not None
        assert observed.voting.config_ids == {observed.members[stage.a].id}
        assert not observed.voting.excluded_names
    else:
        assert observed.voting is None


def _assert_indices(stage: SceneContext, observed: Observation) -> None:
    facts, indices = stage.facts, {index.name: index for index in observed.indices}
    books = indices["books"]
    assert (books.primaries, books.replicas, books.closed, books.system) == (2, 1, False, False)
    # Newer Elasticsearch releases report an index format number, which only identifies the major version.
    created_on = Version(facts.version.major, 0, 0) if facts.is_at_least("8.9.0", None) else facts.version
    assert (books.created_by, books.created_on) == (facts.engine, created_on)
    assert indices["shut"].closed
    assert all(index.system for name, index in indices.items() if name.startswith(".security"))
    assert "index.query.default_field" not in indices[".hidden"].settings, "the request filters out this setting"
    copies = [copy for copy in observed.shards if copy.index == "books"]
    assert [(copy.shard, copy.primary) for copy in copies] == [(0, True), (0, False), (1, True), (1, False)]
    assert Counter(copy.node for copy in copies) == {stage.a: 2, stage.b: 2}
    assert all(copy.state is CopyState.STARTED and copy.size_bytes and not copy.search_only for copy in copies)
    missing = [copy for copy in observed.shards if copy.state is CopyState.UNASSIGNED]
    assert [(copy.index, copy.node, copy.unassigned_reason) for copy in missing] == [
        ("lonely", None, "INDEX_CREATED")
    ] * 2
    counts = Counter(copy.index for copy in observed.shards)
    assert (counts[".hidden"], counts["shut"]) == (1, 2 if facts.is_at_least("7.2.0") else 0)


def _assert_readiness(stage: SceneContext, observed: Observation) -> None:
    facts, readiness = stage.facts, observed.readiness
    assert readiness is not None
    templates = {template.path: template.settings for template in readiness.templates}
    assert templates["_template/old"] == {"index.refresh_interval": "7s"}
    definitions = {template.path: template for template in readiness.template_definitions or ()}
    assert definitions["_template/old"].settings == {"index.refresh_interval": "7s"}
    assert definitions["_template/old"].is_complete is facts.is_at_least("7.0.0")
    if facts.is_at_least("7.9.0"):
        assert definitions["_component_template/part"].settings == {"index.number_of_replicas": "2"}
        assert [*definitions["_template/vectors"].mappings] == [*definitions["_index_template/vectors"].mappings]
        assert (
            templates["_component_template/part"]
            == templates["_index_template/new"]
            == {"index.number_of_replicas": "2"}
        )
        for path in ("_template/vectors", "_index_template/vectors"):
            assert templates[path] == {"knn_vector.method.engine": "nmslib"}
    assert [host.node for host in readiness.hosts] == sorted((stage.a, stage.b))
    for host in readiness.hosts:
        assert host.settings["node.attr.rack"] == f"rack-of-{host.node}"
        assert 11 <= (host.java or 0) < 40
        assert host.collectors
    if facts.is_at_least("7.13.0", None):
        assert "shardlift" in readiness.user_agents
    if facts.is_at_least("7.0.0", None) and facts.secured:
        ((path, end),) = readiness.certificate_expiry.items()
        assert path == f"certs/{stage.a}.pem"
        started = datetime.fromtimestamp((observed.nodes[0].started_at_ms or 0) / 1000, UTC)
        assert timedelta(days=89) < end - started < timedelta(days=91)
    refused = facts.secured and facts.engine is EngineKind.OPENSEARCH
    assert readiness.authentication == (None if refused else ())
    assert any(path.endswith("/securityconfig") for path in readiness.read_errors) is refused
    assert readiness.open_searches == {}
    assert (readiness.date_formats, readiness.nested_documents) == (
        {} if facts.is_at_least("7.0.0") else {"dates": ("YYYY",)},
        False,
    )


async def scene_nested_documents(stage: SceneContext) -> None:
    if stage.facts.is_at_least("0.0.0", "2.12.0"):
        return
    await stage.create_index("parts", {}, mappings={"properties": {"inner": {"type": "nested"}}})
    await stage.send_request("PUT parts/_doc/1?refresh=true", {"inner": [{"size": 1}]})
    await stage.wait_until(
        "parts/_stats/segments", lambda stats: stats["_all"]["total"]["segments"]["fixed_bit_set_memory_in_bytes"]
    )
    readiness = (await stage.reader.observe(readiness=True)).readiness
    assert readiness is not None
    assert readiness.nested_documents


async def scene_security(stage: SceneContext) -> None:
    """Read the administrator-only security configuration, and check the error for a missing privilege."""
    if not stage.facts.secured:
        return
    with pytest.raises(EngineError, match=r"the account lacks the privilege cluster:admin/settings/update$"):
        await stage.reader.put_setting("persistent", "refused", "1")
    if stage.facts.engine is EngineKind.OPENSEARCH:
        readiness = (await stage.admin.observe(readiness=True)).readiness
        assert readiness is not None
        assert readiness.has_legacy_security is False, (
            readiness.read_errors
        )  # OpenSearch 3 has neither the old format nor the route
        # The default configuration also has disabled domains for LDAP, JWT, Kerberos, proxies and certificates.
        internal = (AuthenticationMethod("basic_internal_auth_domain", "internal", internal=True),)
        assert readiness.authentication == internal
        config = await stage.transports[ADMIN].request(build_security_config_call("_opendistro"))
        assert not {"password", "signing_key", "hosts"} & set(re.findall(r"\w+", str(config)))
        for domains in config["config"]["dynamic"].values():
            for domain in domains.values():
                domain["http_enabled"] = True
        types = {"internal", "kerberos", "proxy", "jwt", "clientcert", "ldap", "ldap roles"}
        assert {method.type for method in parse_domains(config)} == types


async def scene_adoption(stage: SceneContext) -> None:
    """Read the cluster's identity and each node's reachability, address and directories."""
    reader, transport = stage.reader, stage.transports[READER]
    assert await fetch_cluster_name(transport)
    assert len(await reader.fetch_cluster_uuid() or "") == 22
    assert (await reader.is_reachable(stage.b), await reader.is_in_other_cluster(stage.b)) == (True, False)
    assert (await is_expected_node(transport, stage.b), await reader.is_reachable("nobody")) == (True, False)
    assert parsers.parse_versions(await transport.request(calls.build_node_ping_call(stage.b))) == {stage.facts.version}
    assert parsers.parse_versions(await transport.request(calls.OWN_VERSION)) == {stage.facts.version}
    places = await reader.fetch_node_locations()
    assert places.keys() == {stage.a, stage.b}
    for address, pid, dirs in places.values():
        assert (address[:4], address.rpartition(":")[2].isdigit(), pid > 1) == ("127.", True, True)
        assert all(dirs[name].startswith(stage.facts.folder) for name in ("data", "logs", "repo"))
    assert [node.search_queue is None for node in await reader.fetch_nodes_with_load()] == [False, False]


async def scene_settings(stage: SceneContext) -> None:
    engine = stage.upgrader
    await engine.put_setting("transient", EXCLUDE_NAME, "x,y")
    assert (await engine.fetch_settings()).transient == {EXCLUDE_NAME: "x,y"}
    await engine.remove_archived_settings()
    assert (await engine.fetch_settings()).transient == {EXCLUDE_NAME: "x,y"}
    await engine.put_setting("transient", EXCLUDE_NAME, None)
    settings = await stage.reader.fetch_settings(defaults=True)
    assert (settings.transient, settings.persistent, settings.get_effective_value(AWARENESS_ATTRIBUTES)) == (
        {},
        {},
        "rack",
    )
    assert parsers.parse_file_settings(await stage.transports[READER].request(calls.MASTERS_AWARENESS)) == {
        AWARENESS_ATTRIBUTES: "rack"
    }
    assert await engine.fetch_node_setting(RECOVERY_RATE) == {stage.a: "50mb", stage.b: "50mb"}
    with pytest.raises(EngineError, match=r"returned 400: .*no\.such"):
        await engine.put_setting("persistent", "no.such", "1")
    assert await engine.fetch_active_features() == set()
    with pytest.raises(EngineError) as refused:  # the test archives lack the machine learning module
        await engine.set_upgrade_mode("ml", enabled=True)
    assert refused.value.status in {400, 404, 405}, "a task tolerates these statuses"


async def scene_explanations(stage: SceneContext) -> None:
    """Explain the allocation of shard copies that cannot move, cannot be assigned, or can remain on their node."""
    engine, a, b = stage.upgrader, stage.a, stage.b
    await stage.create_index("pinned", {REQUIRE_NAME: a})
    await stage.create_index("lonely", {"number_of_replicas": 2})
    copies = {(copy.index, copy.primary, copy.state): copy for copy in await engine.fetch_shards()}
    stays = await engine.explain_allocation(copies["lonely", True, CopyState.STARTED])
    assert stays.can_move == "no"
    assert ("same_shard", "NO") in {(decision.decider, decision.verdict) for decision in stays.decisions}
    nowhere = await engine.explain_allocation(copies["lonely", False, CopyState.UNASSIGNED])
    assert nowhere.can_move == "no"
    assert {decision.node for decision in nowhere.decisions if decision.decider == "same_shard"} == {a, b}
    late = await engine.fetch_health(wait_status=Health.GREEN, wait_nodes=2, timeout_s=0.1)
    assert (late.status, late.timed_out) == (Health.YELLOW, True)
    (verdict,) = await engine.validate_moves((Move("pinned", 0, a, b),))
    assert (verdict.allowed, [(decision.decider, decision.node) for decision in verdict.decisions]) == (
        False,
        [("filter", b)],
    )
    await engine.put_setting("persistent", EXCLUDE_NAME, a)
    stuck = await engine.explain_allocation(copies["pinned", True, CopyState.STARTED])
    assert (stuck.can_move, [(decision.decider, decision.node) for decision in stuck.decisions]) == (
        "no",
        [("filter", a), ("filter", b)],
    )
    assert [extract_blocking_setting(decision) for decision in stuck.decisions] == [EXCLUDE_NAME, REQUIRE_NAME]
    await engine.retry_failed_allocations()


async def scene_relocation(stage: SceneContext) -> None:
    """Cancel a throttled shard relocation, and observe another while it runs and after it completes."""
    engine, a, b = stage.upgrader, stage.a, stage.b
    await stage.put_setting("cluster.routing.rebalance.enable", "none")
    await stage.create_index("moving", {REQUIRE_NAME: a}, pages=6)
    await stage.send_request("POST moving/_flush")
    await stage.send_request("PUT moving/_settings", {REQUIRE_NAME: None})
    await stage.put_setting(RECOVERY_RATE, "1kb")
    moves = (Move("moving", 0, a, b),)
    await engine.move_shards(moves)
    await engine.cancel_moves(moves)
    (copy,) = (candidate for candidate in await engine.fetch_shards() if candidate.index == "moving")
    assert (copy.state, copy.node) == (CopyState.STARTED, a)
    await stage.wait_until(
        "moving/_recovery?active_only=true", lambda response: not response.get("moving", {}).get("shards")
    )
    assert [verdict.allowed for verdict in (*await engine.validate_moves(moves), *await engine.move_shards(moves))] == [
        True,
        True,
    ]
    await stage.wait_until(
        "moving/_recovery?active_only=true", lambda response: response.get("moving", {}).get("shards")
    )
    (copy,) = (candidate for candidate in await engine.fetch_shards() if candidate.index == "moving")
    assert (copy.state, copy.node, copy.relocating_to) == (CopyState.RELOCATING, a, b)
    assert (await engine.explain_allocation(copy)).can_move == "yes"
    health = await engine.fetch_health()
    assert (health.relocating, health.is_stable) == (1, False)
    (active,) = (recovery for recovery in await engine.fetch_recoveries() if recovery.index == "moving")
    assert (active.shard, active.source, active.target, active.done) == (0, a, b, False)
    assert [recovery.key for recovery in await engine.fetch_active_recoveries()] == [active.key]
    await stage.put_setting(RECOVERY_RATE, None)
    await stage.wait_until_stable()
    assert (await engine.fetch_health(wait_stable=True, timeout_s=30)).is_stable
    (done,) = (recovery for recovery in await engine.fetch_recoveries() if recovery.index == "moving")
    assert (done.key, done.done, done.bytes > 10_000, done.took_ms > 0) == (active.key, True, True, True)
    assert await engine.fetch_active_recoveries() == ()
    assert done in await engine.fetch_recoveries_on_node(b)
    await engine.cancel_moves(moves)  # a late request does not fail the primary
    (copy,) = (candidate for candidate in await engine.fetch_shards() if candidate.index == "moving")
    assert (copy.state, copy.node) == (CopyState.STARTED, b)
    assert done not in await engine.fetch_recoveries_on_node(a) or not stage.facts.is_at_least("7.2.0")
    on_target = [copy for copy in await engine.fetch_shards_on_node(b) if copy.index == "moving"]
    assert [(copy.node, copy.state) for copy in on_target] == [(b, CopyState.STARTED)]
    assert "moving" not in {copy.index for copy in await engine.fetch_shards_on_node(a)}


async def scene_partial_reads(stage: SceneContext) -> None:
    """Read parts of the state, as on a large cluster, with an index that is deleted between two requests."""
    transport = stage.transports[UPGRADER]
    await stage.create_index("books", {"number_of_replicas": 1})
    await stage.wait_until_stable()
    routing = await transport.request(calls.build_routing_call(["books", "deleted"]))
    assert {copy.node for copy in parsers.parse_shard_copies(routing)} == {stage.a, stage.b}
    assert parsers.parse_shard_copies(await transport.request(calls.build_routing_call(["deleted"]))) == ()
    recoveries = await transport.request(calls.build_index_recoveries_call(["books", "deleted"]))
    assert [recovery.index for recovery in parsers.parse_recoveries(recoveries)] == ["books"]
    assert parsers.parse_node_indices(await transport.request(calls.build_node_indices_call("absent"))) is None
    nodes = parsers.parse_members(
        await transport.request(calls.MEMBERS), await transport.request(calls.NODES_WITHOUT_PLUGINS)
    )
    complete = [replace(node, plugins=(), processors=None) for node in await stage.upgrader.fetch_nodes()]
    assert list(nodes) == complete
    assert not await transport.lacks_master(stage.b, timeout_s=30)


async def scene_before_a_stop(stage: SceneContext) -> None:
    """Exercise the calls that precede a node stop: flush, retention leases and in-flight client requests."""
    engine = stage.upgrader
    await stage.create_index("books", {"number_of_replicas": 1}, pages=3)
    await stage.create_index("lonely", {"number_of_replicas": 2})
    await stage.create_index("single", {REQUIRE_NAME: stage.a}, pages=1)
    await engine.flush()
    leases = {entry.index: entry for entry in await engine.fetch_retention_leases(stage.a)}
    assert "single" not in leases
    if stage.facts.is_at_least("7.4.0"):
        assert (leases["books"].docs, leases["books"].bytes > 0) == (30, True)
        assert 0 <= leases["books"].retained_operations <= 30
        assert 0 <= (leases["books"].age_s or -1) < 600
    else:
        assert leases == {}
    assert await engine.count_in_flight_requests(stage.a) == 0
    await stage.send_in_background("PUT lonely/_doc/1?wait_for_active_shards=all&timeout=2m", {})
    await stage.wait_until("_tasks?actions=*bulk[s]*", lambda response: response["nodes"])
    assert await engine.count_in_flight_requests(stage.a) in {1, 2}, (
        "older releases count a single document as a bulk, too"
    )
    assert await engine.count_in_flight_requests(stage.b) == 0
    await stage.admin.send_test_search(stage.b, "books")


async def scene_open_searches(stage: SceneContext) -> None:
    await stage.create_index("scrolled", {REQUIRE_NAME: stage.a, "number_of_shards": 3}, pages=1)
    await stage.create_index("paged", {REQUIRE_NAME: stage.b, "number_of_shards": 2}, pages=1)
    await stage.send_request("POST scrolled/_search?scroll=5m&size=1")
    expected = {stage.a: 3}
    if stage.facts.is_at_least("7.10.0", "2.4.0"):
        await stage.send_request(
            f"POST paged/{'_search/point_in_time' if stage.facts.is_at_least(None) else '_pit'}?keep_alive=5m"
        )
        expected[stage.b] = 2
    nodes, transport = await stage.reader.fetch_nodes(), stage.transports[READER]
    assert (
        await count_long_lived_searches(stage.reader._fetch, nodes, await transport.request(calls.STATS_WITH_SIZES))
        == expected
    )
    await stage.send_request("DELETE scrolled,paged")
    await stage.wait_until("_nodes/stats/indices/search", _has_no_open_contexts)
    assert await count_long_lived_searches(stage.reader._fetch, nodes, await transport.request(calls.STATS)) == {}


def _has_no_open_contexts(stats: Any) -> bool:
    return not any(node["indices"]["search"]["open_contexts"] for node in stats["nodes"].values())


def _is_master(name: str, response: Any) -> bool:
    return bool(response[0]["node"] == name)


async def scene_votes(stage: SceneContext) -> None:
    """Transfer the master role to the other node and back, using voting exclusions."""
    engine = stage.upgrader
    for old, new in ((stage.a, stage.b), (stage.b, stage.a)):
        if not await engine.exclude_from_voting(old):
            assert not stage.facts.is_at_least("7.0.0")
            return
        await stage.wait_until("_cat/master?format=json", partial(_is_master, new))
        await stage.wait_until("_cluster/health", lambda health: health["number_of_nodes"] == 2)
        voting = await engine.fetch_voting_config()
        assert voting is not None
        assert (voting.excluded_names, len(voting.config_ids), await engine.fetch_elected_master()) == (
            frozenset({old}),
            1,
            new,
        )
        await engine.clear_voting_exclusions()


async def scene_hanging_node(stage: SceneContext) -> None:
    """Query a cluster in which one node is still a member but does not respond."""
    transport = stage.transports[READER]
    await stage.reader.fetch_cluster_uuid()
    await stage.freeze_node(stage.b)
    assert [node.name for node in await stage.reader.fetch_nodes()] == [stage.a]
    assert parsers.parse_running_tasks(await transport.request(calls.RUNNING_WORK)) is None
