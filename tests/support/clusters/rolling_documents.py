"""The response bodies of the fake cluster in `rolling_state.py`, before `filter_path` is applied.

They follow the recordings in `tests/data/answers/opensearch-2.19.4`. The fields that Shardlift selects have their real
size. Of the fields that it filters out, such as mappings and most statistics, only a part is present.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any

from tests.support.clusters.bundled_plugins import PLUGINS
from tests.support.clusters.filtered_json import CachedPart
from tests.support.clusters.rolling_state import (
    RollingCopy,
    RollingIndex,
    RollingNode,
    RollingRecovery,
    RollingState,
    get_now_ms,
    make_id,
)

Document = dict[str, Any]

COPY_BYTES = 2_147_483_648
_CLUSTER = {"cluster_name": "logs", "cluster_uuid": make_id("cluster")}
_DOCS = 4_000_000
_RECORDING = Path(__file__).parents[2] / "data" / "answers" / "opensearch-2.19.4" / "overview.jsonl"
_PLUGINS = [name for name in PLUGINS if name != "opensearch-security"]  # the fake has no TLS and no accounts


def build_root(node: RollingNode) -> Document:
    version = {"distribution": "opensearch", "number": node.version, "build_type": "deb", "build_snapshot": False}
    tagline = "The OpenSearch Project: https://opensearch.org/"
    if node.is_elasticsearch:
        del version["distribution"]
        tagline = "You Know, for Search"
    return {"name": node.name, **_CLUSTER, "version": version, "tagline": tagline}


def build_health(state: RollingState) -> Document:
    states = Counter(copy.state for _, copy in state.iter_copies())
    primaries = sum(copy.is_primary and copy.is_serving for _, copy in state.iter_copies())
    active = states["STARTED"] + states["RELOCATING"]
    return {
        "cluster_name": _CLUSTER["cluster_name"],
        "status": "green" if active == states.total() else "yellow" if 2 * primaries == states.total() else "red",
        "timed_out": False,
        "number_of_nodes": len(state.list_members()),
        "number_of_data_nodes": sum(node.holds_data for node in state.list_members()),
        "discovered_master": state.master is not None,
        "discovered_cluster_manager": state.master is not None,
        "active_primary_shards": primaries,
        "active_shards": active,
        "relocating_shards": states["RELOCATING"],
        "initializing_shards": states["INITIALIZING"],
        "unassigned_shards": states["UNASSIGNED"],
        "delayed_unassigned_shards": 0,
        "number_of_pending_tasks": 0,
        "number_of_in_flight_fetch": 0,
        "task_max_waiting_in_queue_millis": 0,
        "active_shards_percent_as_number": 100 * active / max(1, states.total()),
    }


def format_settings(settings: Mapping[str, object], *, flat: bool) -> Document:
    if flat:
        return dict(settings)
    nested: Document = {}
    for key, value in settings.items():
        *parents, leaf = key.split(".")
        level = nested
        for parent in parents:
            level = level.setdefault(parent, {})
        level[leaf] = value
    return nested


def build_settings(state: RollingState, *, flat: bool, defaults: bool) -> Document:
    """Return the cluster settings. The defaults are always flat."""
    document = {layer: format_settings(values, flat=flat) for layer, values in state.settings.items()}
    if defaults:
        changed = state.settings["persistent"] | state.settings["transient"]
        document["defaults"] = {key: value for key, value in _load_default_settings().items() if key not in changed}
    return document


@cache
def _load_default_settings() -> Document:
    """Return the recorded defaults, without the recorded cluster's allocation awareness."""
    answers = (json.loads(line)["answer"] for line in _RECORDING.read_text("utf-8").splitlines())
    defaults: Document = next(answer["defaults"] for answer in answers if "defaults" in answer)
    return defaults | {"cluster.routing.allocation.awareness.attributes": []}


def build_cluster_state(
    state: RollingState, metrics: Collection[str], indices: Sequence[RollingIndex], *, flat: bool
) -> Document:
    document: Document = dict(_CLUSTER)
    if "version" in metrics:
        document |= {"version": state.revision, "state_uuid": make_id(state.revision)}
    for metric in ("master_node", "cluster_manager_node"):
        if metric in metrics:
            document[metric] = state.master and state.master.id
    if "nodes" in metrics:
        document["nodes"] = {
            node.id: {"name": node.name, "ephemeral_id": node.ephemeral_id, **_describe_transport(node)}
            for node in state.list_members()
        }
    if "metadata" in metrics:
        voters = [node.id for node in state.voters]
        coordination = {
            "term": state.term,
            "last_committed_config": voters,
            "last_accepted_config": voters,
            "voting_config_exclusions": [{"node_id": n.id, "node_name": n.name} for n in state.voting_exclusions],
        }
        described = {
            index.name: CachedPart(index.rendered, ("metadata", flat), partial(_build_metadata, index, flat=flat))
            for index in indices
        }
        document["metadata"] = {"cluster_coordination": coordination, "templates": {}, "indices": described}
    if "routing_table" in metrics:
        routed = {
            index.name: CachedPart(index.rendered, "routing", partial(_build_routing, index)) for index in indices
        }
        document["routing_table"] = {"indices": routed}
    return document


def _describe_transport(node: RollingNode) -> Document:
    return {"transport_address": f"{node.host}:9300", "attributes": {"shard_indexing_pressure_enabled": "true"}}


def _build_metadata(index: RollingIndex, *, flat: bool) -> Document:
    settings = {
        "index.creation_date": "1795499604534",
        "index.number_of_replicas": "1",
        "index.number_of_shards": str(len(index.copies) // 2),
        "index.provided_name": index.name,
        "index.replication.type": "DOCUMENT",
        "index.uuid": make_id(index.name),
        "index.version.created": "8537000" if index.copies[0].node.is_elasticsearch else "136408227",
    }
    return {
        "state": "open",
        "settings": format_settings(settings, flat=flat),
        "mappings": {"_doc": {"properties": {f"field-{at}": {"type": "keyword"} for at in range(50)}}},
        "aliases": ["logs"],
        "system": False,
    }


def _build_routing(index: RollingIndex) -> Document:
    shards = defaultdict(list)
    for copy in index.copies:
        entry: Document = {
            "state": copy.state,
            "primary": copy.is_primary,
            "node": None if copy.state == "UNASSIGNED" else copy.node.id,
            "relocating_node": copy.active_recovery.target.id if copy.active_recovery and copy.is_serving else None,
            "shard": copy.shard,
            "index": index.name,
        }
        if copy.state != "UNASSIGNED":
            entry["allocation_id"] = {"id": make_id(index.name, copy.shard, copy.node.name)}
        if not copy.is_serving:
            entry["unassigned_info"] = {
                "reason": "NODE_LEFT",
                "delayed": True,
                "details": f"node_left [{copy.node.id}]",
            }
        shards[str(copy.shard)].append(entry)
    return {"shards": shards}


def build_recoveries(indices: Sequence[RollingIndex], *, active_only: bool) -> Document:
    """List the latest recovery of every assigned copy, however long ago it completed, and the active ones."""

    def build(index: RollingIndex) -> Document:
        done = [(copy, copy.recovery) for copy in index.copies if copy.is_serving and not active_only]
        active = [(copy, copy.active_recovery) for copy in index.copies if copy.active_recovery]
        return {"shards": [_build_recovery(copy, recovery) for copy, recovery in done + active]}

    return {
        index.name: CachedPart(index.rendered, ("recovery", active_only), partial(build, index))
        for index in indices
        if any(copy.active_recovery or (copy.is_serving and not active_only) for copy in index.copies)
    }


def _build_recovery(copy: RollingCopy, recovery: RollingRecovery) -> Document:
    def describe(node: RollingNode) -> Document:
        return {"id": node.id, "host": node.host, "transport_address": f"{node.host}:9300", "name": node.name}

    is_done = recovery is copy.recovery
    total = COPY_BYTES if recovery.source and recovery.copies_files else 0
    recovered = total if is_done else total // 2
    percent = f"{100 * recovered / max(1, total):.1f}%"
    size = {"total_in_bytes": total, "reused_in_bytes": 0, "recovered_in_bytes": recovered, "percent": percent}
    took_ms = 51_200 if total else 138
    return {
        "id": copy.shard,
        "type": "PEER" if recovery.source else "EMPTY_STORE" if recovery.copies_files else "EXISTING_STORE",
        "stage": "DONE" if is_done else "INDEX",
        "primary": copy.is_primary,
        "start_time_in_millis": recovery.started_at_ms,
        "total_time_in_millis": took_ms,
        "source": describe(recovery.source) if recovery.source else {},
        "target": describe(recovery.target),
        "index": {"size": size, "total_time_in_millis": took_ms, "source_throttle_time_in_millis": 0},
        "translog": {"recovered": 0, "total": 0, "percent": "100.0%", "total_on_start": 0, "total_time_in_millis": 40},
    }


def build_node_info(node: RollingNode, metrics: Collection[str], *, flat: bool) -> Document:
    settings = {
        "client.type": "node",
        "cluster.name": _CLUSTER["cluster_name"],
        "discovery.seed_hosts": ["127.89.0.1", "127.89.0.2", "127.89.0.3"],
        "network.host": node.host,
        "node.attr.shard_indexing_pressure_enabled": "true",
        "node.name": node.name,
        "node.roles": _list_roles(node),
        "path.data": ["/var/lib/opensearch"],
        "path.home": "/usr/share/opensearch",
        "path.logs": "/var/log/opensearch",
    }
    sections = {
        "settings": format_settings(settings, flat=flat),
        "os": {"name": "Linux", "available_processors": 16, "allocated_processors": 16},
        "jvm": {
            "pid": 1000 + node.starts,
            "version": "21.0.8",
            "using_bundled_jdk": True,
            "start_time_in_millis": node.started_at_ms,
            "gc_collectors": ["G1 Young Generation", "G1 Concurrent GC", "G1 Old Generation"],
            "input_arguments": ["-Xms31g", "-Xmx31g", "-XX:+UseG1GC"],
        },
        "http": {"publish_address": f"{node.host}:{node.port}"},
        "plugins": [
            {"name": name, "version": f"{node.version}.0", "opensearch_version": node.version, "description": name}
            for name in _PLUGINS
            if not node.is_elasticsearch
        ],
    }
    return _describe_node(node) | {"version": node.version, "build_type": "deb"} | _select(sections, metrics)


def _list_roles(node: RollingNode) -> list[str]:
    data_roles = ["data", "ingest", "remote_cluster_client"] if node.holds_data else []
    master = "master" if node.is_elasticsearch else "cluster_manager"
    return [master, *data_roles] if node.is_master_eligible else data_roles


def _describe_node(node: RollingNode) -> Document:
    return {"name": node.name, "host": node.host, "roles": _list_roles(node), **_describe_transport(node)}


def _select(sections: Document, metrics: Collection[str]) -> Document:
    return {name: section for name, section in sections.items() if name in metrics or "_all" in metrics}


def build_node_stats(
    state: RollingState,
    nodes: Sequence[RollingNode],
    metrics: Collection[str],
    index_metrics: Sequence[str],
    level: str,
) -> Document:
    """Return the statistics by node ID. `level` is `node`, `indices` or `shards`."""
    held: dict[RollingNode, dict[RollingIndex, list[RollingCopy]]] = {node: defaultdict(list) for node in nodes}
    for index, copy in state.iter_copies():
        if copy.node in held and copy.is_serving:
            held[copy.node][index].append(copy)
    document = {}
    for node, indices in held.items():
        count = sum(map(len, indices.values()))
        sections = _build_machine_stats(count) | {"indices": _build_index_stats(count, index_metrics)}
        if level == "indices":
            sections["indices"]["indices"] = {
                index.name: _build_index_stats(len(copies), index_metrics) for index, copies in indices.items()
            }
        elif level == "shards":
            key = ("stats", node.name, *index_metrics)
            sections["indices"]["shards"] = {
                index.name: CachedPart(index.rendered, key, partial(_build_shard_stats, index, copies, index_metrics))
                for index, copies in indices.items()
            }
        document[node.id] = {"timestamp": get_now_ms(), **_describe_node(node), **_select(sections, metrics)}
    return document


def _build_machine_stats(copies: int) -> Document:
    total = max(2**42, 4 * copies * COPY_BYTES)
    free = total - copies * COPY_BYTES
    disk = {"total_in_bytes": total, "free_in_bytes": free, "available_in_bytes": free, "cache_reserved_in_bytes": 0}
    pool = {"threads": 25, "queue": 0, "active": 0, "rejected": 0, "largest": 25, "completed": 123_456}
    return {
        "os": {"cpu": {"percent": 9, "load_average": {"1m": 1.25, "5m": 1.34, "15m": 1.24}}},
        "process": {"cpu": {"percent": 9, "total_in_millis": 123_456}},
        "jvm": {"mem": {"heap_used_percent": 40, "heap_max_in_bytes": 31 * 2**30}},
        "thread_pool": {"get": pool, "search": pool, "write": pool},
        "fs": {"total": disk, "data": [{"path": "/var/lib/opensearch/nodes/0", "mount": "/ (/dev/sda1)", **disk}]},
        "http": {"current_open": 1, "total_opened": 100},
    }


def _build_index_stats(copies: int, metrics: Collection[str]) -> Document:
    searches = ("query", "concurrent_query", "fetch", "scroll", "point_in_time", "suggest")
    sections = {
        "docs": {"count": copies * _DOCS, "deleted": 0},
        "store": {"size_in_bytes": copies * COPY_BYTES, "reserved_in_bytes": 0},
        "indexing": {"index_total": copies * _DOCS, "index_time_in_millis": copies * _DOCS // 10},
        "search": {"open_contexts": 0, "query_total": copies * 1000, "query_time_in_millis": copies * 5000}
        | {f"{kind}_current": 0 for kind in searches},
        "segments": {"count": copies * 20, "fixed_bit_set_memory_in_bytes": 0},
    }
    return _select(sections, metrics)


def _build_shard_stats(index: RollingIndex, copies: Sequence[RollingCopy], metrics: Collection[str]) -> list[Document]:
    """Describe idle copies, whose retention leases are up to date."""

    def build(copy: RollingCopy) -> Document:
        lease = {"retaining_seq_no": _DOCS, "timestamp": get_now_ms(), "source": "peer recovery"}
        leases = [{"id": f"peer_recovery/{other.node.id}", **lease} for other in index.list_shard_copies(copy.shard)]
        return {
            "routing": {"state": copy.state, "primary": copy.is_primary, "node": copy.node.id, "relocating_node": None},
            **_build_index_stats(1, metrics),
            "seq_no": dict.fromkeys(("max_seq_no", "local_checkpoint", "global_checkpoint"), _DOCS - 1),
            "retention_leases": {"primary_term": 1, "version": 2, "leases": leases},
        }

    return [{str(copy.shard): build(copy)} for copy in copies]
