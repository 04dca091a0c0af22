"""The engine's JSON, turned into model values. Pure.

Each function raises LookupError, TypeError or ValueError if the JSON has another shape than expected.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from shardlift.model import (
    AWARENESS,
    ClusterSettings,
    CopyState,
    EngineKind,
    Health,
    HealthSeen,
    IndexBody,
    IndexSeen,
    NodeSeen,
    PluginSeen,
    Recovery,
    ReindexTask,
    RetainedCopy,
    ShardCopy,
    Version,
    VotingSeen,
)
from shardlift.model.readiness import DataMount

Json = Any

_LOWEST_ELASTICSEARCH_MAJOR = 6  # OpenSearch began anew at 1; Elasticsearch below 6.8 is out of our range


def engine_of(version: Version) -> EngineKind:
    """Return the engine that has this version. No version belongs to both engines."""
    return EngineKind.ELASTICSEARCH if version.major >= _LOWEST_ELASTICSEARCH_MAJOR else EngineKind.OPENSEARCH


def node_names(state: Json) -> dict[str, str]:
    """Return node names by node id, from a cluster state with `nodes`."""
    return {node_id: node["name"] for node_id, node in state.get("nodes", {}).items()}


def elected(state: Json) -> str | None:
    """Return the name of the elected master, from a cluster state with `master_node` and `nodes`."""
    node_id = state.get("master_node") or state.get("cluster_manager_node")
    return node_names(state).get(node_id) if node_id else None


def versions(info: Json) -> frozenset[Version]:
    """Return the versions that run in the cluster, from `/_nodes`."""
    return frozenset(Version.parse(node["version"]) for node in info["nodes"].values())


def members(state: Json, info: Json) -> tuple[NodeSeen, ...]:
    """Return the nodes in the master's list, with the details that each node reports of itself, sorted by name.

    We omit a node that did not answer `/_nodes`, because it is leaving or hangs. Its version is unknown, so it must
    not look like an upgraded node.
    """
    own = info["nodes"]
    seen = (_member(node_id, entry, own[node_id]) for node_id, entry in state["nodes"].items() if node_id in own)
    return tuple(sorted(seen, key=lambda node: node.name))


_UNFINISHED = re.compile(r"-(alpha|beta|rc)\d")


def _member(node_id: str, entry: Json, own: Json) -> NodeSeen:
    version = Version.parse(own["version"])
    plugins = (PluginSeen(plugin["name"], str(plugin["version"])) for plugin in own.get("plugins", ()))
    return NodeSeen(
        name=entry["name"],
        id=node_id,
        ephemeral_id=entry["ephemeral_id"],
        address=entry["transport_address"],
        engine=engine_of(version),
        version=version,
        roles=frozenset(own.get("roles", ())),
        attributes={str(key): str(value) for key, value in own.get("attributes", {}).items()},
        plugins=tuple(sorted(plugins, key=lambda plugin: plugin.name)),
        started_at_ms=own.get("jvm", {}).get("start_time_in_millis"),
        installed_as=str(own.get("build_type", "")),
        unfinished=_UNFINISHED.search(own["version"]) is not None,
        home=str(_at(own, "settings", "path").get("home", "")),
        flavor=str(own.get("build_flavor", "")),
    )


def places(info: Json) -> dict[str, tuple[str, int, Mapping[str, str]]]:
    """Return the published HTTP address of each node, its process id and its folders, by node name.

    An address may begin with a host name: `node-1/10.0.0.1:9200`.
    """
    found: dict[str, tuple[str, int, Mapping[str, str]]] = {}
    for node in info["nodes"].values():
        address = str(_at(node, "http").get("publish_address", "")).rpartition("/")[2]
        folders = {str(name): flat_value(value) for name, value in _at(node, "settings", "path").items()}
        found[str(node["name"])] = address, int(_at(node, "jvm").get("pid", 0)), folders
    return found


def started_by_image(info: Json) -> frozenset[str]:
    """Return the nodes that are the first process of a container, or that a vendor's entrypoint has started."""
    return frozenset(
        node["name"]
        for node in info.get("nodes", {}).values()
        if _at(node, "jvm").get("pid") == 1
        or any(one.endswith(".cgroups.hierarchy.override=/") for one in _at(node, "jvm").get("input_arguments", ()))
    )


def data_mounts(stats: Json) -> dict[str, tuple[DataMount, ...]]:
    """Return the file system of each data path, by node name. The engine writes a mount as `/ (overlay)`."""
    return {
        str(node["name"]): tuple(
            DataMount(one["path"], one["mount"].rpartition(" (")[0], one["type"])
            for one in _at(node, "fs").get("data", ())
        )
        for node in stats.get("nodes", {}).values()
    }


# Elasticsearch 7.10 reports this version for an OpenSearch 1.x node in its cluster, because that node pretends it.
_DISGUISE = Version(7, 10, 2)


def disguised(nodes: tuple[NodeSeen, ...]) -> tuple[str, ...]:
    """Return the names of the nodes that may pretend another version. Only they themselves report the real one."""
    return tuple(node.name for node in nodes if node.version == _DISGUISE)


def with_own_versions(nodes: tuple[NodeSeen, ...], own: Mapping[str, Version | None]) -> tuple[NodeSeen, ...]:
    """Return the nodes with the versions that they reported themselves. Omits nodes that did not answer (None)."""
    seen = ((node, own.get(node.name, node.version)) for node in nodes)
    return tuple(replace(node, version=its, engine=engine_of(its)) for node, its in seen if its is not None)


def with_load(nodes: tuple[NodeSeen, ...], stats: Json) -> tuple[NodeSeen, ...]:
    """Return the nodes with the disk and load figures that `/_nodes/stats` has."""
    found = stats.get("nodes", {})
    return tuple(_loaded(node, found.get(node.id, {})) for node in nodes)


def _loaded(node: NodeSeen, stats: Json) -> NodeSeen:
    disk = _at(stats, "fs", "total")
    load = _at(stats, "os", "cpu", "load_average").get("1m")
    return replace(
        node,
        disk_total_bytes=_known(disk.get("total_in_bytes")),
        disk_available_bytes=_known(disk.get("available_in_bytes")),
        heap_used_percent=_known(_at(stats, "jvm", "mem").get("heap_used_percent")),
        cpu_percent=_known(_at(stats, "process", "cpu").get("percent")),
        load_1m=float(load) if isinstance(load, int | float) and load >= 0 else None,
        search_queue=_known(_at(stats, "thread_pool", "search").get("queue")),
        write_queue=_known(_at(stats, "thread_pool", "write").get("queue")),
        search_total=_known(_at(stats, "indices", "search").get("query_total")),
        search_time_ms=_known(_at(stats, "indices", "search").get("query_time_in_millis")),
        write_total=_known(_at(stats, "indices", "indexing").get("index_total")),
        write_time_ms=_known(_at(stats, "indices", "indexing").get("index_time_in_millis")),
        rejected_total=_sum(_known(_at(stats, "thread_pool", pool).get("rejected")) for pool in ("search", "write")),
    )


def with_processors(nodes: tuple[NodeSeen, ...], info: Json) -> tuple[NodeSeen, ...]:
    """Return the nodes with the number of processors that each engine uses, from `/_nodes/os`."""
    found = info.get("nodes", {})
    return tuple(replace(node, processors=_processors(_at(found.get(node.id, {}), "os"))) for node in nodes)


def configured(info: Json, key: str) -> dict[str, str | None]:
    """Return the value of the key by node name, from `/_nodes/settings?flat_settings=true`. None: it is not set."""
    found = {node["name"]: _at(node, "settings").get(key) for node in info["nodes"].values()}
    return {name: None if value is None else str(value) for name, value in found.items()}


def _processors(os: Mapping[str, Any]) -> int | None:
    return _known(os.get("allocated_processors")) or _known(os.get("available_processors"))


def _at(value: Json, *path: str) -> Mapping[str, Any]:
    """Return the object at the path. Empty if the engine has omitted it."""
    for key in path:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value if isinstance(value, Mapping) else {}


def _sum(figures: Iterable[int | None]) -> int | None:
    known = list(figures)
    return None if None in known else sum(figure or 0 for figure in known)


def _known(value: object) -> int | None:
    """Return a figure, or None if it is unknown. Engines write -1 for a figure that their platform does not have."""
    return value if isinstance(value, int) and value >= 0 else None


_OPENSEARCH_MASK = 0x08000000  # set in OpenSearch's version ids, so that they sort above every Elasticsearch id
_FIRST_INDEX_VERSION = 8_500_000  # Elasticsearch 8.9 and later number index formats apart from releases


def created(version_id: object) -> tuple[EngineKind, Version] | None:
    """Return the engine and version of `index.version.created`, a decimal id such as 7100299 or 136408127.

    An id has two digits each for major, minor, patch and build. From Elasticsearch 8.9 on it is an index format number,
    which contains only the major version. Then minor and patch are 0.
    """
    try:
        number = int(str(version_id))
    except ValueError:
        return None
    if number <= 0:
        return None
    by = EngineKind.ELASTICSEARCH
    if number & _OPENSEARCH_MASK:
        by, number = EngineKind.OPENSEARCH, number ^ _OPENSEARCH_MASK
    elif number >= _FIRST_INDEX_VERSION:
        return by, Version(number // 1_000_000, 0, 0)
    return by, Version(number // 1_000_000, number // 10_000 % 100, number // 100 % 100)


def indices(state: Json) -> tuple[IndexSeen, ...]:
    """Return all indices, sorted by name, from a cluster state's metadata with flat settings."""
    found = state.get("metadata", {}).get("indices", {})
    return tuple(_index(name, found[name]) for name in sorted(found))


def _index(name: str, entry: Json) -> IndexSeen:
    settings = {key: flat_value(value) for key, value in entry["settings"].items()}
    # Elasticsearch treats an index that it has imported as an archive like one of a newer version.
    origin = created(settings.get("index.version.compatibility", settings.get("index.version.created")))
    return IndexSeen(
        name=name,
        created_on=origin[1] if origin else None,
        created_by=origin[0] if origin else None,
        primaries=int(settings["index.number_of_shards"]),
        replicas=int(settings["index.number_of_replicas"]),
        closed=entry["state"] == "close",
        settings=settings,
        system=bool(entry.get("system")),
    )


def flat_value(value: object) -> str:
    """Return a setting as a string. Commas separate the items of a list."""
    if isinstance(value, list):
        return ",".join(str(item) for item in value)
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)


def copies(state: Json) -> tuple[ShardCopy, ...]:
    """Return every copy in the master's routing table, sorted by index and shard, primaries first.

    A relocating copy appears once, on its source. The target is in `relocating_to`.
    """
    names = node_names(state)
    found = [
        _copy(index, int(shard), entry, names)
        for index, table in state.get("routing_table", {}).get("indices", {}).items()
        for shard, entries in table["shards"].items()
        for entry in entries
    ]
    return tuple(sorted(found, key=lambda copy: (copy.index, copy.shard, not copy.primary, copy.node or "")))


def _copy(index: str, shard: int, entry: Json, names: Mapping[str, str]) -> ShardCopy:
    state = CopyState(entry["state"])
    node, target = entry.get("node"), entry.get("relocating_node")
    return ShardCopy(
        index=index,
        shard=shard,
        primary=bool(entry["primary"]),
        state=state,
        node=names.get(node, node) if node else None,
        relocating_to=names.get(target, target) if target and state is CopyState.RELOCATING else None,
        unassigned_reason=entry.get("unassigned_info", {}).get("reason") if state is CopyState.UNASSIGNED else None,
        search_only=bool(entry.get("searchOnly")),
    )


Sizes = Mapping[tuple[str, int, str], int]
"""Bytes by index, shard and node id. A node has at most one copy of a shard."""


def sizes(stats: Json) -> Sizes:
    """Return the sizes of all copies in `_nodes/stats?level=shards`. Omits copies without a size."""
    return {
        (index, int(number), node_id): copy["store"]["size_in_bytes"]
        for node_id, node in stats.get("nodes", {}).items()
        for index, shards in _at(node, "indices", "shards").items()
        for shard in shards
        for number, copy in shard.items()
        if "store" in copy
    }


def with_sizes(found: tuple[ShardCopy, ...], node_ids: Mapping[str, str], known: Sizes) -> tuple[ShardCopy, ...]:
    """Return the copies with their sizes. `node_ids`: ids by node name."""
    return tuple(
        replace(copy, size_bytes=known.get((copy.index, copy.shard, node_ids.get(copy.node or "", ""))))
        for copy in found
    )


_PEER_LEASE = "peer_recovery/"


def health(body: Json) -> HealthSeen:
    return HealthSeen(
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


# The defaults that rules and dry run need. An engine has a thousand.
_DEFAULTS = (
    "cluster.routing.",
    "cluster.max_shards_per_",
    "indices.recovery.max_bytes_per_sec",
    "discovery.zen.minimum_master_nodes",
)


def settings(body: Json) -> ClusterSettings:
    """Read `_cluster/settings?flat_settings=true`."""
    return ClusterSettings(*(_flat(body[name]) for name in ("persistent", "transient")))


def all_settings(body: Json) -> ClusterSettings:
    """Read the same with `include_defaults=true` and a filter, which can remove empty layers."""
    defaults = {key: value for key, value in _flat(body["defaults"]).items() if key.startswith(_DEFAULTS)}
    return ClusterSettings(_flat(body.get("persistent", {})), _flat(body.get("transient", {})), defaults)


def file_settings(info: Json) -> dict[str, str]:
    """Read `/_nodes/{one node}/settings?flat_settings=true`."""
    return _flat(
        {key: value for node in info.get("nodes", {}).values() for key, value in _at(node, "settings").items()}
    )


def with_masters_file(found: ClusterSettings, file: Mapping[str, str]) -> ClusterSettings:
    """Return the settings with the awareness of the master's configuration file among the defaults."""
    aware = {key: value for key, value in file.items() if key.startswith(AWARENESS)}
    return replace(found, defaults={**found.defaults, **aware})


def _flat(layer: Json) -> dict[str, str]:
    # 6.8 writes the text [] for an empty list among the defaults.
    return {key: "" if value == "[]" else flat_value(value) for key, value in layer.items()}


def voting(state: Json) -> VotingSeen | None:
    """Read a cluster state's metadata. None if the engine has no voting configuration (6.8)."""
    found = state.get("metadata", {}).get("cluster_coordination")
    if found is None or "last_committed_config" not in found:
        return None
    return VotingSeen(
        config_ids=frozenset(found["last_committed_config"]),
        excluded_names=frozenset(entry["node_name"] for entry in found.get("voting_config_exclusions", ())),
    )


_JOBS = {"ml": "xpack/ml/", "transform": "data_frame/transforms"}


def jobs(state: Json) -> frozenset[str]:
    """Return which of machine learning and transforms work now, from a cluster state's metadata."""
    metadata = state.get("metadata", {})
    # `task` is an object. Its only key is the name.
    tasks = [name for one in _at(metadata, "persistent_tasks").get("tasks", ()) for name in _at(one, "task")]
    return frozenset(
        feature
        for feature, name in _JOBS.items()
        if any(task.startswith(name) for task in tasks) and not _at(metadata, feature).get("upgrade_mode")
    )


def running_snapshots(body: Json) -> int:
    """Count the running snapshots in `_snapshot/_status`. A filter removes an empty list."""
    return len(body.get("snapshots", ()))


def running_work(body: Json) -> tuple[str, ...] | None:
    """Return the tasks in `_tasks?group_by=none` that no other task has started. None if a node did not answer."""
    if body.get("node_failures"):
        return None
    own = (task for task in body.get("tasks", ()) if "parent_task_id" not in task)
    return tuple(sorted(f"{task['action']} (task {task['node']}:{task['id']})" for task in own))


def dangling(body: Json) -> tuple[str, ...] | None:
    """Return the dangling indices in `_dangling`. None if a node did not answer."""
    if body.get("_nodes", {}).get("failed"):
        return None
    return tuple(sorted({entry["index_name"] for entry in body.get("dangling_indices", ())}))


def leaving(state: Json) -> frozenset[str]:
    """Return the ids of nodes that someone has registered for a shutdown, from a cluster state's metadata."""
    return frozenset(_node_ids(state.get("metadata", {}).get("node_shutdown")))


def _node_ids(value: Json) -> Iterator[str]:
    # Search at any depth, because versions of 7 and 8 have different layouts.
    if isinstance(value, Mapping):
        if "node_id" in value:
            yield str(value["node_id"])
        value = value.values()
    elif not isinstance(value, list):
        return
    for entry in value:
        yield from _node_ids(entry)


def client_requests(body: Json) -> int:
    """Count the requests of clients that the node works on, from `_tasks?group_by=none`.

    This omits requests with a parent. Other nodes send them for their own clients, for as long as the node has shards.
    """
    return sum(1 for task in body.get("tasks", ()) if "parent_task_id" not in task)


def retained(body: Json) -> tuple[RetainedCopy, ...]:
    """Return the copies in `_nodes/NODE/stats?level=shards` that have a retention lease."""
    found = [
        _retained(node_id, index, int(number), copy, node.get("timestamp"))
        for node_id, node in body.get("nodes", {}).items()
        for index, shards in node.get("indices", {}).get("shards", {}).items()
        for shard in shards
        for number, copy in shard.items()
    ]
    return tuple(one for one in found if one is not None)


def _retained(node_id: str, index: str, shard: int, copy: Json, now_ms: int | None) -> RetainedCopy | None:
    leases = {one["id"]: one for one in copy.get("retention_leases", {}).get("leases", ())}
    own = leases.get(f"{_PEER_LEASE}{node_id}")
    if own is None or sum(name.startswith(_PEER_LEASE) for name in leases) == 1:
        return None
    return RetainedCopy(
        index=index,
        shard=shard,
        docs=copy["docs"]["count"],
        behind=max(copy["seq_no"]["global_checkpoint"] + 1 - own["retaining_seq_no"], 0),
        bytes=copy["store"]["size_in_bytes"],
        age_s=(now_ms - own["timestamp"]) / 1000 if now_ms and "timestamp" in own else None,
    )


def recoveries(body: Json) -> tuple[Recovery, ...]:
    """Return the peer recoveries in `_recovery`. Reused bytes do not count, because nobody copied them."""
    found = [
        _recovery(index, entry)
        for index, value in body.items()
        for entry in value["shards"]
        if entry["type"] == "PEER" and entry["source"].get("name")
    ]
    return tuple(sorted(found, key=lambda recovery: recovery.key))


def _recovery(index: str, entry: Json) -> Recovery:
    return Recovery(
        index=index,
        shard=int(entry["id"]),
        source=entry["source"]["name"],
        target=entry["target"]["name"],
        started_at_ms=entry["start_time_in_millis"],
        bytes=entry["index"]["size"]["recovered_in_bytes"],
        done=entry["stage"] == "DONE",
        took_ms=entry["index"].get("total_time_in_millis", 0),
    )


def index_body(body: Json, name: str) -> IndexBody | None:
    """Read `GET INDEX`. For the name of an alias, the engine answers with the index behind it: that is None here."""
    found = body.get(name)
    if found is None or "settings" not in found:
        return None
    return IndexBody(name, found["settings"], found["mappings"], found["aliases"], found.get("data_stream"))


def rolled_over_ms(body: Json) -> int | None:
    """Read `rollover_info` in the cluster state of one index. It has a time for each alias."""
    indices = body.get("metadata", {}).get("indices", {})
    times = [int(one["time"]) for index in indices.values() for one in index["rollover_info"].values()]
    return max(times, default=None)


def writes_to(body: Json, index: str) -> frozenset[str]:
    """Return the ids of the tasks in `_tasks` that write to a shard of this index, or to an unknown one."""
    return frozenset(
        f"{task['node']}:{task['id']}"
        for task in body.get("tasks", ())
        if f"index[{index}]" in task.get("description", "") or "index[" not in task.get("description", "")
    )


def reindex_into(body: Json, new: str) -> str | None:
    """Return the id of the task in `_tasks` that copies into this index. Its parts on other nodes have a parent."""
    for task in body.get("tasks", ()):
        if "parent_task_id" not in task and f" to [{new}]" in task.get("description", ""):
            return f"{task['node']}:{task['id']}"
    return None


def reindex_task(body: Json) -> ReindexTask:
    """Read `_tasks/TASK`. After the death of its node, the engine does not know the task any more."""
    if "task" not in body:
        return ReindexTask(0, 0, running=False, failure="the engine has lost the task")
    status = body["task"].get("status", {})
    failures = [body["error"]] if "error" in body else body.get("response", {}).get("failures", [])
    failure = next((_failure(one) for one in failures), "")
    return ReindexTask(_copied(status), status.get("total", 0), running=not body["completed"], failure=failure)


def with_slices(task: ReindexTask, body: Json) -> ReindexTask:
    """Return the task with the work of its running slices, from `_tasks`. It only counts those that have ended."""
    slices = [one["status"] for one in body.get("tasks", ())]
    copied, total = sum(map(_copied, slices)), sum(one["total"] for one in slices)
    return replace(task, copied=task.copied + copied, total=task.total + total)


def _copied(status: Json) -> int:
    return sum(status.get(name, 0) for name in ("created", "updated", "version_conflicts"))


def _failure(entry: Json) -> str:
    """Return why a task or one of its documents failed."""
    cause = entry.get("cause") or entry.get("reason")
    error = cause if isinstance(cause, Mapping) else entry
    return f"{error.get('type')}: {error.get('reason')}"
