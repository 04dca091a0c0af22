"""A read-only fake cluster of any size that serves the REST endpoints used by `shardlift check URL`.

Like real nodes, it returns more fields than Shardlift needs and supports `filter_path`. The response sizes that
`benchmarks/check_url.py` measures therefore match those of a real cluster.
"""

import json
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from shardlift.simulator.responses import apply_filter_path

_GIB = 2**30
_CREATED = "136408227"  # the version ID of indices created by OpenSearch 2.19.4
_JVM = {
    "version": "21.0.8",
    "start_time_in_millis": 1795499580642,
    "using_bundled_jdk": True,
    "gc_collectors": ["G1 Young Generation", "G1 Concurrent GC", "G1 Old Generation"],
    "input_arguments": ["-Xms31g", "-Xmx31g", "-XX:+UseG1GC", "-Djava.security.manager=allow"],
}
_SETTINGS = {
    "client.type": "node",
    "cluster.initial_cluster_manager_nodes": ["data-0", "data-1", "data-2"],
    "cluster.name": "books",
    "discovery.seed_hosts": ["data-0.example.com", "data-1.example.com", "data-2.example.com"],
    "http.type": "org.opensearch.security.http.SecurityHttpServerTransport",
    "network.host": "0.0.0.0",
    "path.data": ["/var/lib/opensearch"],
    "path.home": "/usr/share/opensearch",
    "path.logs": "/var/log/opensearch",
    "plugins.security.ssl.http.enabled": "true",
    "plugins.security.ssl.http.pemcert_filepath": "node.pem",
    "plugins.security.ssl.http.pemtrustedcas_filepath": "root-ca.pem",
    "plugins.security.ssl.transport.pemcert_filepath": "node.pem",
    "plugins.security.ssl.transport.pemtrustedcas_filepath": "root-ca.pem",
    "transport.type": "org.opensearch.security.ssl.http.netty.SecuritySSLNettyTransport",
}
DEFAULTS = {
    "cluster.routing.allocation.enable": "all",
    "cluster.routing.allocation.disk.watermark.low": "85%",
    "cluster.routing.allocation.disk.watermark.high": "90%",
    "cluster.routing.rebalance.enable": "all",
    "cluster.max_shards_per_node": "1000",
    "indices.recovery.max_bytes_per_sec": "40mb",
}


@dataclass(frozen=True)
class RestNode:
    """A node of the fake cluster. If `joined` is false, the node is absent and its shard copies are unassigned."""

    name: str
    version: str = "2.19.4"
    zone: str = "z1"
    joined: bool = True


@dataclass
class RestCluster:
    """A fake cluster with single-shard indices that are distributed evenly across its nodes.

    `requests`: the path and the response size in bytes of each request.
    `leaving`: the nodes that are registered for shutdown.
    `refused`: the paths for which the account lacks a privilege.
    `zone_attribute`: the name of the node attribute that holds the zone.
    `new_each_s`: the interval in seconds between index creations, or 0 if no new indices are created.
    """

    members: Sequence[RestNode]
    indices: int = 3
    replicas: int = 1
    persistent: Mapping[str, str] = field(default_factory=dict)
    repositories: tuple[str, ...] = ("shardlift",)
    leaving: Sequence[str] = ()
    zone_attribute: str = "zone"
    own_attributes: tuple[str, ...] = ()  # attributes whose value is the node's name
    new_each_s: int = 0
    cpu_percent: int = 9
    refused: tuple[str, ...] = ()
    http_address: str = ""  # shared by all nodes; required for adoption
    uuid: str = "8Sx0dJm1Rk2vYc5nT3hPqw"
    revoked: tuple[str, ...] = ()  # Authorization headers
    authorizations: set[str | None] = field(default_factory=set)  # those that it has received
    requests: list[tuple[str, int]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.ids = {member.name: f"{at:022d}" for at, member in enumerate(self.members)}
        self._bodies: dict[tuple[str, str | None], bytes] = {}

    def iter_shard_copies(self) -> Iterator[dict[str, Any]]:
        """Yield the routing table entries, with each index's primary first. Absent nodes hold no primaries."""
        for index in range(self.indices):
            places = [self.members[(index + copy) % len(self.members)] for copy in range(self.replicas + 1)]
            places.sort(key=lambda member: not member.joined)
            for at, member in enumerate(places):
                entry: dict[str, Any] = {
                    "state": "STARTED" if member.joined else "UNASSIGNED",
                    "primary": at == 0,
                    "node": self.ids[member.name] if member.joined else None,
                    "relocating_node": None,
                    "shard": 0,
                    "index": self.format_index_name(index),
                }
                if member.joined:
                    entry["allocation_id"] = {"id": f"{index:020d}{at:02d}"}
                else:
                    entry["unassigned_info"] = {"reason": "NODE_LEFT", "delayed": True, "details": "node_left"}
                yield entry

    @staticmethod
    def format_index_name(index: int) -> str:
        return f"logs-2026.12.{index % 31 + 1:02d}-{index:06d}"

    def build_response(self, target: str) -> tuple[int, bytes]:
        """Return the status code and response body for a request path, including its query string."""
        parts = urlsplit(target)
        refused = next((start for start in self.refused if parts.path.startswith(start)), None)
        if refused is not None:
            reason = f"action [cluster:x{refused}] is unauthorized for user [x]"
            return 403, json.dumps({"error": {"type": "security_exception", "reason": reason}}).encode()
        paths = dict(parse_qsl(parts.query)).get("filter_path")
        if (parts.path, paths) not in self._bodies:
            document = self._build_body(parts.path)
            if document is None:
                return 400, json.dumps({"error": {"type": "illegal_argument_exception", "reason": target}}).encode()
            if paths is not None:
                document = apply_filter_path(document, [path.split(".") for path in paths.split(",")])
            self._bodies[parts.path, paths] = json.dumps(document, separators=(",", ":")).encode()
        return 200, self._bodies[parts.path, paths]

    def _build_body(self, path: str) -> Any:
        builders: dict[str, Callable[[], Any]] = {
            "/_cluster/health": self._build_health,
            "/_cluster/settings": lambda: {"persistent": self.persistent, "transient": {}, "defaults": DEFAULTS},
            "/_cluster/state/": lambda: self._build_cluster_state(path.split("/")[3].split(",")),
            "/_nodes/stats": self._build_node_stats,
            "/_nodes": self._build_nodes_info,
            "/_tasks": lambda: {"tasks": []},
            "/_dangling": lambda: {"_nodes": {"failed": 0}, "dangling_indices": []},
            "/_snapshot/_all": lambda: {name: {"type": "fs"} for name in self.repositories},
            "/_snapshot": dict,
            "/_recovery": dict,
        }
        return next((build() for prefix, build in builders.items() if path.startswith(prefix)), None)

    def _get_joined_nodes(self) -> dict[str, RestNode]:
        return {self.ids[member.name]: member for member in self.members if member.joined}

    def _build_health(self) -> dict[str, Any]:
        copies = list(self.iter_shard_copies())
        missing = sum(copy["node"] is None for copy in copies)
        return {
            "cluster_name": "books",
            "status": "yellow" if missing else "green",
            "timed_out": False,
            "number_of_nodes": len(self._get_joined_nodes()),
            "number_of_data_nodes": len(self._get_joined_nodes()),
            "active_primary_shards": self.indices,
            "active_shards": len(copies) - missing,
            "relocating_shards": 0,
            "initializing_shards": 0,
            "unassigned_shards": missing,
            "number_of_pending_tasks": 0,
            "number_of_in_flight_fetch": 0,
        }

    def _build_cluster_state(self, metrics: Sequence[str]) -> dict[str, Any]:
        parts: dict[str, Callable[[], Any]] = {
            "master_node": lambda: next(iter(self._get_joined_nodes())),
            "nodes": self._build_node_list,
            "metadata": self._build_metadata,
            "routing_table": self._build_routing_table,
        }
        return {"cluster_name": "books", "cluster_uuid": self.uuid} | {metric: parts[metric]() for metric in metrics}

    def _build_node_list(self) -> dict[str, Any]:
        return {
            node_id: {
                "name": member.name,
                "ephemeral_id": node_id[::-1],
                "transport_address": f"10.0.{at // 250}.{at % 250 + 1}:9300",
                "attributes": {self.zone_attribute: member.zone} | dict.fromkeys(self.own_attributes, member.name),
            }
            for at, (node_id, member) in enumerate(self._get_joined_nodes().items())
        }

    def _build_routing_table(self) -> dict[str, Any]:
        indices: dict[str, Any] = {}
        for copy in self.iter_shard_copies():
            indices.setdefault(copy["index"], {"shards": {"0": []}})["shards"]["0"].append(copy)
        return {"indices": indices}

    def _build_metadata(self) -> dict[str, Any]:
        voting = {"last_committed_config": list(self._get_joined_nodes())[:3], "voting_config_exclusions": []}
        indices = {self.format_index_name(index): self._build_index_metadata(index) for index in range(self.indices)}
        leaving = [{"node_id": self.ids[name], "type": "RESTART"} for name in self.leaving]
        return {"cluster_coordination": voting, "indices": indices, "node_shutdown": {"nodes": leaving}}

    def _build_index_metadata(self, index: int) -> dict[str, Any]:
        return {
            "state": "open",
            "settings": {
                "index.creation_date": str(int(time.time() - index * self.new_each_s) * 1000)
                if self.new_each_s
                else "1795499604534",
                "index.number_of_replicas": str(self.replicas),
                "index.number_of_shards": "1",
                "index.provided_name": self.format_index_name(index),
                "index.uuid": f"{index:022d}",
                "index.version.created": _CREATED,
            },
            "mappings": {"_doc": {"properties": {f"field-{at}": {"type": "keyword"} for at in range(10)}}},
            "aliases": ["logs"],
        }

    def _build_nodes_info(self) -> dict[str, Any]:
        modules = [{"name": f"module-{at}", "description": "words about it"} for at in range(20)]
        return {
            "nodes": {
                node_id: {
                    "name": member.name,
                    "version": member.version,
                    "roles": ["data", "ingest", "master"],
                    "attributes": {self.zone_attribute: member.zone} | dict.fromkeys(self.own_attributes, member.name),
                    "jvm": _JVM,
                    "settings": {"node.name": member.name, **_SETTINGS},
                    "os": {"available_processors": 8, "allocated_processors": 8},
                    "plugins": [],
                    "modules": modules,
                    **({"http": {"publish_address": self.http_address}} if self.http_address else {}),
                }
                for node_id, member in self._get_joined_nodes().items()
            }
        }

    def _build_node_stats(self) -> dict[str, Any]:
        pool = {"threads": 8, "queue": 0, "active": 0, "rejected": 0, "completed": 123456}
        shards: dict[str, Any] = {node_id: {} for node_id in self._get_joined_nodes()}
        for copy in self.iter_shard_copies():
            if copy["node"] is not None:
                sizes = {"store": {"size_in_bytes": _GIB, "reserved_in_bytes": 0}, "docs": {"count": 1000}}
                shards[copy["node"]][copy["index"]] = [{"0": sizes}]
        return {
            "nodes": {
                node_id: {
                    "timestamp": int(time.time()),
                    "name": member.name,
                    "os": {"cpu": {"percent": self.cpu_percent, "load_average": {"1m": 1.5, "5m": 1.5, "15m": 1.5}}},
                    "process": {"cpu": {"percent": self.cpu_percent, "total_in_millis": 123456}},
                    "jvm": {"mem": {"heap_used_percent": 40, "heap_max_in_bytes": 31 * _GIB}},
                    "thread_pool": {"search": pool, "write": pool, "get": pool},
                    "fs": {"total": {"total_in_bytes": 4000 * _GIB, "available_in_bytes": 3000 * _GIB}},
                    "indices": {
                        "search": {"query_total": 123456, "query_time_in_millis": 123456},
                        "indexing": {"index_total": 123456, "index_time_in_millis": 123456},
                        "shards": shards[node_id],
                    },
                }
                for node_id, member in self._get_joined_nodes().items()
            }
        }


class QuietServer(ThreadingHTTPServer):
    daemon_threads = True

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore connection errors, because the client disconnects as soon as another request fails."""
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


@contextmanager
def serve_cluster(cluster: RestCluster) -> Iterator[str]:
    """Serve the cluster on a local port and yield its URL."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True  # otherwise each response body is delayed by 40 ms

        def do_GET(self) -> None:
            cluster.authorizations.add(self.headers["Authorization"])
            is_revoked = self.headers["Authorization"] in cluster.revoked
            self.send_json(*((401, b"Unauthorized") if is_revoked else cluster.build_response(self.path)))

        def do_POST(self) -> None:
            """Reject the request, because the cluster is read-only."""
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_json(403, b'{"error": {"type": "security_exception", "reason": "only reads are allowed"}}')

        def do_PUT(self) -> None:
            self.do_POST()

        def send_json(self, status: int, body: bytes) -> None:
            cluster.requests.append((self.path, len(body)))
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Suppress request logging."""

    with QuietServer(("127.0.0.1", 0), Handler) as server:
        thread = Thread(target=server.serve_forever, args=(0.05,), daemon=True)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
