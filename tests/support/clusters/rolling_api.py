"""The REST endpoints of the fake cluster in `rolling_state.py`. An endpoint that it lacks returns 400."""

import json
from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

from tests.support.clusters import rolling_documents as documents
from tests.support.clusters import rolling_snapshots
from tests.support.clusters.filtered_json import render_json
from tests.support.clusters.rolling_documents import Document
from tests.support.clusters.rolling_state import RollingIndex, RollingNode, RollingState

UNSUPPORTED = 400
_HEALTH_ORDER = ("red", "yellow", "green")
_TIMEOUTS = ("timeout", "master_timeout", "cluster_manager_timeout")
_INFO_METRICS = {"settings", "os", "jvm", "http", "plugins", "none"}


@dataclass(frozen=True)
class RollingRequest:
    """A request that `node` has received. `path` is decoded."""

    node: RollingNode
    method: str
    path: str
    params: Mapping[str, str]
    body: bytes = b""

    @property
    def parts(self) -> list[str]:
        return [part for part in self.path.split("/") if part]

    @property
    def key(self) -> Hashable:
        """Identify requests that differ only in their timeouts, or in a node that forwards them."""
        is_local = not self.parts or "_local" in self.parts
        params = sorted((name, value) for name, value in self.params.items() if name not in _TIMEOUTS)
        return self.node.name if is_local else "", self.path, *params

    def is_set(self, name: str) -> bool:
        return self.params.get(name) in ("", "true")


class _RefusalError(Exception):
    def __init__(self, status: int, kind: str, reason: str) -> None:
        self.status = status
        self.body = json.dumps({"error": {"type": kind, "reason": reason}, "status": status}).encode()


class RollingApi:
    """Answers requests at once, and caches the bodies of reads until the state changes."""

    def __init__(self, state: RollingState) -> None:
        self._state = state
        self.repository = rolling_snapshots.RollingRepository(state)
        self._bodies: dict[Hashable, bytes] = {}
        self._cached_revision = 0

    def respond(self, request: RollingRequest) -> tuple[int, bytes]:
        """Return the status code and the body."""
        self._state.finish_recoveries()
        if self._cached_revision != self._state.revision:
            self._bodies, self._cached_revision = {}, self._state.revision
        filter_path = request.params.get("filter_path", "")
        if self._state.master is None and request.path.startswith("/_cluster") and not request.is_set("local"):
            return 503, _RefusalError(503, "cluster_manager_not_discovered_exception", "").body
        try:
            if request.parts[:1] == ["_snapshot"]:  # not cached, because a snapshot advances with time
                return 200, render_json(self._answer_snapshot_request(request), filter_path)
            if request.method != "GET":
                document = self._change(request)
                return 200, b"" if document is None else render_json(document, filter_path)
            if request.key not in self._bodies:
                self._bodies[request.key] = render_json(self._read(request), filter_path)
        except _RefusalError as error:
            return error.status, error.body
        return 200, self._bodies[request.key]

    def is_whole_read(self, request: RollingRequest) -> bool:
        """Return whether the request reads the metadata, the routing table or the recoveries of all indices."""
        match request.parts:
            case ["_cluster", "state", metrics, *names] if {"metadata", "routing_table"} & {*metrics.split(",")}:
                pass
            case [*names, "_recovery"] if not request.is_set("active_only"):
                pass
            case _:
                return False
        return len(self._select_indices(names, must_exist=False)) == len(self._state.indices)

    def _read(self, request: RollingRequest) -> Document:
        state, flat = self._state, request.is_set("flat_settings")
        match request.parts:
            case []:
                document = documents.build_root(request.node)
            case ["_cluster", "health"]:
                health = documents.build_health(state)
                document = health | {"timed_out": not _meets_conditions(health, request.params)}
            case ["_cluster", "settings"]:
                document = documents.build_settings(state, flat=flat, defaults=request.is_set("include_defaults"))
            case ["_cluster", "state", metrics, *names]:
                indices = self._select_indices(names, must_exist=False)
                document = documents.build_cluster_state(state, metrics.split(","), indices, flat=flat)
            case [*names, "_recovery"]:
                indices = self._select_indices(names, must_exist=not request.is_set("ignore_unavailable"))
                document = documents.build_recoveries(indices, active_only=request.is_set("active_only"))
            case ["_nodes", *parts]:
                document = {"nodes": self._read_nodes(request, parts)}
            case _:
                document = self._read_other(request)
        return document

    def _read_other(self, request: RollingRequest) -> Document:
        match request.parts:
            case ["_tasks"]:
                return {"tasks": []}
            case ["_dangling"]:
                return {"_nodes": {"failed": 0}, "dangling_indices": []}
            case ["_plugins", "_ism" | "_sm", "policies"] if not self._state.is_elasticsearch:
                return {"policies": [], "total_policies": 0}
            case ["_alias"]:
                return {name: {"aliases": {"logs": {}}} for name in self._state.indices}
            case _:
                raise _make_unsupported_error(request)

    def _answer_snapshot_request(self, request: RollingRequest) -> Document:
        match request.method, request.parts[1:]:
            case "GET", ["_all"]:
                return {rolling_snapshots.NAME: {"type": "fs", "settings": {"location": "/srv/snapshots"}}}
            case "GET", ["_status"]:
                return self.repository.build_status()
            case _, [repository, *_] if repository != rolling_snapshots.NAME:
                raise _RefusalError(404, "repository_missing_exception", f"[{repository}] missing")
            case "POST", [_, "_verify"]:
                return {"nodes": {node.id: {"name": node.name} for node in self._state.list_members()}}
            case "PUT", [_, name]:
                self.repository.start_snapshot(name, json.loads(request.body))
                return {"accepted": True}
            case "GET", [_, names] if self._state.is_elasticsearch or "index_names" not in request.params:
                verbose, index_names = (request.params.get(name) != "false" for name in ("verbose", "index_names"))
                return self.repository.build_listing(names, verbose=verbose, index_names=index_names)
            case _:
                raise _make_unsupported_error(request)

    def _read_nodes(self, request: RollingRequest, parts: list[str]) -> Document:
        has_selector = bool(parts) and not {*parts[0].split(",")} <= {"stats", *_INFO_METRICS}
        selector, *parts = parts if has_selector else ["_all", *parts]
        special = {"_local": request.node, "_master": self._state.master, "_cluster_manager": self._state.master}
        nodes = [
            node
            for node in self._state.list_members()
            if any(name in ("_all", node.name, node.id) or special.get(name) is node for name in selector.split(","))
        ]
        metrics = [part.split(",") for part in (*parts, "_all", "_all")]
        if parts[:1] == ["stats"]:
            level = request.params.get("level", "node")
            return documents.build_node_stats(self._state, nodes, metrics[1], metrics[2], level)
        flat = request.is_set("flat_settings")
        return {node.id: documents.build_node_info(node, metrics[0], flat=flat) for node in nodes}

    def _select_indices(self, parts: list[str], *, must_exist: bool) -> list[RollingIndex]:
        """Resolve the path's optional part with index names and patterns."""
        indices = self._state.indices
        selected: dict[str, RollingIndex] = {}
        for name in parts[0].split(",") if parts else ["_all"]:
            if name == "_all" or "*" in name:
                selected |= {key: index for key, index in indices.items() if name == "_all" or fnmatchcase(key, name)}
            elif name in indices:
                selected[name] = indices[name]
            elif must_exist:
                raise _RefusalError(404, "index_not_found_exception", f"no such index [{name}]")
        return list(selected.values())

    def _change(self, request: RollingRequest) -> Document | None:
        state = self._state
        match request.method, request.path:
            case "PUT", "/_cluster/settings":
                changes = json.loads(request.body)
                state.put_settings(changes)
                applied = {
                    layer: {key: value for key, value in kept.items() if key in changes.get(layer, {})}
                    for layer, kept in state.settings.items()
                }
                nested = {layer: documents.format_settings(values, flat=False) for layer, values in applied.items()}
                return {"acknowledged": True, **nested}
            case "POST", "/_cluster/voting_config_exclusions":
                names = (request.params.get("node_names") or request.params["node_ids"]).split(",")
                state.set_voting_exclusions([*state.voting_exclusions, *map(self._find_node, names)])
            case "DELETE", "/_cluster/voting_config_exclusions":
                state.set_voting_exclusions([])
            case "POST", "/_cluster/reroute":
                moves = [command["move"] for command in json.loads(request.body or b"{}").get("commands", ())]
                explanations = [self._move(move, dry_run=request.is_set("dry_run")) for move in moves]
                return {"acknowledged": True, "explanations": explanations}
            case "POST", "/_flush":
                total = sum(len(index.copies) for index in state.indices.values())
                return {"_shards": {"total": total, "successful": total, "failed": 0}}
            case _:
                raise _make_unsupported_error(request)
        return None

    def _move(self, move: dict[str, Any], *, dry_run: bool) -> Document:
        index = self._state.indices[move["index"]]
        source, target = self._find_node(move["from_node"]), self._find_node(move["to_node"])
        copy = next((copy for copy in index.list_shard_copies(move["shard"]) if copy.node is source), None)
        decision = {"decider": "move_allocation_command", "decision": "NO", "explanation": "the copy cannot move there"}
        if copy and self._state.can_relocate(index, copy, target):
            decision |= {"decision": "YES", "explanation": "the copy can move there"}
            if not dry_run:
                self._state.relocate(index, copy, target)
        return {"command": "move", "parameters": move, "decisions": [decision]}

    def _find_node(self, name_or_id: str) -> RollingNode:
        return next(node for node in self._state.nodes.values() if name_or_id in (node.name, node.id))


def _meets_conditions(health: Document, params: Mapping[str, str]) -> bool:
    """Return whether the health meets all `wait_for_*` parameters."""
    return (
        _HEALTH_ORDER.index(health["status"]) >= _HEALTH_ORDER.index(params.get("wait_for_status", "red"))
        and health["number_of_nodes"] >= int(params.get("wait_for_nodes", "0").removeprefix(">="))
        and not any(
            health[key] for key in ("relocating_shards", "initializing_shards") if f"wait_for_no_{key}" in params
        )
    )


def _make_unsupported_error(request: RollingRequest) -> _RefusalError:
    reason = f"no handler found for uri [{request.path}] and method [{request.method}]"
    return _RefusalError(UNSUPPORTED, "illegal_argument_exception", reason)
