"""Fake nodes of a cluster that Shardlift can adopt."""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler
from threading import Thread
from typing import Any

import pytest

from tests.support.clusters.rest_cluster import QuietServer

# Node names can contain any characters.
NAMES = ("data 1", "données-2", "data-3")
_LISTED_FIELDS = {"snapshot", "uuid", "state", "indices"}


class AdoptableCluster:
    """Fake nodes that respond to the requests that Shardlift sends when it adopts a cluster.

    `unreachable`: the nodes whose URL reaches a different node.
    `rack`: the name of the allocation awareness attribute.
    """

    def __init__(
        self,
        unreachable: frozenset[str] = frozenset(),
        rack: str | None = None,
        down: frozenset[str] = frozenset(),
        uuid: str = "qHn2Yf0kQk6B1x3mZ8vLtA",
    ) -> None:
        self.uuid = uuid
        self.unreachable, self.rack, self.members = unreachable, rack, [name for name in NAMES if name not in down]
        self.servers = {name: QuietServer(("127.0.0.1", 0), self._make_handler(name)) for name in NAMES}
        self.addresses = {name: f"127.0.0.1:{server.server_port}" for name, server in self.servers.items()}
        self.auth_headers: set[str | None] = set()
        self.requested_paths: list[str] = []
        self._names: dict[str, str] = {}
        self.version = "8.19.0"
        self.repositories: dict[str, list[dict[str, object]]] = {}
        self.read_only_repositories: set[str] = set()

    @property
    def url(self) -> str:
        return f"http://{self.addresses[NAMES[0]]}"

    def rename_node(self, name: str, new: str) -> None:
        """Change the name that a node reports, without changing its ID."""
        self._names[name] = new

    def build_response(self, name: str, path: str) -> object:
        self.requested_paths.append(path)
        if path.startswith("/_cluster/health"):
            counts = {f"{state}_shards": 0 for state in ("active", "relocating", "initializing", "unassigned")}
            counts |= {
                "number_of_nodes": len(self.members),
                "number_of_pending_tasks": 0,
                "number_of_in_flight_fetch": 0,
            }
            return {"cluster_name": "books", "status": "green", "timed_out": False, **counts}
        if path.startswith("/_cluster/settings"):
            aware = {"cluster.routing.allocation.awareness.attributes": self.rack} if self.rack else {}
            return {"persistent": {}, "transient": {}, "defaults": aware}
        if path.startswith("/_cluster/state"):
            nodes = {
                f"id-{at}": {
                    "name": self._names.get(member, member),
                    "ephemeral_id": f"e{at}",
                    "transport_address": f"127.0.0.1:930{at}",
                }
                for at, member in enumerate(self.members)
            }
            return {"cluster_uuid": self.uuid, "master_node": "id-0", "nodes": nodes}
        if path.startswith("/_nodes/_local"):
            return {"nodes": {"x": {"name": "another" if name in self.unreachable else name}}}
        return {"nodes": {f"id-{at}": self._build_node_info(member) for at, member in enumerate(self.members)}}

    def handle_snapshot_request(self, method: str, path: str) -> object:
        self.requested_paths.append(path)
        _, _, repository, *name = path.partition("?")[0].split("/")
        if not name:
            return {
                name: {"type": "s3", "settings": {"readonly": str(name in self.read_only_repositories).lower()}}
                for name in self.repositories
            }
        if name == ["_verify"]:
            return {"nodes": {f"id-{at}": {"name": member} for at, member in enumerate(self.members)}}
        if method == "PUT":
            snapshot = {"snapshot": name[0], "state": "SUCCESS", "indices": ["books"], "version": "8.19.0-8.19.3"}
            snapshot |= dict.fromkeys(("start_time_in_millis", "end_time_in_millis"), 1_798_318_857_335)
            self.repositories[repository].append(snapshot)
        snapshots = self.repositories[repository]
        if "verbose=false" in path:  # the engines then read only the repository's index
            snapshots = [{key: entry[key] for key in entry.keys() & _LISTED_FIELDS} for entry in snapshots]
        return {"snapshots": snapshots, "accepted": True}

    def _build_node_info(self, name: str) -> dict[str, object]:
        return {
            "name": self._names.get(name, name),
            "version": self.version,
            "fs": {"total": {"total_in_bytes": (100 + NAMES.index(name)) << 30, "available_in_bytes": 1 << 30}},
            "build_type": "deb",
            "roles": ["data", "master"],
            "attributes": {"zone" if self.rack is None else self.rack: "zone-a"},
            "http": {"publish_address": self.addresses[name]},
            "settings": {"path": {"home": "/usr/share/elasticsearch", "data": ["/data/1", "/data/2"]}},
        }

    def _make_handler(self, name: str) -> type[BaseHTTPRequestHandler]:
        cluster = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                cluster.auth_headers.add(self.headers.get("authorization"))
                self.rfile.read(int(self.headers.get("content-length", 0)))
                is_snapshot = self.path.startswith("/_snapshot")
                response = (
                    cluster.handle_snapshot_request(self.command, self.path)
                    if is_snapshot
                    else cluster.build_response(name, self.path)
                )
                body = json.dumps(response).encode()
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_POST = do_PUT = do_GET  # noqa: N815

            def log_message(self, *_: object) -> None:
                """Suppress request logging."""

        return Handler


@pytest.fixture
def start() -> Iterator[Callable[..., AdoptableCluster]]:
    with ExitStack() as running:

        def start_cluster(**options: Any) -> AdoptableCluster:
            cluster = AdoptableCluster(**options)
            for server in cluster.servers.values():
                running.enter_context(server)
                Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
                running.callback(server.shutdown)
            return cluster

        yield start_cluster
