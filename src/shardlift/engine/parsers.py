"""Pure functions that convert the engine's JSON responses to model objects.

They raise LookupError, TypeError or ValueError if the JSON has an unexpected structure.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from shardlift.model import (
    AWARENESS,
    ClusterSettings,
    CopyState,
    EngineKind,
    Health,
    IndexBody,
    ObservedHealth,
    ObservedIndex,
    ObservedNode,
    ObservedPlugin,
    ReindexTask,
    RetentionLease,
    ShardCopy,
    ShardRecovery,
    Version,
    VotingConfig,
)
from shardlift.model.observation import NEW_COPY_REASONS, Disk, UnresponsiveNode
from shardlift.model.readiness import DataMount

Json = Any

_LOWEST_ELASTICSEARCH_MAJOR = 6  # OpenSearch restarted at 1; Elasticsearch before 6.8 is unsupported


def infer_engine(version: Version) -> EngineKind:
    """Infer the engine from a version number. The supported version ranges do not overlap."""
    return EngineKind.ELASTICSEARCH if version.major >= _LOWEST_ELASTICSEARCH_MAJOR else EngineKind.OPENSEARCH


def parse_node_names(state: Json) -> dict[str, str]:
    """Return the node names by node ID, from the nodes section of a cluster state."""
    return {node_id: node["name"] for node_id, node in state.get("nodes", {}).items()}


def parse_elected_master(state: Json) -> str | None:
    """Return the name of the elected master, from a cluster state with `master_node` and `nodes`."""
    node_id = state.get("master_node") or state.get("cluster_manager_node")
    return parse_node_names(state).get(node_id) if node_id else None


def parse_versions(info: Json) -> frozenset[Version]:
    """Return the distinct node versions in a `/_nodes` response."""
    return frozenset(Version.parse(node["version"]) for node in info["nodes"].values())


def parse_members(state: Json, info: Json) -> tuple[ObservedNode, ...]:
    """Return the nodes in the cluster state with their `/_nodes` details, sorted by name.

    A node that did not respond to `/_nodes` is omitted. If none did, the filtered response is empty.
    """
    details = info.get("nodes", {})
    seen = (
        _parse_member(node_id, entry, details[node_id])
        for node_id, entry in state["nodes"].items()
        if node_id in details
    )
    return tuple(sorted(seen, key=lambda node: node.name))


def parse_unresponsive_members(state: Json, responding: Iterable[ObservedNode]) -> tuple[UnresponsiveNode, ...]:
    """Return the other nodes in the cluster state, sorted by name."""
    known = {node.id for node in responding}
    others = (
        UnresponsiveNode(entry["name"], node_id, entry["ephemeral_id"], entry["transport_address"])
        for node_id, entry in state["nodes"].items()
        if node_id not in known
    )
    return tuple(sorted(others, key=lambda node: node.name))


_PRERELEASE = re.compile(r"-(alpha|beta|rc)\d")


def _parse_member(node_id: str, entry: Json, info: Json) -> ObservedNode:
    version = Version.parse(info["version"])
    plugins = (ObservedPlugin(plugin["name"], str(plugin["version"])) for plugin in info.get("plugins", ()))
    return ObservedNode(
        name=entry["name"],
        id=node_id,
        ephemeral_id=entry["ephemeral_id"],
        address=entry["transport_address"],
        engine=infer_engine(version),
        version=version,
        roles=frozenset(info.get("roles", ())),
        attributes={str(key): str(value) for key, value in info.get("attributes", {}).items()},
        plugins=tuple(sorted(plugins, key=lambda plugin: plugin.name)),
        started_at_ms=info.get("jvm", {}).get("start_time_in_millis"),
        installed_as=str(info.get("build_type", "")),
        is_prerelease=_PRERELEASE.search(info["version"]) is not None,
        home=str(_get_nested(info, "settings", "path").get("home", "")),
        flavor=str(info.get("build_flavor", "")),
    )


def parse_node_locations(info: Json) -> dict[str, tuple[str, int, Mapping[str, str]]]:
    """Return each node's published HTTP address, process ID and directories, by node name.

    The engine may prefix an address with a host name, as in `node-1/10.0.0.1:9200`.
    """
    locations: dict[str, tuple[str, int, Mapping[str, str]]] = {}
    for node in info["nodes"].values():
        address = str(_get_nested(node, "http").get("publish_address", "")).rpartition("/")[2]
        paths = parse_setting_values(_get_nested(node, "settings", "path"))
        locations[str(node["name"])] = address, int(_get_nested(node, "jvm").get("pid", 0)), paths
    return locations


def detect_container_nodes(info: Json) -> frozenset[str]:
    """Return the nodes that run as PID 1 or were started by the entrypoint of a vendor's container image."""
    return frozenset(
        node["name"]
        for node in info.get("nodes", {}).values()
        if _get_nested(node, "jvm").get("pid") == 1
        or any(
            argument.endswith(".cgroups.hierarchy.override=/")
            for argument in _get_nested(node, "jvm").get("input_arguments", ())
        )
    )


def parse_data_mounts(stats: Json) -> dict[str, tuple[DataMount, ...]]:
    """Return the file system of each data path, by node name. The engine formats mounts as `/ (overlay)`."""
    return {
        str(node["name"]): tuple(
            DataMount(data_path["path"], data_path["mount"].rpartition(" (")[0], data_path["type"])
            for data_path in _get_nested(node, "fs").get("data", ())
        )
        for node in stats.get("nodes", {}).values()
    }


# OpenSearch 1.x nodes advertise this version to Elasticsearch 7.10 nodes in the same cluster.
_COMPATIBILITY_VERSION = Version(7, 10, 2)


def find_nodes_with_ambiguous_version(nodes: tuple[ObservedNode, ...]) -> tuple[str, ...]:
    """Return the nodes whose reported version may be a backward compatibility placeholder.

    The caller must query these nodes directly to get their actual version.
    """
    return tuple(node.name for node in nodes if node.version == _COMPATIBILITY_VERSION)


def apply_reported_versions(
    nodes: tuple[ObservedNode, ...], reported: Mapping[str, Version | None]
) -> tuple[ObservedNode, ...]:
    """Return the nodes updated with the versions that they reported directly.

    A version of None means that the node did not respond. Such nodes are omitted.
    """
    node_versions = ((node, reported.get(node.name, node.version)) for node in nodes)
    return tuple(
        replace(node, version=version, engine=infer_engine(version))
        for node, version in node_versions
        if version is not None
    )


def add_load_stats(nodes: tuple[ObservedNode, ...], stats: Json) -> tuple[ObservedNode, ...]:
    """Return the nodes with disk and load statistics from `/_nodes/stats`."""
    node_stats = stats.get("nodes", {})
    return tuple(_add_node_stats(node, node_stats.get(node.id, {})) for node in nodes)


def _add_node_stats(node: ObservedNode, stats: Json) -> ObservedNode:
    disk = _get_nested(stats, "fs", "total")
    load = _get_nested(stats, "os", "cpu", "load_average").get("1m")
    return replace(
        node,
        disk_total_bytes=_parse_metric(disk.get("total_in_bytes")),
        disk_available_bytes=_parse_metric(disk.get("available_in_bytes")),
        path_disks=_parse_path_disks(_get_nested(stats, "fs").get("data", ())),
        heap_used_percent=_parse_metric(_get_nested(stats, "jvm", "mem").get("heap_used_percent")),
        cpu_percent=_parse_metric(_get_nested(stats, "process", "cpu").get("percent")),
        load_1m=float(load) if isinstance(load, int | float) and load >= 0 else None,
        search_queue=_parse_metric(_get_nested(stats, "thread_pool", "search").get("queue")),
        write_queue=_parse_metric(_get_nested(stats, "thread_pool", "write").get("queue")),
        search_total=_parse_metric(_get_nested(stats, "indices", "search").get("query_total")),
        search_time_ms=_parse_metric(_get_nested(stats, "indices", "search").get("query_time_in_millis")),
        write_total=_parse_metric(_get_nested(stats, "indices", "indexing").get("index_total")),
        write_time_ms=_parse_metric(_get_nested(stats, "indices", "indexing").get("index_time_in_millis")),
        rejected_total=_sum_metrics(
            _parse_metric(_get_nested(stats, "thread_pool", pool).get("rejected")) for pool in ("search", "write")
        ),
    )


def _parse_path_disks(paths: Sequence[Json]) -> tuple[Disk, ...]:
    sizes = [
        (_parse_metric(path.get("total_in_bytes")), _parse_metric(path.get("available_in_bytes"))) for path in paths
    ]
    return tuple(Disk(total, free) for total, free in sizes if total and free is not None) if len(paths) > 1 else ()


def add_processor_counts(nodes: tuple[ObservedNode, ...], info: Json) -> tuple[ObservedNode, ...]:
    """Return the nodes with their processor counts from `/_nodes/os`."""
    node_info = info.get("nodes", {})
    return tuple(
        replace(node, processors=_parse_processor_count(_get_nested(node_info.get(node.id, {}), "os")))
        for node in nodes
    )


def parse_node_setting(info: Json, key: str) -> dict[str, str | None]:
    """Return a setting's value on each node, or None where unset, from `/_nodes/settings?flat_settings=true`."""
    values = {node["name"]: _get_nested(node, "settings").get(key) for node in info["nodes"].values()}
    return {name: None if value is None else str(value) for name, value in values.items()}


def _parse_processor_count(os: Mapping[str, Any]) -> int | None:
    return _parse_metric(os.get("allocated_processors")) or _parse_metric(os.get("available_processors"))


def _get_nested(value: Json, *path: str) -> Mapping[str, Any]:
    """Return the nested JSON object at the given path, or an empty mapping if it is missing."""
    for key in path:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value if isinstance(value, Mapping) else {}


def _sum_metrics(values: Iterable[int | None]) -> int | None:
    known = list(values)
    return None if None in known else sum(value or 0 for value in known)


def _parse_metric(value: object) -> int | None:
    """Return a metric's value, or None if it is unknown. Engines report -1 if the platform does not provide it."""
    return value if isinstance(value, int) and value >= 0 else None


_OPENSEARCH_MASK = 0x08000000  # set in OpenSearch version IDs so that they sort above all Elasticsearch IDs
_FIRST_INDEX_VERSION = 8_500_000  # Elasticsearch 8.9 and later number index formats independently of releases


def parse_release_id(version_id: object) -> tuple[EngineKind, Version] | None:
    """Decode a numeric release ID, such as 7100299 or 136408127, into an engine and a version.

    The ID has two decimal digits each for the major, minor, patch and build numbers. OpenSearch also sets a marker bit.
    """
    try:
        number = int(str(version_id))
    except ValueError:
        return None
    if number <= 0:
        return None
    engine = EngineKind.ELASTICSEARCH
    if number & _OPENSEARCH_MASK:
        engine, number = EngineKind.OPENSEARCH, number ^ _OPENSEARCH_MASK
    return engine, Version(number // 1_000_000, number // 10_000 % 100, number // 100 % 100)


def parse_index_version(version_id: object) -> tuple[EngineKind, Version] | None:
    """Decode an `index.version.created` ID into an engine and a version.

    Since Elasticsearch 8.9 it is an index format number instead of a release ID. That number encodes only the major
    version, so minor and patch are returned as 0.
    """
    release = parse_release_id(version_id)
    if release is not None and release[0] is EngineKind.ELASTICSEARCH and int(str(version_id)) >= _FIRST_INDEX_VERSION:
        return EngineKind.ELASTICSEARCH, Version(release[1].major, 0, 0)
    return release


def parse_indices(state: Json) -> tuple[ObservedIndex, ...]:
    """Return all indices, sorted by name, from a cluster state's metadata with flat settings."""
    indices = state.get("metadata", {}).get("indices", {})
    return tuple(_parse_index(name, indices[name]) for name in sorted(indices))


def _parse_index(name: str, entry: Json) -> ObservedIndex:
    settings = parse_setting_values(entry["settings"])
    # Elasticsearch treats an imported archive index as if a newer version had created it.
    origin = parse_index_version(settings.get("index.version.compatibility", settings.get("index.version.created")))
    return ObservedIndex(
        name=name,
        created_on=origin[1] if origin else None,
        created_by=origin[0] if origin else None,
        primaries=int(settings["index.number_of_shards"]),
        replicas=int(settings["index.number_of_replicas"]),
        closed=entry["state"] == "close",
        settings=settings,
        system=bool(entry.get("system")),
    )


def parse_setting_values(settings: Json) -> dict[str, str]:
    """Convert flat settings to strings. A null value is omitted, because the engine treats that setting as unset."""
    return {key: _format_setting_value(value) for key, value in settings.items() if value is not None}


def _format_setting_value(value: object) -> str:
    """Convert a setting value to a string, joining list items with commas."""
    if isinstance(value, list):
        return ",".join(str(item) for item in value)
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def parse_shard_copies(state: Json) -> tuple[ShardCopy, ...]:
    """Return all shard copies in the routing table, sorted by index and shard, with primaries first.

    A relocating copy appears once, on its source node. Its target is in `relocating_to`.
    """
    names = parse_node_names(state)
    copies = [
        _parse_shard_copy(index, int(shard), entry, names)
        for index, table in state.get("routing_table", {}).get("indices", {}).items()
        for shard, entries in table["shards"].items()
        for entry in entries
    ]
    return tuple(sorted(copies, key=lambda copy: (copy.index, copy.shard, not copy.primary, copy.node or "")))


def _parse_shard_copy(index: str, shard: int, entry: Json, names: Mapping[str, str]) -> ShardCopy:
    state = CopyState(entry["state"])
    node = entry.get("node")
    target = entry.get("relocating_node")
    reason = entry.get("unassigned_info", {}).get("reason")
    return ShardCopy(
        index=index,
        shard=shard,
        primary=bool(entry["primary"]),
        state=state,
        node=names.get(node, node) if node else None,
        relocating_to=names.get(target, target) if target and state is CopyState.RELOCATING else None,
        unassigned_reason=reason if state is CopyState.UNASSIGNED else None,
        search_only=bool(entry.get("searchOnly")),
        is_new=reason in NEW_COPY_REASONS,
    )


Sizes = Mapping[tuple[str, int, str], int]
"""Shard sizes in bytes, keyed by index, shard and node ID. A node has at most one copy of a shard."""


def parse_shard_sizes(stats: Json) -> Sizes:
    """Return the shard sizes from `_nodes/stats?level=shards`, omitting copies without a size."""
    return {
        (index, int(number), node_id): copy["store"]["size_in_bytes"]
        for node_id, node in stats.get("nodes", {}).items()
        for index, shards in _get_nested(node, "indices", "shards").items()
        for shard in shards
        for number, copy in shard.items()
        if "store" in copy
    }


def add_shard_sizes(copies: tuple[ShardCopy, ...], node_ids: Mapping[str, str], known: Sizes) -> tuple[ShardCopy, ...]:
    """Return the shard copies with their sizes filled in. `node_ids` maps node names to IDs."""
    return tuple(
        replace(copy, size_bytes=known.get((copy.index, copy.shard, node_ids.get(copy.node or "", ""))))
        for copy in copies
    )


_PEER_LEASE = "peer_recovery/"


def parse_health(body: Json) -> ObservedHealth:
    return ObservedHealth(
        status=Health(body["status"]),
        nodes=body["number_of_nodes"],
        active_shards=body["active_shards"],
        relocating=body["relocating_shards"],
        initializing=body["initializing_shards"],
        unassigned=body["unassigned_shards"],
        pending_tasks=body["number_of_pending_tasks"],
        timed_out=body["timed_out"],
        in_flight_fetch=body["number_of_in_flight_fetch"],
    )


# The defaults that the rules and the dry run need, out of about a thousand.
_DEFAULTS = (
    "cluster.routing.",
    "cluster.max_shards_per_",
    "indices.recovery.max_bytes_per_sec",
    "discovery.zen.minimum_master_nodes",
)


def parse_cluster_settings(body: Json) -> ClusterSettings:
    """Parse a `_cluster/settings?flat_settings=true` response."""
    return ClusterSettings(*(_normalize_settings(body[name]) for name in ("persistent", "transient")))


def parse_settings_with_defaults(body: Json) -> ClusterSettings:
    """Parse flat cluster settings requested with `include_defaults=true`.

    The `persistent` and `transient` sections may be missing, because `filter_path` removes empty objects.
    """
    defaults = {key: value for key, value in _normalize_settings(body["defaults"]).items() if key.startswith(_DEFAULTS)}
    return ClusterSettings(
        _normalize_settings(body.get("persistent", {})), _normalize_settings(body.get("transient", {})), defaults
    )


def parse_file_settings(info: Json) -> dict[str, str]:
    """Parse a `/_nodes/NODE/settings?flat_settings=true` response for a single node."""
    return _normalize_settings(
        {key: value for node in info.get("nodes", {}).values() for key, value in _get_nested(node, "settings").items()}
    )


def merge_master_awareness_settings(settings: ClusterSettings, file: Mapping[str, str]) -> ClusterSettings:
    """Merge the awareness settings from the master's configuration file into the cluster's defaults."""
    aware = {key: value for key, value in file.items() if key.startswith(AWARENESS)}
    return replace(settings, defaults={**settings.defaults, **aware})


def _normalize_settings(layer: Json) -> dict[str, str]:
    # In its defaults, 6.8 reports an empty list as the string "[]".
    return {key: "" if value == "[]" else value for key, value in parse_setting_values(layer).items()}


def parse_voting_config(state: Json) -> VotingConfig | None:
    """Parse the voting configuration in the cluster state metadata. Return None if there is none (6.8)."""
    coordination = state.get("metadata", {}).get("cluster_coordination")
    if coordination is None or "last_committed_config" not in coordination:
        return None
    return VotingConfig(
        config_ids=frozenset(coordination["last_committed_config"]),
        excluded_names=frozenset(entry["node_name"] for entry in coordination.get("voting_config_exclusions", ())),
    )


_JOBS = {"ml": "xpack/ml/", "transform": "data_frame/transforms"}


def parse_active_features(state: Json) -> frozenset[str]:
    """Return the features (`ml`, `transform`) that have running jobs, from the cluster state metadata."""
    metadata = state.get("metadata", {})
    # `task` is an object whose only key is the task name.
    tasks = [
        name
        for task in _get_nested(metadata, "persistent_tasks").get("tasks", ())
        for name in _get_nested(task, "task")
    ]
    return frozenset(
        feature
        for feature, name in _JOBS.items()
        if any(task.startswith(name) for task in tasks) and not _get_nested(metadata, feature).get("upgrade_mode")
    )


def count_running_snapshots(body: Json) -> int:
    """Count the running snapshots in `_snapshot/_status`. `filter_path` omits the list if it is empty."""
    return len(body.get("snapshots", ()))


_FORCE_MERGE = "indices:admin/forcemerge"


def parse_running_tasks(body: Json) -> tuple[str, ...] | None:
    """Return the top-level tasks in `_tasks?group_by=none`, or None if a node did not respond.

    Kibana's poll for due tasks is omitted, because Kibana repeats it every three seconds. Its migrations use a
    versioned index name, so they are included. A canceled task is omitted too, because it may stay listed forever.
    So is a force merge, which a restart does not break.
    """
    if body.get("node_failures"):
        return None
    top_level = (
        task
        for task in body.get("tasks", ())
        if "parent_task_id" not in task
        and not task.get("cancelled")
        and not task["action"].startswith(_FORCE_MERGE)
        and not task.get("description", "").startswith("update-by-query [.kibana_task_manager]")
    )
    return tuple(sorted(f"{task['action']} (task {task['node']}:{task['id']})" for task in top_level))


def parse_merging_nodes(body: Json) -> frozenset[str]:
    """Return the IDs of the nodes in `_tasks?group_by=none` that merge, and do not only coordinate a force merge."""
    return frozenset(task["node"] for task in body.get("tasks", ()) if task["action"] == f"{_FORCE_MERGE}[n]")


def parse_dangling_indices(body: Json) -> tuple[str, ...] | None:
    """Return the names of the dangling indices, or None if a node did not respond."""
    if body.get("_nodes", {}).get("failed"):
        return None
    return tuple(sorted({entry["index_name"] for entry in body.get("dangling_indices", ())}))


def parse_node_shutdowns(state: Json) -> frozenset[str]:
    """Return the IDs of the nodes registered for shutdown in the cluster state metadata."""
    return frozenset(_collect_node_ids(state.get("metadata", {}).get("node_shutdown")))


def _collect_node_ids(value: Json) -> Iterator[str]:
    # Search recursively, because the structure differs among 7.x and 8.x releases.
    if isinstance(value, Mapping):
        if "node_id" in value:
            yield str(value["node_id"])
        value = value.values()
    elif not isinstance(value, list):
        return
    for entry in value:
        yield from _collect_node_ids(entry)


def count_client_requests(body: Json) -> int:
    """Count a node's in-flight client requests, from `_tasks?group_by=none`.

    Child tasks are excluded, because other nodes keep sending them for their own clients while the node has shards.
    """
    return sum(1 for task in body.get("tasks", ()) if "parent_task_id" not in task)


def parse_retention_leases(body: Json) -> tuple[RetentionLease, ...]:
    """Return the copies in `_nodes/NODE/stats?level=shards` that have a retention lease."""
    leases = [
        _parse_retention_lease(node_id, index, int(number), copy, node.get("timestamp"))
        for node_id, node in body.get("nodes", {}).items()
        for index, shards in node.get("indices", {}).get("shards", {}).items()
        for shard in shards
        for number, copy in shard.items()
    ]
    return tuple(lease for lease in leases if lease is not None)


def _parse_retention_lease(
    node_id: str, index: str, shard: int, copy: Json, now_ms: int | None
) -> RetentionLease | None:
    leases = {lease["id"]: lease for lease in copy.get("retention_leases", {}).get("leases", ())}
    own_lease = leases.get(f"{_PEER_LEASE}{node_id}")
    if own_lease is None or sum(name.startswith(_PEER_LEASE) for name in leases) == 1:
        return None
    return RetentionLease(
        index=index,
        shard=shard,
        docs=copy["docs"]["count"],
        retained_operations=max(copy["seq_no"]["global_checkpoint"] + 1 - own_lease["retaining_seq_no"], 0),
        bytes=copy["store"]["size_in_bytes"],
        age_s=(now_ms - own_lease["timestamp"]) / 1000 if now_ms and "timestamp" in own_lease else None,
    )


def parse_node_indices(stats: Json) -> tuple[str, ...] | None:
    """Return the indices in one node's statistics, or None if the node did not respond."""
    for node in stats.get("nodes", {}).values():
        return tuple(sorted(_get_nested(node, "indices", "indices")))
    return None


def parse_recoveries(body: Json) -> tuple[ShardRecovery, ...]:
    """Parse the peer recoveries in a recovery API response. Reused bytes were not copied, so they are excluded."""
    recoveries = [
        _parse_recovery(index, entry)
        for index, value in body.items()
        for entry in value["shards"]
        if entry["type"] == "PEER" and entry["source"].get("name")
    ]
    return tuple(sorted(recoveries, key=lambda recovery: recovery.key))


def _parse_recovery(index: str, entry: Json) -> ShardRecovery:
    return ShardRecovery(
        index=index,
        shard=int(entry["id"]),
        source=entry["source"]["name"],
        target=entry["target"]["name"],
        started_at_ms=entry["start_time_in_millis"],
        bytes=entry["index"]["size"]["recovered_in_bytes"],
        done=entry["stage"] == "DONE",
        took_ms=entry["index"].get("total_time_in_millis", 0),
    )


def parse_index_body(body: Json, name: str) -> IndexBody | None:
    """Parse a `GET INDEX` response. Return None for an alias, which the engine resolves to its index."""
    index = body.get(name)
    if index is None or "settings" not in index:
        return None
    return IndexBody(name, index["settings"], index["mappings"], index["aliases"], index.get("data_stream"))


def parse_rollover_time_ms(body: Json, index: str) -> int | None:
    """Return the latest rollover time in an index's metadata, which records one time per alias.

    Elasticsearch 8 also returns the other backing indices of its data stream.
    """
    rollovers = body.get("metadata", {}).get("indices", {}).get(index, {}).get("rollover_info", {})
    return max((int(rollover["time"]) for rollover in rollovers.values()), default=None)


def parse_write_tasks(body: Json, index: str) -> frozenset[str]:
    """Return the IDs of the tasks in `_tasks` that write to the given index, or whose index is unknown."""
    return frozenset(
        f"{task['node']}:{task['id']}"
        for task in body.get("tasks", ())
        if f"index[{index}]" in task.get("description", "") or "index[" not in task.get("description", "")
    )


def find_reindex_task_id(body: Json, new: str) -> str | None:
    """Return the ID of the top-level task in `_tasks` that reindexes into the given index, or None.

    A canceled task does not count. It can send no further request, and stays listed forever if it was about to repeat
    a rejected one.
    """
    for task in body.get("tasks", ()):
        if "parent_task_id" not in task and not task.get("cancelled") and f" to [{new}]" in task.get("description", ""):
            return f"{task['node']}:{task['id']}"
    return None


def parse_reindex_task(body: Json) -> ReindexTask:
    """Parse a `_tasks/TASK` response.

    The engine forgets a task if the node running it dies. Such a task is reported as failed.
    """
    if "task" not in body:
        return ReindexTask(0, 0, running=False, failure="the engine has lost the task")
    status = body["task"].get("status", {})
    failures = [body["error"]] if "error" in body else body.get("response", {}).get("failures", [])
    failure = next((_describe_failure(entry) for entry in failures), "")
    return ReindexTask(
        _count_copied_documents(status), status.get("total", 0), running=not body["completed"], failure=failure
    )


def add_slice_progress(task: ReindexTask, body: Json) -> ReindexTask:
    """Add the progress of running slices to a reindex task, whose own status counts only finished slices."""
    slices = [subtask["status"] for subtask in body.get("tasks", ())]
    copied = sum(map(_count_copied_documents, slices))
    total = sum(status["total"] for status in slices)
    return replace(task, copied=task.copied + copied, total=task.total + total)


def _count_copied_documents(status: Json) -> int:
    return sum(status.get(name, 0) for name in ("created", "updated", "version_conflicts"))


def _describe_failure(entry: Json) -> str:
    """Format a task error or a document failure as `type: reason`."""
    cause = entry.get("cause") or entry.get("reason")
    error = cause if isinstance(cause, Mapping) else entry
    return f"{error.get('type')}: {error.get('reason')}"
