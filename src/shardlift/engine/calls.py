"""Definitions of the REST requests sent to a cluster. `filter_path` keeps responses small on large clusters."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, Protocol
from urllib.parse import quote

from shardlift.model import Health, IndexBody, Move, ShardCopy

_VOTING_TIMEOUT = "4s"  # an election takes about one second
_FLUSH_TIMEOUT_S = 120.0
_UPGRADE_MODE_TIMEOUT_S = 120
_SCROLL = "10m"
_MISSING = frozenset({404})
_NAMES_LENGTH_MAX = 3000  # the HTTP request line is limited to 4096 characters


class Effect(Enum):
    """What a request does to the cluster, which decides whether the transport may send it again.

    NONE: it reads, or does something that is harmless at any time, such as a refresh.
    REPEATABLE: it makes a change that is harmless if it is applied twice, or late.
    ONCE: any other change. A cluster setting is one, because a late duplicate could follow its undo.
    """

    NONE = auto()
    REPEATABLE = auto()
    ONCE = auto()


@dataclass(frozen=True, slots=True)
class Call:
    """A request to the cluster's REST API.

    `declared_effect`: needed only if a request other than a GET may be sent twice. See `effect`.
    `accepted_statuses`: non-2xx status codes whose body is returned as a result instead of raising an error.
    `wait_s`: how long the engine may delay its response (its `timeout` parameter), added to the transport's timeout.
    `extra_timeout_s`: additional timeout for a slow operation.
    `accepts_master_timeout`: the endpoint accepts `master_timeout`.
    `has_empty_response`: a successful response has no body.
    `has_raw_sources`: each `_source` of the response is returned as text, as in `engine.raw_sources`.
    `anonymous`: send no Authorization header.
    """

    method: str
    path: str
    params: Mapping[str, str] = field(default_factory=dict)
    body: Mapping[str, object] | str | None = None
    accepted_statuses: frozenset[int] = frozenset()
    wait_s: float | None = None
    extra_timeout_s: float = 0
    accepts_master_timeout: bool = False
    has_empty_response: bool = False
    has_raw_sources: bool = False
    anonymous: bool = False
    declared_effect: Effect = Effect.ONCE

    @property
    def effect(self) -> Effect:
        return Effect.NONE if self.method == "GET" else self.declared_effect

    @property
    def fails_after_master_timeout(self) -> bool:
        """Whether the engine discards the result of this read if it took longer than `master_timeout`.

        Some releases do so (RestClusterStateAction, RestGetMappingAction). For other reads, that parameter limits only
        the wait for a master.
        """
        is_limited = self.path.startswith("/_cluster/state/") or self.path.endswith("/_mapping")
        return self.effect is Effect.NONE and self.accepts_master_timeout and is_limited


class Requester(Protocol):
    """A callable that sends a request and parses the response. Raises EngineError."""

    def __call__[T](self, call: Call, read: Callable[[Any], T], /) -> Awaitable[T]: ...


class CallError(Exception):
    """A request to a single node failed.

    `status` is the HTTP status of an error response. `cause` is the underlying exception if there was no response.
    `may_be_applied`: the request was sent, and no response proves that the cluster has dropped it.
    `types`: as in `EngineError`.
    """

    def __init__(
        self,
        reason: str,
        status: int | None = None,
        cause: Exception | None = None,
        *,
        may_be_applied: bool = False,
        types: frozenset[str] = frozenset(),
    ) -> None:
        super().__init__(reason)
        self.status = status
        self.cause = cause
        self.may_be_applied = may_be_applied
        self.types = types


IDENTITY = Call("GET", "/_cluster/state/master_node", {"local": "true", "filter_path": "cluster_uuid"})
KNOWN_MASTER = Call("GET", IDENTITY.path, {"local": "true", "filter_path": "master_node"})

_COPY = "routing_table.indices.*.shards.*."
_COPY_FIELDS = ("primary", "state", "node", "relocating_node", "unassigned_info.reason", "searchOnly")
_RECOVERY = "*.shards."
_RECOVERY_FIELDS = (
    "id", "type", "stage", "start_time_in_millis", "source.name", "target.name", "index.size.recovered_in_bytes",
    "index.total_time_in_millis",
)  # fmt: skip
_MEMBER_FIELDS = ("name", "ephemeral_id", "transport_address")
# List the fields explicitly, because the plugins metric also returns dozens of modules with their descriptions.
_NODE_FIELDS = (
    "version",
    "build_type",
    "build_flavor",
    "settings.path.home",
    "roles",
    "attributes",
    "plugins.name",
    "plugins.version",
    "jvm.start_time_in_millis",
    "os.allocated_processors",
    "os.available_processors",
)
_STATS_FIELDS = (
    "fs.total",
    "fs.data.total_in_bytes",
    "fs.data.available_in_bytes",
    "process.cpu.percent",
    "os.cpu.load_average",
    "jvm.mem.heap_used_percent",
    "thread_pool.search.queue",
    "thread_pool.search.rejected",
    "thread_pool.write.queue",
    "thread_pool.write.rejected",
    "indices.search.query_total",
    "indices.search.query_time_in_millis",
    "indices.search.*_current",
    "indices.search.open_contexts",
    "indices.indexing.index_total",
    "indices.indexing.index_time_in_millis",
)
# Operations that a restart interrupts. Resize covers shrink, split and clone; 6.8 has a separate name for shrink.
_RESTART_SENSITIVE_ACTIONS = ("*reindex*", "*byquery*", "*forcemerge*", "*resize*", "*shrink*")


def join_fields(prefix: str, names: tuple[str, ...]) -> str:
    return ",".join(prefix + name for name in names)


def join_names(names: Iterable[str]) -> str:
    return ",".join(quote(name, safe="") for name in names)


NAMES_PER_CHANGE = 100
"""The most indices that one request changes. The master applies them in one update of the cluster state."""


def split_names(names: Iterable[str], count_max: int) -> Iterator[list[str]]:
    """Split names into batches that fit in a request path."""
    page: list[str] = []
    for name in names:
        if page and (len(page) == count_max or len(join_names([*page, name])) > _NAMES_LENGTH_MAX):
            yield page
            page = []
        page.append(name)
    if page:
        yield page


ROOT = Call("GET", "/")
ALIVE = Call("GET", "/_cluster/health", {"local": "true", "timeout": "0s"})
ELECTED = Call(
    "GET", "/_cluster/state/master_node,nodes", {"filter_path": "master_node,nodes.*.name"}, accepts_master_timeout=True
)
MEMBERS = Call(
    "GET",
    "/_cluster/state/master_node,nodes",
    {"filter_path": "master_node,cluster_manager_node," + join_fields("nodes.*.", _MEMBER_FIELDS)},
    accepts_master_timeout=True,
)
NODES = Call(
    "GET", "/_nodes/jvm,os,plugins,settings", {"filter_path": join_fields("nodes.*.", _NODE_FIELDS), "timeout": "3s"}
)
_FIELDS_WITHOUT_PLUGINS = tuple(name for name in _NODE_FIELDS if not name.startswith("plugins."))
NODES_WITHOUT_PLUGINS = Call(
    "GET", "/_nodes/jvm,os,settings", {"filter_path": join_fields("nodes.*.", _FIELDS_WITHOUT_PLUGINS), "timeout": "3s"}
)
# The address, process ID and paths of each node. Only includes settings from the configuration file, not defaults.
NODE_LOCATIONS = Call(
    "GET",
    "/_nodes/http,jvm,settings",
    {"filter_path": "nodes.*.name,nodes.*.http.publish_address,nodes.*.jvm.pid,nodes.*.settings.path", "timeout": "3s"},
)
JVM_ARGUMENTS = Call(
    "GET",
    "/_nodes/jvm",
    {"filter_path": join_fields("nodes.*.", ("name", "jvm.pid", "jvm.input_arguments")), "timeout": "3s"},
)
MOUNTS = Call("GET", "/_nodes/stats/fs", {"filter_path": "nodes.*.name,nodes.*.fs.data", "timeout": "3s"})
VERSIONS = Call("GET", "/_nodes/_all/none", {"filter_path": "nodes.*.version", "timeout": "3s"})
OWN_VERSION = Call("GET", "/_nodes/_local/none", {"filter_path": "nodes.*.version"})
OWN_NAME = Call("GET", "/_nodes/_local/none", {"filter_path": "nodes.*.name"})
STATS = Call(
    "GET",
    "/_nodes/stats/fs,process,os,jvm,thread_pool,indices/search,indexing",
    {"filter_path": join_fields("nodes.*.", _STATS_FIELDS), "timeout": "3s"},
)
# Node statistics with shard sizes. `_cat/shards` also reports sizes, but makes every node compute all statistics.
STATS_WITH_SIZES = Call(
    "GET",
    f"{STATS.path},store",
    {
        "level": "shards",
        "filter_path": f"{STATS.params['filter_path']},nodes.*.indices.shards.*.*.store.size_in_bytes",
        "timeout": "3s",
    },
)
ROUTING = Call(
    "GET",
    "/_cluster/state/nodes,routing_table",
    {"filter_path": "nodes.*.name," + join_fields(_COPY, _COPY_FIELDS)},
    accepts_master_timeout=True,
)
# Running machine learning jobs and transforms, and whether upgrade mode has paused them.
_JOB_FIELDS = ("persistent_tasks.tasks.task", "ml.upgrade_mode", "transform.upgrade_mode")
SLM_FIELDS = tuple(
    f"snapshot_lifecycle.policies.*.policy.{name}" for name in ("repository", "schedule", "config.indices")
)
_METADATA_FIELDS = (
    *_JOB_FIELDS,
    *SLM_FIELDS,
    "cluster_coordination",
    "node_shutdown",
    "indices.*.state",
    "indices.*.settings",
    "indices.*.system",
)
_TEMPLATE_FIELDS = (
    # Every template that can create an index has one of these two fields.
    "templates.*.order",
    "index_template.index_template.*.index_patterns",
    "templates.*.settings",
    *(f"{kind}.{kind}.*.template.settings" for kind in ("index_template", "component_template")),
    # Only the vector engines are needed from the mappings.
    "templates.*.mappings.**.method.engine",
    *(f"{kind}.{kind}.*.template.mappings.**.method.engine" for kind in ("index_template", "component_template")),
)
JOBS = Call(
    "GET",
    "/_cluster/state/metadata",
    {"filter_path": join_fields("metadata.", _JOB_FIELDS)},
    accepts_master_timeout=True,
)
# The pattern matches no index, so the master serializes no mappings.
VOTING = Call(
    "GET",
    "/_cluster/state/metadata/shardlift-no-such-index-*",
    {"filter_path": "metadata.cluster_coordination"},
    accepts_master_timeout=True,
)
CLEAR_VOTING = Call(
    "DELETE", "/_cluster/voting_config_exclusions", {"wait_for_removal": "false"}, has_empty_response=True
)
SETTINGS = Call("GET", "/_cluster/settings", {"flat_settings": "true"}, accepts_master_timeout=True)
# Flat setting keys contain dots, which `filter_path` treats as separators, so only wildcards can match them.
ALL_SETTINGS = Call(
    "GET",
    "/_cluster/settings",
    {
        "flat_settings": "true",
        "include_defaults": "true",
        "filter_path": "persistent,transient,defaults.cluster*,defaults.indices*,defaults.discovery*",
    },
    accepts_master_timeout=True,
)
# The defaults above include the responding node's configuration file. However, the master allocates shards, and
# Elastic's manual configures awareness only on master-eligible nodes.
MASTERS_AWARENESS = Call(
    "GET",
    "/_nodes/_master/settings",
    {"flat_settings": "true", "timeout": "3s", "filter_path": "nodes.*.settings.cluster*awareness*"},
)
# Settings from the nodes' configuration files, without defaults. See `ALL_SETTINGS` for the wildcard.
CONFIGURED = Call(
    "GET",
    "/_nodes/settings",
    {"flat_settings": "true", "timeout": "3s", "filter_path": "nodes.*.name,nodes.*.settings.indices*"},
)
RUNNING_WORK = Call(
    "GET",
    "/_tasks",
    {
        "actions": ",".join(_RESTART_SENSITIVE_ACTIONS),
        "group_by": "none",
        "timeout": "3s",
        "filter_path": join_fields("tasks.", ("node", "id", "action", "parent_task_id")) + ",node_failures.type",
    },
)
RUNNING_WORK_DETAILS = Call(
    "GET",
    RUNNING_WORK.path,
    {
        **RUNNING_WORK.params,
        "detailed": "true",
        "filter_path": f"{RUNNING_WORK.params['filter_path']},tasks.description,tasks.cancelled",
    },
)
DANGLING = Call("GET", "/_dangling", {"filter_path": "dangling_indices.index_name,_nodes.failed"})
RUNNING_SNAPSHOTS = Call(
    "GET", "/_snapshot/_status", {"filter_path": "snapshots.snapshot"}, accepts_master_timeout=True
)
_RETAINED = "nodes.*.indices.shards.*.*."
_RETAINED_FIELDS = ("docs.count", "store.size_in_bytes", "seq_no.global_checkpoint", "retention_leases.leases")
CLIENT_REQUESTS = Call("GET", "/_tasks", {"nodes": "_local", "actions": "indices:data/*", "group_by": "none"})


def build_metadata_call(*, templates: bool) -> Call:
    """Build the request for the cluster state metadata.

    The response lists all indices, including hidden and protected ones, regardless of the account's index permissions.
    """
    fields = _METADATA_FIELDS + (_TEMPLATE_FIELDS if templates else ())
    # Beats puts about a thousand field names in this setting of each index, and no rule needs it.
    wanted = f"{join_fields('metadata.', fields)},-metadata.indices.*.settings.*default_field"
    params = {"flat_settings": "true", "filter_path": wanted}
    return Call("GET", "/_cluster/state/metadata", params, accepts_master_timeout=True)


def build_node_ping_call(node: str) -> Call:
    """Build a request that checks whether a node is responsive.

    The request can be sent to any other node. The response lists the target node only if it replies in time.
    """
    return Call("GET", f"/_nodes/{quote(node, safe='')}/none", {"filter_path": "nodes.*.version", "timeout": "2s"})


def build_retention_leases_call(node: str) -> Call:
    return Call(
        "GET",
        f"/_nodes/{quote(node, safe='')}/stats/indices/docs,store",
        {"level": "shards", "filter_path": f"nodes.*.timestamp,{join_fields(_RETAINED, _RETAINED_FIELDS)}"},
    )


def build_node_indices_call(node: str) -> Call:
    """Build the request for the names of the indices that have a shard copy on a node."""
    params = {"level": "indices", "filter_path": "nodes.*.name,nodes.*.indices.indices.*.store.size_in_bytes"}
    return Call("GET", f"/_nodes/{quote(node, safe='')}/stats/indices/store", {**params, "timeout": "3s"})


def build_routing_call(indices: Iterable[str]) -> Call:
    """Build the request for a part of the routing table. The engine omits indices that no longer exist."""
    return replace(ROUTING, path=f"{ROUTING.path}/{join_names(indices)}")


def build_health_call(*, wait_stable: bool, wait_status: Health | None, timeout_s: float, wait_nodes: int = 0) -> Call:
    """Build a cluster health request. If the wait times out, the response is 408 or 200 with `timed_out` set."""
    params: dict[str, str] = {}
    if wait_stable:
        params |= {
            "wait_for_no_relocating_shards": "true",
            "wait_for_no_initializing_shards": "true",
            "wait_for_events": "languid",
        }
    if wait_status is not None:
        params["wait_for_status"] = str(wait_status)
    if wait_nodes:
        params["wait_for_nodes"] = f">={wait_nodes}"
    return Call(
        "GET",
        "/_cluster/health",
        params,
        accepted_statuses=frozenset({408}),
        wait_s=timeout_s,
        accepts_master_timeout=True,
    )


def build_put_setting_call(layer: str, key: str, value: str | None) -> Call:
    return Call("PUT", "/_cluster/settings", body={layer: {key: value}}, accepts_master_timeout=True)


REMOVE_ARCHIVED = Call(
    "PUT",
    "/_cluster/settings",
    body={layer: {"archived.*": None} for layer in ("persistent", "transient")},
    accepts_master_timeout=True,
    declared_effect=Effect.REPEATABLE,
)


def build_upgrade_mode_call(feature: str, *, enabled: bool) -> Call:
    """Build the request that sets upgrade mode for `ml` or `transform`. It returns once all jobs have paused."""
    path = f"/_{feature}/set_upgrade_mode"
    params = {"enabled": str(enabled).lower(), "timeout": f"{_UPGRADE_MODE_TIMEOUT_S}s"}
    return Call("POST", path, params, extra_timeout_s=_UPGRADE_MODE_TIMEOUT_S)


def build_voting_exclusion_call(by: str, node: str) -> Call:
    """Build a voting exclusion request, which returns once the node has left the voting configuration.

    `by` is `node_names` or `node_ids`.
    """
    return Call(
        "POST", "/_cluster/voting_config_exclusions", {by: node, "timeout": _VOTING_TIMEOUT}, has_empty_response=True
    )


def build_legacy_voting_exclusion_call(node: str) -> Call:
    """Build a voting exclusion request for Elasticsearch 7.0 to 7.7."""
    path = f"/_cluster/voting_config_exclusions/{quote(node, safe='')}"
    return Call("POST", path, {"timeout": _VOTING_TIMEOUT}, has_empty_response=True)


def build_allocation_explain_call(copy: ShardCopy, node: str | None) -> Call:
    """Build an allocation explain request. `node` is the shard copy's node, or None if it is unassigned."""
    body: dict[str, object] = {"index": copy.index, "shard": copy.shard, "primary": copy.primary}
    if node is not None:
        body["current_node"] = node
    return Call("POST", "/_cluster/allocation/explain", body=body, declared_effect=Effect.NONE)


def build_flush_call(*, synced: bool) -> Call:
    """Build a flush request.

    A synced flush returns 409 if a shard copy is being written to, which only means that the copy gets no sync marker.
    """
    path = "/_flush/synced" if synced else "/_flush"
    return Call(
        "POST", path, accepted_statuses=frozenset({409}), extra_timeout_s=_FLUSH_TIMEOUT_S, declared_effect=Effect.NONE
    )


def build_get_index_call(name: str) -> Call:
    return Call(
        "GET",
        _format_index_path(name),
        {"flat_settings": "true"},
        accepted_statuses=_MISSING,
        accepts_master_timeout=True,
    )


def build_index_markers_call(pattern: str) -> Call:
    """Build the request for the `_meta` marker in the mappings of indices created by Shardlift."""
    fields = {"expand_wildcards": "all", "filter_path": "*.mappings._meta.shardlift"}
    return Call("GET", f"/{quote(pattern, safe=',*')}/_mapping", fields, accepts_master_timeout=True)


def build_create_index_call(body: IndexBody) -> Call:
    """Build a create index request. A duplicate request fails with 400."""
    return Call(
        "PUT",
        _format_index_path(body.name),
        body={"settings": body.settings, "mappings": body.mappings},
        accepts_master_timeout=True,
    )


def build_delete_index_call(name: str) -> Call:
    return Call("DELETE", _format_index_path(name), accepted_statuses=_MISSING, accepts_master_timeout=True)


def build_put_index_settings_call(names: Iterable[str], settings: Mapping[str, object]) -> Call:
    return Call("PUT", f"/{join_names(names)}/_settings", body=settings, accepts_master_timeout=True)


def build_put_meta_call(index: IndexBody) -> Call:
    """Build the request that replaces `_meta`.

    It repeats the mapping's other top-level parameters, because some releases take an omitted `enabled` for a change.
    """
    body = {key: value for key, value in index.mappings.items() if key != "properties"}
    return Call("PUT", f"{_format_index_path(index.name)}/_mapping", body=body, accepts_master_timeout=True)


def build_write_block_call(name: str) -> Call:
    """Build the request that adds a write block to an index.

    The engine waits up to about 30 s for in-flight writes, and reports whether they have finished.
    """
    return Call(
        "PUT", f"{_format_index_path(name)}/_block/write", extra_timeout_s=_FLUSH_TIMEOUT_S, accepts_master_timeout=True
    )


def build_refresh_call(name: str) -> Call:
    return Call(
        "POST", f"{_format_index_path(name)}/_refresh", extra_timeout_s=_FLUSH_TIMEOUT_S, declared_effect=Effect.NONE
    )


def build_flush_index_call(name: str) -> Call:
    return Call(
        "POST", f"{_format_index_path(name)}/_flush", extra_timeout_s=_FLUSH_TIMEOUT_S, declared_effect=Effect.NONE
    )


def build_test_search_call(name: str) -> Call:
    return Call(
        "GET", f"{_format_index_path(name)}/_search", {"size": "0", "terminate_after": "1", "request_cache": "false"}
    )


def build_count_call(name: str) -> Call:
    return Call("GET", f"{_format_index_path(name)}/_count", extra_timeout_s=_FLUSH_TIMEOUT_S)


def build_reindex_call(old: str, new: str, per_second: int, hits_max: int, *, types: bool) -> Call:
    """Build a reindex request that copies only the documents missing from the new index, with their versions.

    Set `types` if the engine still has mapping types. An engine without the reindex module returns 400 or 405.
    """
    dest: dict[str, object] = {"index": new, "version_type": "external", **({"type": "_doc"} if types else {})}
    params = {"wait_for_completion": "false", "slices": "auto", "requests_per_second": str(per_second)}
    body = {"conflicts": "proceed", "source": {"index": old, "size": hits_max}, "dest": dest}
    return Call("POST", "/_reindex", params, body=body, accepted_statuses=frozenset({400, 405}))


WRITE_TASKS = Call(
    "GET",
    "/_tasks",
    {
        "actions": "indices:data/write/bulk[s]*",  # the shard-level action behind every kind of write
        "detailed": "true",
        "group_by": "none",
        "filter_path": join_fields("tasks.", ("node", "id", "description")) + ",node_failures.type",
    },
)

REINDEX_TASKS = Call(
    "GET",
    "/_tasks",
    {
        "actions": "*data/write/reindex",
        "detailed": "true",
        "group_by": "none",
        "filter_path": join_fields("tasks.", ("node", "id", "description", "parent_task_id", "cancelled"))
        + ",node_failures.type",
    },
)


def build_get_task_call(task: str) -> Call:
    return Call("GET", f"/_tasks/{quote(task, safe='')}", accepted_statuses=_MISSING)


def build_reindex_slices_call(task: str) -> Call:
    """Build the request that lists the running slices of a reindex task."""
    params = {"parent_task_id": task, "actions": "*data/write/reindex", "detailed": "true", "group_by": "none"}
    return Call("GET", "/_tasks", {**params, "filter_path": "tasks.status"})


def build_rethrottle_call(task: str, per_second: int) -> Call:
    path = f"/_reindex/{quote(task, safe='')}/_rethrottle"
    params = {"requests_per_second": str(per_second)}
    return Call("POST", path, params, accepted_statuses=_MISSING, declared_effect=Effect.REPEATABLE)


def build_cancel_task_call(task: str) -> Call:
    path = f"/_tasks/{quote(task, safe='')}/_cancel"
    return Call("POST", path, accepted_statuses=_MISSING, declared_effect=Effect.REPEATABLE)


def build_update_aliases_call(actions: list[dict[str, object]]) -> Call:
    return Call("POST", "/_aliases", body={"actions": actions}, accepts_master_timeout=True)


def build_rollover_call(name: str) -> Call:
    return Call("POST", f"{_format_index_path(name)}/_rollover", accepts_master_timeout=True)


def build_rollover_info_call(name: str) -> Call:
    fields = {"filter_path": "metadata.indices.*.rollover_info.*.time"}
    return Call("GET", f"/_cluster/state/metadata{_format_index_path(name)}", fields, accepts_master_timeout=True)


def build_modify_data_stream_call(actions: list[dict[str, object]]) -> Call:
    return Call("POST", "/_data_stream/_modify", body={"actions": actions})


def build_open_scroll_call(old: str, size: int, *, has_sources: bool = True) -> Call:
    """Build the request that opens a scroll and returns its first page."""
    body = {"size": size, "sort": ["_doc"], "track_total_hits": True, "version": True}
    body |= {} if has_sources else {"_source": False}
    path = f"{_format_index_path(old)}/_search"
    return Call(
        "POST",
        path,
        {"scroll": _SCROLL},
        body,
        extra_timeout_s=_FLUSH_TIMEOUT_S,
        declared_effect=Effect.NONE,
        has_raw_sources=True,
    )


def build_next_scroll_page_call(scroll: str) -> Call:
    """Build the request for a scroll's next page. Repeating it skips a page, so callers must count the documents."""
    body = {"scroll": _SCROLL, "scroll_id": scroll}
    return Call(
        "POST",
        "/_search/scroll",
        body=body,
        extra_timeout_s=_FLUSH_TIMEOUT_S,
        declared_effect=Effect.NONE,
        has_raw_sources=True,
    )


def build_bulk_call(new: str, lines: str) -> Call:
    """Build a bulk request. Its actions must have external versions, so that they do nothing the second time."""
    path = f"{_format_index_path(new)}/_bulk"
    return Call("POST", path, body=lines, extra_timeout_s=_FLUSH_TIMEOUT_S, declared_effect=Effect.REPEATABLE)


def _format_index_path(name: str) -> str:
    return f"/{quote(name, safe='')}"


def build_recoveries_call(fields: tuple[str, ...] = _RECOVERY_FIELDS, *, hidden_and_closed: bool) -> Call:
    """Build the request for the recoveries of existing shard copies. Hidden indices require `hidden_and_closed`."""
    params = {"filter_path": join_fields(_RECOVERY, fields)}
    if hidden_and_closed:
        params["expand_wildcards"] = "all"
    return Call("GET", "/_recovery", params)


def build_active_recoveries_call(*, hidden_and_closed: bool) -> Call:
    call = build_recoveries_call(hidden_and_closed=hidden_and_closed)
    return replace(call, params={**call.params, "active_only": "true"})


def build_index_recoveries_call(indices: Iterable[str]) -> Call:
    params = {"filter_path": join_fields(_RECOVERY, _RECOVERY_FIELDS), "ignore_unavailable": "true"}
    return Call("GET", f"/{join_names(indices)}/_recovery", params)


def _build_metric_params(*, metric: bool) -> dict[str, str]:
    """Return the query parameters that omit the cluster state from a reroute response.

    Pass `metric=False` for Elasticsearch 9, which never returns the state and logs any use of the `metric` parameter.
    """
    return {"metric": "none"} if metric else {}


def build_retry_failed_call(*, metric: bool) -> Call:
    params = {"retry_failed": "true", **_build_metric_params(metric=metric), "filter_path": "acknowledged"}
    return Call("POST", "/_cluster/reroute", params, accepts_master_timeout=True, declared_effect=Effect.REPEATABLE)


def build_reroute_call(moves: tuple[Move, ...], *, dry_run: bool, metric: bool) -> Call:
    """Build a reroute request that moves shard copies.

    Because of the explain parameter, the engine returns 200 even if it rejects some moves, and starts the others.
    """
    commands = [
        {"move": {"index": move.index, "shard": move.shard, "from_node": move.source, "to_node": move.target}}
        for move in moves
    ]
    return _build_commands_call(commands, dry_run=dry_run, metric=metric)


def build_cancel_moves_call(moves: tuple[Move, ...], *, metric: bool) -> Call:
    """Build a reroute request that cancels relocations on their targets. On a source, it would fail the copy itself."""
    commands = [{"cancel": {"index": move.index, "shard": move.shard, "node": move.target}} for move in moves]
    return _build_commands_call(commands, dry_run=False, metric=metric)


def _build_commands_call(commands: Sequence[Mapping[str, object]], *, dry_run: bool, metric: bool) -> Call:
    params = {"explain": "true", **_build_metric_params(metric=metric), "filter_path": "explanations"}
    if dry_run:
        params["dry_run"] = "true"
    effect = Effect.NONE if dry_run else Effect.ONCE
    body = {"commands": commands}
    return Call("POST", "/_cluster/reroute", params, body, accepts_master_timeout=True, declared_effect=effect)
