"""Test scenarios for nodes, settings, shards and master voting."""

from __future__ import annotations

import re
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

from shardlift.engine import calls, parse
from shardlift.engine.access import cluster_name
from shardlift.engine.authentication import parse_domains, security_config_call
from shardlift.engine.explain import setting_behind
from shardlift.engine.readiness import lasting_searches
from shardlift.engine.rest import answers_as
from shardlift.errors import EngineError
from shardlift.model import AWARE_OF, EXCLUDE_NAME, CopyState, EngineKind, Health, Move, Observation, Version
from shardlift.model.authentication import AuthenticationMethod
from tests.support.answers.recording import ADMIN, READER
from tests.support.answers.stage import Stage

RATE = "indices.recovery.max_bytes_per_sec"
ON = "index.routing.allocation.require._name"


async def scene_overview(stage: Stage) -> None:
    """Read all inputs of a check from a cluster with templates and closed, hidden, unassigned and dangling indices."""
    facts = stage.facts
    await stage.index("books", {"number_of_shards": 2, "number_of_replicas": 1}, pages=2)
    await stage.index("lonely", {"number_of_replicas": 3})
    await stage.index(
        ".hidden", {"index.query.default_field": ["x"], **({"hidden": True} if facts.since("7.7.0") else {})}
    )
    await stage.index("shut", {"number_of_replicas": 1})
    await stage.do("POST shut/_close")
    await stage.do("PUT _template/old", {"index_patterns": ["old-*"], "settings": {"refresh_interval": "7s"}})
    if not facts.since("7.0.0"):
        dates = [{"all": {"match": "*_at", "mapping": {"type": "date", "format": "YYYY"}}}]
        await stage.do(
            "PUT _template/dates", {"index_patterns": ["d-*"], "mappings": {"_doc": {"dynamic_templates": dates}}}
        )
    if facts.since("7.9.0"):
        template = {"settings": {"number_of_replicas": 2}}
        await stage.do("PUT _component_template/part", {"template": template})
        await stage.do("PUT _index_template/new", {"index_patterns": ["new-*"], "template": template})
        vectors = {"mappings": {"_meta": {"v": {"method": {"engine": "nmslib"}}}}}  # a real field needs the k-NN plugin
        await stage.do("PUT _index_template/vectors", {"index_patterns": ["v-*"], "template": vectors})
        await stage.do("PUT _template/vectors", {"index_patterns": ["w-*"], **vectors})
        await stage.index("ghost", {})
        await stage.lose("ghost")
    await stage.set(EXCLUDE_NAME, "zz,yy")
    await stage.set("cluster.routing.allocation.node_concurrent_recoveries", "3", "transient")
    await stage.do("GET books/_search")
    await stage.calm()
    seen = await stage.reader.observe(readiness=True)
    _nodes(stage, seen)
    _indices(stage, seen)
    _readiness(stage, seen)
    assert (seen.health.status, seen.health.nodes) == (Health.YELLOW, 2)
    assert (seen.health.unassigned, seen.health.stable, seen.health.timed_out) == (2, True, False)
    assert seen.settings.persistent == {EXCLUDE_NAME: "zz,yy"}
    assert seen.settings.transient == {"cluster.routing.allocation.node_concurrent_recoveries": "3"}
    assert seen.settings.effective("cluster.routing.allocation.disk.watermark.low") == "85%"
    assert seen.settings.effective("cluster.max_shards_per_node") == "1000"
    assert (seen.settings.effective(AWARE_OF), seen.settings.effective(RATE)) == ("rack", "50mb")
    assert seen.dangling == (("ghost",) if facts.since("7.9.0") else None)
    assert (seen.running_snapshots, seen.running_work, seen.leaving, seen.jobs) == (0, (), frozenset(), frozenset())


async def scene_data_mounts(stage: Stage) -> None:
    assert await stage.reader._ask(calls.JVM_ARGUMENTS, parse.started_by_image) == frozenset()
    mounts = await stage.reader._ask(calls.MOUNTS, parse.data_mounts)
    assert mounts.keys() == {stage.a, stage.b}
    for (mount,) in mounts.values():
        assert mount.path.startswith(mount.mount_point)
        assert (mount.mount_point[0], "(" in mount.mount_point, mount.file_system.isalnum()) == ("/", False, True)


def _nodes(stage: Stage, seen: Observation) -> None:
    assert ({node.name for node in seen.nodes}, seen.elected) == ({stage.a, stage.b}, stage.a)
    for node in seen.nodes:
        assert (node.engine, node.version, node.unfinished) == (stage.facts.engine, stage.facts.version, False)
        assert len(node.id) == len(node.ephemeral_id) == 22
        assert node.id != node.ephemeral_id
        assert node.address.startswith("127.")
        assert node.attributes["rack"] == f"rack-of-{node.name}"
        assert (node.holds_data, node.master_eligible) == (True, True)
        assert node.installed_as in {"zip", "tar", "integ_test_zip"}
        assert (node.started_at_ms or 0) > 1.7e12
        assert (node.disk_total_bytes or 0) > (node.disk_available_bytes or 0) > 0
        assert 0 < (node.heap_used_percent or 0) <= 100
        assert (node.write_total or 0) >= 20, "it has a copy of each shard of books"
        assert node.rejected_total == 0
        figures = (node.cpu_percent, node.load_1m, node.processors, node.search_queue, node.write_queue)
        assert None not in (*figures, node.search_time_ms, node.write_time_ms)
        if stage.facts.secured and node.engine is EngineKind.OPENSEARCH:
            assert [(one.name, one.version) for one in node.plugins] == [("opensearch-security", f"{node.version}.0")]
    assert sum(node.search_total or 0 for node in seen.nodes) >= 2
    if stage.facts.since("7.0.0"):
        assert seen.voting is not None
        assert seen.voting.config_ids == {seen.members[stage.a].id}
        assert not seen.voting.excluded_names
    else:
        assert seen.voting is None


def _indices(stage: Stage, seen: Observation) -> None:
    facts, found = stage.facts, {index.name: index for index in seen.indices}
    books = found["books"]
    assert (books.primaries, books.replicas, books.closed, books.system) == (2, 1, False, False)
    # Newer Elasticsearch releases report an index format number, which only identifies the major version.
    made_on = Version(facts.version.major, 0, 0) if facts.since("8.9.0", None) else facts.version
    assert (books.created_by, books.created_on) == (facts.engine, made_on)
    assert found["shut"].closed
    assert all(one.system for name, one in found.items() if name.startswith(".security"))
    assert "index.query.default_field" not in found[".hidden"].settings, "the request leaves it out"
    copies = [copy for copy in seen.shards if copy.index == "books"]
    assert [(copy.shard, copy.primary) for copy in copies] == [(0, True), (0, False), (1, True), (1, False)]
    assert Counter(copy.node for copy in copies) == {stage.a: 2, stage.b: 2}
    assert all(copy.state is CopyState.STARTED and copy.size_bytes and not copy.search_only for copy in copies)
    missing = [copy for copy in seen.shards if copy.state is CopyState.UNASSIGNED]
    assert [(one.index, one.node, one.unassigned_reason) for one in missing] == [("lonely", None, "INDEX_CREATED")] * 2
    counts = Counter(copy.index for copy in seen.shards)
    assert (counts[".hidden"], counts["shut"]) == (1, 2 if facts.since("7.2.0") else 0)


def _readiness(stage: Stage, seen: Observation) -> None:
    facts, ready = stage.facts, seen.readiness
    assert ready is not None
    templates = {one.path: one.settings for one in ready.templates}
    assert templates["_template/old"] == {"index.refresh_interval": "7s"}
    if facts.since("7.9.0"):
        assert (
            templates["_component_template/part"]
            == templates["_index_template/new"]
            == {"index.number_of_replicas": "2"}
        )
        for path in ("_template/vectors", "_index_template/vectors"):
            assert templates[path] == {"knn_vector.method.engine": "nmslib"}
    assert [host.node for host in ready.hosts] == sorted((stage.a, stage.b))
    for host in ready.hosts:
        assert host.settings["node.attr.rack"] == f"rack-of-{host.node}"
        assert 11 <= (host.java or 0) < 40
        assert host.collectors
    if facts.since("7.13.0", None):
        assert "shardlift" in ready.agents
    if facts.since("7.0.0", None) and facts.secured:
        ((path, end),) = ready.expiry.items()
        assert path == f"certs/{stage.a}.pem"
        started = datetime.fromtimestamp((seen.nodes[0].started_at_ms or 0) / 1000, UTC)
        assert timedelta(days=89) < end - started < timedelta(days=91)
    refused = facts.secured and facts.engine is EngineKind.OPENSEARCH
    assert ready.authentication == (None if refused else ())
    assert any(path.endswith("/securityconfig") for path in ready.unread) is refused
    assert ready.open_searches == {}
    assert (ready.date_formats, ready.nested_documents) == ({} if facts.since("7.0.0") else {"dates": ("YYYY",)}, False)


async def scene_nested_documents(stage: Stage) -> None:
    if stage.facts.since("0.0.0", "2.12.0"):
        return
    await stage.index("parts", {}, mappings={"properties": {"inner": {"type": "nested"}}})
    await stage.do("PUT parts/_doc/1?refresh=true", {"inner": [{"size": 1}]})
    await stage.until(
        "parts/_stats/segments", lambda stats: stats["_all"]["total"]["segments"]["fixed_bit_set_memory_in_bytes"]
    )
    ready = (await stage.reader.observe(readiness=True)).readiness
    assert ready is not None
    assert ready.nested_documents


async def scene_security(stage: Stage) -> None:
    """Read the administrator-only security configuration, and check the error for a missing privilege."""
    if not stage.facts.secured:
        return
    with pytest.raises(EngineError, match=r"the account lacks the privilege cluster:admin/settings/update$"):
        await stage.reader.put_setting("persistent", "refused", "1")
    if stage.facts.engine is EngineKind.OPENSEARCH:
        ready = (await stage.admin.observe(readiness=True)).readiness
        assert ready is not None
        assert ready.old_security is False, ready.unread  # OpenSearch 3 has neither the old format nor the route
        # The default configuration also has disabled domains for LDAP, JWT, Kerberos, proxies and certificates.
        internal = (AuthenticationMethod("basic_internal_auth_domain", "internal", internal=True),)
        assert ready.authentication == internal
        config = await stage.transports[ADMIN].ask(security_config_call("_opendistro"))
        assert not {"password", "signing_key", "hosts"} & set(re.findall(r"\w+", str(config)))
        for domains in config["config"]["dynamic"].values():
            for domain in domains.values():
                domain["http_enabled"] = True
        types = {"internal", "kerberos", "proxy", "jwt", "clientcert", "ldap", "ldap roles"}
        assert {method.type for method in parse_domains(config)} == types


async def scene_adoption(stage: Stage) -> None:
    """Read the cluster's identity and each node's reachability, address and directories."""
    reader, transport = stage.reader, stage.transports[READER]
    assert await cluster_name(transport)
    assert len(await reader.cluster_uuid() or "") == 22
    assert (await reader.answers(stage.b), await reader.is_stray(stage.b)) == (True, False)
    assert (await answers_as(transport, stage.b), await reader.answers("nobody")) == (True, False)
    assert parse.versions(await transport.ask(calls.heard_of(stage.b))) == {stage.facts.version}
    assert parse.versions(await transport.ask(calls.OWN_VERSION)) == {stage.facts.version}
    places = await reader.places()
    assert places.keys() == {stage.a, stage.b}
    for address, pid, folders in places.values():
        assert (address[:4], address.rpartition(":")[2].isdigit(), pid > 1) == ("127.", True, True)
        assert all(folders[name].startswith(stage.facts.folder) for name in ("data", "logs", "repo"))
    assert [node.search_queue is None for node in await reader.nodes_with_load()] == [False, False]


async def scene_settings(stage: Stage) -> None:
    engine = stage.upgrader
    await engine.put_setting("transient", EXCLUDE_NAME, "x,y")
    assert (await engine.settings()).transient == {EXCLUDE_NAME: "x,y"}
    await engine.remove_archived_settings()
    assert (await engine.settings()).transient == {EXCLUDE_NAME: "x,y"}
    await engine.put_setting("transient", EXCLUDE_NAME, None)
    found = await stage.reader.settings(defaults=True)
    assert (found.transient, found.persistent, found.effective(AWARE_OF)) == ({}, {}, "rack")
    assert parse.file_settings(await stage.transports[READER].ask(calls.MASTERS_AWARENESS)) == {AWARE_OF: "rack"}
    assert await engine.configured(RATE) == {stage.a: "50mb", stage.b: "50mb"}
    with pytest.raises(EngineError, match=r"returned 400: .*no\.such"):
        await engine.put_setting("persistent", "no.such", "1")
    assert await engine.jobs() == set()
    with pytest.raises(EngineError) as refused:  # the test archives lack the machine learning module
        await engine.set_upgrade_mode("ml", on=True)
    assert refused.value.status in {400, 404, 405}, "after these, a task goes on"


async def scene_explanations(stage: Stage) -> None:
    """Explain the allocation of shard copies that cannot move, cannot be assigned, or can remain on their node."""
    engine, a, b = stage.upgrader, stage.a, stage.b
    await stage.index("pinned", {ON: a})
    await stage.index("lonely", {"number_of_replicas": 2})
    copies = {(one.index, one.primary, one.state): one for one in await engine.shards()}
    stays = await engine.explain(copies["lonely", True, CopyState.STARTED])
    assert stays.can_move == "no"
    assert ("same_shard", "NO") in {(one.decider, one.verdict) for one in stays.decisions}
    nowhere = await engine.explain(copies["lonely", False, CopyState.UNASSIGNED])
    assert nowhere.can_move == "no"
    assert {one.node for one in nowhere.decisions if one.decider == "same_shard"} == {a, b}
    late = await engine.health(wait_status=Health.GREEN, wait_nodes=2, timeout_s=0.1)
    assert (late.status, late.timed_out) == (Health.YELLOW, True)
    (verdict,) = await engine.try_moves((Move("pinned", 0, a, b),))
    assert (verdict.allowed, [(one.decider, one.node) for one in verdict.decisions]) == (False, [("filter", b)])
    await engine.put_setting("persistent", EXCLUDE_NAME, a)
    stuck = await engine.explain(copies["pinned", True, CopyState.STARTED])
    assert (stuck.can_move, [(one.decider, one.node) for one in stuck.decisions]) == (
        "no",
        [("filter", a), ("filter", b)],
    )
    assert [setting_behind(one) for one in stuck.decisions] == [EXCLUDE_NAME, ON]
    await engine.retry_failed()


async def scene_relocation(stage: Stage) -> None:
    """Observe a throttled shard relocation while it runs and after it completes."""
    engine, a, b = stage.upgrader, stage.a, stage.b
    await stage.set("cluster.routing.rebalance.enable", "none")
    await stage.index("moving", {ON: a}, pages=6)
    await stage.do("POST moving/_flush")
    await stage.do("PUT moving/_settings", {ON: None})
    await stage.set(RATE, "1kb")
    moves = (Move("moving", 0, a, b),)
    assert [one.allowed for one in (*await engine.try_moves(moves), *await engine.move(moves))] == [True, True]
    await stage.until("moving/_recovery?active_only=true", lambda found: found.get("moving", {}).get("shards"))
    (copy,) = (one for one in await engine.shards() if one.index == "moving")
    assert (copy.state, copy.node, copy.relocating_to) == (CopyState.RELOCATING, a, b)
    assert (await engine.explain(copy)).can_move == "yes"
    health = await engine.health()
    assert (health.relocating, health.stable) == (1, False)
    (going,) = (one for one in await engine.recoveries() if one.index == "moving")
    assert (going.shard, going.source, going.target, going.done) == (0, a, b, False)
    await stage.set(RATE, None)
    await stage.calm()
    assert (await engine.health(wait_stable=True, timeout_s=30)).stable
    (done,) = (one for one in await engine.recoveries() if one.index == "moving")
    assert (done.key, done.done, done.bytes > 10_000, done.took_ms > 0) == (going.key, True, True, True)


async def scene_before_a_stop(stage: Stage) -> None:
    """Exercise the calls that precede a node stop: flush, retention leases and in-flight client requests."""
    engine = stage.upgrader
    await stage.index("books", {"number_of_replicas": 1}, pages=3)
    await stage.index("lonely", {"number_of_replicas": 2})
    await stage.index("single", {ON: stage.a}, pages=1)
    await engine.flush()
    held = {one.index: one for one in await engine.retained(stage.a)}
    assert "single" not in held
    if stage.facts.since("7.4.0"):
        assert (held["books"].docs, held["books"].bytes > 0) == (30, True)
        assert 0 <= held["books"].behind <= 30
        assert 0 <= (held["books"].age_s or -1) < 600
    else:
        assert held == {}
    assert await engine.in_flight(stage.a) == 0
    await stage.begin("PUT lonely/_doc/1?wait_for_active_shards=all&timeout=2m", {})
    await stage.until("_tasks?actions=*bulk[s]*", lambda found: found["nodes"])
    assert await engine.in_flight(stage.a) in {1, 2}, "older releases count a single document as a bulk, too"
    assert await engine.in_flight(stage.b) == 0
    await stage.admin.search_through(stage.b, "books")


async def scene_open_searches(stage: Stage) -> None:
    await stage.index("scrolled", {ON: stage.a, "number_of_shards": 3}, pages=1)
    await stage.index("paged", {ON: stage.b, "number_of_shards": 2}, pages=1)
    await stage.do("POST scrolled/_search?scroll=5m&size=1")
    expected = {stage.a: 3}
    if stage.facts.since("7.10.0", "2.4.0"):
        await stage.do(f"POST paged/{'_search/point_in_time' if stage.facts.since(None) else '_pit'}?keep_alive=5m")
        expected[stage.b] = 2
    nodes, transport = await stage.reader.nodes(), stage.transports[READER]
    assert await lasting_searches(stage.reader._ask, nodes, await transport.ask(calls.STATS_WITH_SIZES)) == expected
    await stage.do("DELETE scrolled,paged")
    await stage.until("_nodes/stats/indices/search", _no_contexts)
    assert await lasting_searches(stage.reader._ask, nodes, await transport.ask(calls.STATS)) == {}


def _no_contexts(stats: Any) -> bool:
    return not any(node["indices"]["search"]["open_contexts"] for node in stats["nodes"].values())


def _is_master(name: str, found: Any) -> bool:
    return bool(found[0]["node"] == name)


async def scene_votes(stage: Stage) -> None:
    """Transfer the master role to the other node and back, using voting exclusions."""
    engine = stage.upgrader
    for old, new in ((stage.a, stage.b), (stage.b, stage.a)):
        if not await engine.exclude_from_voting(old):
            assert not stage.facts.since("7.0.0")
            return
        await stage.until("_cat/master?format=json", partial(_is_master, new))
        await stage.until("_cluster/health", lambda health: health["number_of_nodes"] == 2)
        voting = await engine.voting()
        assert voting is not None
        assert (voting.excluded_names, len(voting.config_ids), await engine.elected()) == (frozenset({old}), 1, new)
        await engine.clear_voting_exclusions()


async def scene_hanging_node(stage: Stage) -> None:
    """Query a cluster in which one node is still a member but does not respond."""
    transport = stage.transports[READER]
    await stage.reader.cluster_uuid()
    await stage.freeze(stage.b)
    assert [node.name for node in await stage.reader.nodes()] == [stage.a]
    assert parse.running_work(await transport.ask(calls.RUNNING_WORK)) is None
