"""A small program that replaces OpenSearch's JVM in tests of host operations.

It listens on a node's ports and responds to Shardlift's requests as a cluster member. The nodes discover each other
over the hosts' network. A majority elects a master, which handles cluster-level requests. Nodes store no documents.

It runs on the hosts, so it imports only the standard library and `fake_disk.py`.
"""

from __future__ import annotations

import json
import os
import re
import signal
import ssl
import sys
import threading
import time
import uuid
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from tests.support.real_hosts.fake_disk import DataPaths

Json = dict[str, Any]

FAILING_VERSION = Path("/etc/fake-engine-fails")  # the version in this file does not start, except in a rehearsal
_POLL_INTERVAL_S = 0.2
_PEER_TIMEOUT_S = 5.0  # a node that does not respond within this time has left the cluster
_JAVA = "21.0.8"
_REMOVED = {"gateway.recover_after_nodes": 3}  # setting -> first major version that rejects it
_GIB = 2**30
_NO_MASTER = 503, {"error": {"type": "cluster_manager_not_discovered_exception", "reason": None}, "status": 503}


def load_node_settings(arguments: list[str], home: Path) -> Json:
    """Load the node's settings. `-E` command-line options override the file.

    Only flat keys are supported, with JSON, plain text or a block list as the value.
    """
    config_dir = Path(os.environ["OPENSEARCH_PATH_CONF"])
    lines = re.sub(r"(?m)(^| )#.*", "", (config_dir / "opensearch.yml").read_text()).splitlines()
    lines += [argument[2:].replace("=", ":", 1) for argument in arguments if argument.startswith("-E")]
    settings: Json = {"path.logs": str(home / "logs"), "network.host": "127.0.0.1"}
    key = ""
    for line in lines:
        if setting := re.fullmatch(r"([a-z_.]+):(.*)", line):
            key = setting[1]
            settings[key] = _parse_value(setting[2])
        elif item := re.fullmatch(r" *- (.*)", line):
            settings[key] = [*settings[key], _parse_value(item[1])]
    if isinstance(settings.get("path.data"), str):
        settings["path.data"] = settings["path.data"].split(",")
    return settings


def _parse_value(text: str) -> Any:
    variables = {"HOSTNAME": os.uname().nodename, **os.environ}
    try:
        text = re.sub(r"\$\{(\w+)\}", lambda match: variables[match[1]], text)
        return json.loads(text)
    except KeyError as error:
        raise SystemExit(f"java.lang.IllegalArgumentException: Could not resolve placeholder {error}") from None
    except ValueError:
        return text.strip().strip("'")


def _check_startup(settings: Json, home: Path, version: str) -> None:
    """Exit on the configuration errors that stop a real engine before it opens its data paths."""
    for name, major in _REMOVED.items():
        if name in settings and int(version.partition(".")[0]) >= major:
            raise SystemExit(f"java.lang.IllegalArgumentException: unknown setting [{name}]")
    for file in home.glob("plugins/*/plugin-descriptor.properties"):
        built = re.search("(?m)^opensearch.version=(.*)", file.read_text())
        if built and built[1] != version:
            raise SystemExit(f"java.lang.IllegalArgumentException: Plugin [{file.parent.name}] needs {built[1]}")
    demo = list(Path(os.environ["OPENSEARCH_PATH_CONF"]).rglob("kirk*.pem"))
    if demo and not settings.get("plugins.security.allow_unsafe_democertificates"):
        raise SystemExit("java.lang.RuntimeException: Demo certificates found")
    fails = FAILING_VERSION.exists() and FAILING_VERSION.read_text().strip() == version
    if fails and settings.get("cluster.name") != "rehearsal":
        raise SystemExit("java.lang.IllegalStateException: injected startup failure")


class FakeEngineNode:
    """A node of the fake cluster. `info` describes the node, and `state` is its copy of the cluster state."""

    def __init__(self, settings: Json, home: Path, build_type: str) -> None:
        (jar,) = (home / "lib").glob("opensearch-[0-9]*.jar")
        self.jar = jar.open("rb")  # the host agent identifies an engine by this open file
        version = jar.stem.partition("-")[2]
        _check_startup(settings, home, version)
        self.settings, self.address = settings, str(settings["network.host"])
        self.paths = [str(home / path) for path in settings.get("path.data", ["data"])]
        self.disk = DataPaths(self.paths, version)
        self.info: Json = {
            "id": self.disk.node_id,
            "build_type": build_type,
            "data_paths": {path: _describe_mount(path) for path in self.paths},
            "name": settings.get("node.name", os.uname().nodename),
            "ephemeral_id": uuid.uuid4().hex[:22],
            "address": self.address,
            "version": version,
            "pid": os.getpid(),
            "started_ms": int(time.time() * 1000),
            "plugins": _list_plugins(home),
            "attributes": {key[10:]: value for key, value in settings.items() if key.startswith("node.attr.")},
            "settings": settings | {"path.home": str(home)},
        }
        empty = {"uuid": None, "term": 0, "edition": 0, "settings": {}, "excluded": [], "indices": {}}
        self.state: Json = self.disk.loaded_state or empty
        self.master: str | None = None  # the name of the master that this node follows
        self.lock = threading.RLock()
        self.peers: dict[str, Json] = {}
        single_node = settings.get("discovery.type") == "single-node"
        for table in self.state["indices"].values() if single_node else ():  # a recreated container has a new name
            table["nodes"][:1] = [self.info["name"]]
        self.seeds = (
            [] if single_node else [seed for seed in settings.get("discovery.seed_hosts", []) if seed != self.address]
        )
        self.majority = (len(self.seeds) + 1) // 2 + 1
        self.watched: set[str] = set()

    def get_status(self) -> Json:
        with self.lock:
            return {"own": self.info, "master": self.master, "state": self.state}

    def add_peer(self, address: str) -> None:
        """Start polling another node, which is either a seed or a node that has contacted this one."""
        with self.lock:
            new = address not in self.watched
            self.watched.add(address)
        if new:
            threading.Thread(target=self.poll_peer, args=(address,)).start()

    def poll_peer(self, address: str) -> None:
        """Continuously poll another node for its status and cluster state."""
        connection = HTTPConnection(address, 9300, timeout=_PEER_TIMEOUT_S)  # reconnects after `close`
        while True:
            try:
                connection.request("GET", "/said", headers={"From": self.address})  # can be a host name
                status = json.load(connection.getresponse())
            except (OSError, ValueError, HTTPException):
                connection.close()
                status = None
            with self.lock:
                if status is None:
                    self.peers.pop(address, None)
                else:
                    self.peers[address] = status
            time.sleep(_POLL_INTERVAL_S)

    def run_election_loop(self) -> None:
        """Continuously elect a master: the current one if it is available, or else a node with the latest state."""
        while True:
            with self.lock:
                before = self.master
                self.master = self._elect_master()
                if self.master != before:
                    log(f"the master is {self.master}")
                if self.master == self.info["name"] and before != self.master:
                    self.update_state(term=self.state["term"] + 1, uuid=self.state["uuid"] or uuid.uuid4().hex[:22])
                if self.master == self.info["name"]:
                    self._drain_excluded_nodes()
                if self.master is not None:
                    self._open_shards()
            time.sleep(_POLL_INTERVAL_S)

    def list_allocatable_nodes(self) -> list[str]:
        """Return the names of the nodes that may receive shards."""
        return [
            member["name"] for member in self.list_members() if member["name"] not in self._get_allocation_exclusions()
        ]

    def _get_allocation_exclusions(self) -> list[str]:
        return str(self.state["settings"].get("cluster.routing.allocation.exclude._name", "")).split(",")

    def _drain_excluded_nodes(self) -> None:
        for index in self.state["indices"]:
            for source in self._get_allocation_exclusions():
                for target in self.list_allocatable_nodes():
                    if self.can_move(index, source, target):
                        self.move_shard(index, source, target)

    def can_move(self, index: str, source: str, target: str) -> bool:
        holders = self.state["indices"][index]["nodes"]
        return source in holders and target not in holders and target in self.list_allocatable_nodes()

    def move_shard(self, index: str, source: str, target: str) -> None:
        with self.lock:
            table = self.state["indices"][index]
            holders = [target if name == source else name for name in table["nodes"]]
            self.update_state(indices=self.state["indices"] | {index: table | {"nodes": holders}})

    def _open_shards(self) -> None:
        tables = self.state["indices"].values()
        self.disk.assign_shards({table["uuid"] for table in tables if self.info["name"] in table["nodes"]})

    def wait_for_publication(self) -> None:
        """Wait until all reachable nodes have stored the current state, so that it survives this node."""
        with self.lock:
            version, deadline_s = _get_state_version(self.state), time.monotonic() + _PEER_TIMEOUT_S / 2
            self._open_shards()
        while (
            any(_get_state_version(peer["state"]) < version for peer in list(self.peers.values()))
            and time.monotonic() < deadline_s
        ):
            time.sleep(_POLL_INTERVAL_S / 4)

    def _elect_master(self) -> str | None:
        others = list(self.peers.values())
        newest = max((peer["state"] for peer in others), key=_get_state_version, default=self.state)
        if _get_state_version(newest) > _get_state_version(self.state):
            self.state = newest
            self._save_state()
        if len(others) + 1 < self.majority:
            return None
        statuses = [self.get_status(), *others]
        excluded = self.state["excluded"] if len(self.state["excluded"]) < len(statuses) else []
        eligible = [peer for peer in statuses if peer["own"]["name"] not in excluded]
        leading = [peer for peer in eligible if peer["master"] == peer["own"]["name"]]
        chosen = min(
            leading or eligible,
            key=lambda peer: ([-part for part in _get_state_version(peer["state"])], peer["own"]["name"]),
        )
        if (
            _get_state_version(chosen["state"]) == _get_state_version(self.state) and chosen["state"] != self.state
        ):  # both won the first election
            self.state = chosen["state"]
            self._save_state()
        return str(chosen["own"]["name"])

    def update_state(self, **parts: Any) -> None:
        with self.lock:
            self.state = self.state | parts | {"edition": self.state["edition"] + 1}
            self._save_state()

    def _save_state(self) -> None:
        self.disk.save_state(self.state)

    def list_members(self) -> list[Json]:
        """Return all reachable nodes, starting with this one."""
        with self.lock:
            return [self.info, *(peer["own"] for peer in self.peers.values())]

    def find_master_address(self) -> str | None:
        return next((member["address"] for member in self.list_members() if member["name"] == self.master), None)


def _get_state_version(state: Json) -> tuple[int, int]:
    return state["term"], state["edition"]


def _describe_mount(path: str) -> Json:
    mounts = [line.split()[:3] for line in Path("/proc/mounts").read_text().splitlines()]
    around = [mount for mount in reversed(mounts) if Path(path).is_relative_to(mount[1])]
    device, point, kind = max(around, key=lambda mount: len(mount[1]))
    return {"mount": f"{point} ({device})", "type": kind}


def _build_security_config() -> Json:
    types = {"http_authenticator": {"type": "basic"}, "authentication_backend": {"type": "intern"}}
    return {"config": {"dynamic": {"authc": {"basic_internal_auth_domain": {"http_enabled": True, **types}}}}}


def _list_plugins(home: Path) -> list[Json]:
    plugins = []
    for file in sorted(home.glob("plugins/*/plugin-descriptor.properties")):
        version = re.search("(?m)^version=(.*)", file.read_text())
        plugins.append({"name": file.parent.name, "version": version[1] if version else ""})
    return plugins


def send_transport_request(address: str, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
    """Send a request to another node's transport port, and return the status code and body."""
    connection = HTTPConnection(address, 9300, timeout=_PEER_TIMEOUT_S)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


class FakeMaster:
    """A handler for cluster-level requests that uses its node's copy of the cluster state."""

    def __init__(self, node: FakeEngineNode) -> None:
        self.node = node

    def dispatch_request(self, method: str, path: str, params: dict[str, str], body: Any) -> tuple[int, Any]:
        """Return the status code and body for a request.

        An unknown request is an error, so that no test accidentally relies on an empty response.
        """
        routes = {
            "GET /_cluster/health": lambda: self._wait_for_health(params),
            "GET /_cluster/settings": lambda: {
                "persistent": self.node.state["settings"],
                "transient": {},
                "defaults": {},
            },
            "PUT /_cluster/settings": lambda: self._update_settings(body),
            "GET /_cluster/state/": self._build_cluster_state,
            "POST /_cluster/voting_config_exclusions": lambda: self._set_voting_exclusions([params["node_names"]]),
            "DELETE /_cluster/voting_config_exclusions": lambda: self._set_voting_exclusions([]),
            "GET /_nodes": lambda: self._build_nodes_response(path, flat="flat_settings" in params),
            "POST /_cluster/reroute": lambda: self._reroute(body or {}, dry_run="dry_run" in params),
            "GET /_tasks": lambda: {"tasks": []},
            "GET /_dangling": lambda: {"_nodes": {"failed": 0}, "dangling_indices": []},
            "GET /_snapshot/_status": lambda: {"snapshots": []},
            "GET /_snapshot/_all": dict,
            "GET /_recovery": dict,
            "POST /_flush": lambda: {"_shards": {"total": 1, "successful": 1, "failed": 0}},
            "GET /_plugins/_security/api/validate": lambda: {"message": "the configuration is already migrated"},
            "GET /_plugins/_security/api/securityconfig": _build_security_config,
            "GET /_cat/nodes": lambda: "".join(f"{member['version']}\n" for member in self.node.list_members()),
        }
        for start, route in routes.items():
            if f"{method} {path}".startswith(start):
                document = route()
                late = isinstance(document, dict) and document.get("timed_out")
                return (408 if late else 200), document
        if re.fullmatch(r"/[a-z]+", path) and method in {"PUT", "HEAD"}:
            return self._handle_index_request(method, path[1:], body or {})
        return 400, {"error": {"type": "illegal_argument_exception", "reason": f"{method} {path}"}, "status": 400}

    def _update_settings(self, body: Json) -> Json:
        settings = self.node.state["settings"] | body.get("persistent", {}) | body.get("transient", {})
        self.node.update_state(settings={key: value for key, value in settings.items() if value is not None})
        return {"acknowledged": True}

    def _reroute(self, body: Json, *, dry_run: bool) -> Json:
        explanations = []
        for move in (command["move"] for command in body.get("commands", [])):
            route = move["index"], move["from_node"], move["to_node"]
            allowed = self.node.can_move(*route)
            if allowed and not dry_run:
                self.node.move_shard(*route)
            decision = {"decider": "filter", "decision": "YES" if allowed else "NO", "explanation": "by node name"}
            explanations.append({"command": "move", "parameters": move, "decisions": [decision]})
        return {"acknowledged": True, "explanations": explanations}

    def _set_voting_exclusions(self, names: list[str]) -> Json:
        self.node.update_state(excluded=names)
        return {}

    def _handle_index_request(self, method: str, name: str, body: Json) -> tuple[int, Any]:
        indices = self.node.state["indices"]
        if method == "HEAD":
            return (200 if name in indices else 404), {}
        replicas = int(body.get("settings", {}).get("number_of_replicas", 1))
        nodes = self.node.list_allocatable_nodes()[: replicas + 1]
        self.node.update_state(indices=indices | {name: {"uuid": uuid.uuid4().hex[:22], "nodes": nodes}})
        return 200, {"acknowledged": True}

    def _list_shard_copies(self) -> list[Json]:
        """Return the routing table entries. A copy whose node is down stays unassigned until the node returns."""
        ids = {member["name"]: member["id"] for member in self.node.list_members()}
        entries = []
        for index, table in self.node.state["indices"].items():
            available = [name for name in table["nodes"] if name in ids]
            for name in table["nodes"]:
                entry: Json = {"index": index, "shard": 0, "primary": name == (available or table["nodes"])[0]}
                entry |= (
                    {"state": "STARTED", "node": ids[name]} if name in ids else {"state": "UNASSIGNED", "node": None}
                )
                entries.append(entry | {"relocating_node": None, "unassigned_info": {"reason": "NODE_LEFT"}})
        return entries

    def _build_health(self) -> Json:
        copies, count = self._list_shard_copies(), len(self.node.list_members())
        missing = [copy for copy in copies if copy["node"] is None]
        return {
            "cluster_name": self.node.settings.get("cluster.name"),
            "status": "red" if any(copy["primary"] for copy in missing) else "yellow" if missing else "green",
            "timed_out": False,
            "number_of_nodes": count,
            "number_of_data_nodes": count,
            "active_shards": len(copies) - len(missing),
            "unassigned_shards": len(missing),
            **dict.fromkeys(("relocating_shards", "initializing_shards"), 0),
            **dict.fromkeys(("number_of_pending_tasks", "number_of_in_flight_fetch"), 0),
        }

    def _wait_for_health(self, params: dict[str, str]) -> Json:
        """Return the cluster health once it has the requested status and node count, or when the timeout expires."""
        number, unit = re.fullmatch(r"(\d+)(ms|s)", params.get("timeout", "30s")).groups()  # type: ignore[union-attr]
        end = time.monotonic() + min(int(number) / (1000 if unit == "ms" else 1), _PEER_TIMEOUT_S - 1)
        while True:
            health = self._build_health()
            statuses = ("green", "yellow", "red")
            good = statuses.index(health["status"]) <= statuses.index(params.get("wait_for_status", "red"))
            if good and health["number_of_nodes"] >= int(params.get("wait_for_nodes", "0").removeprefix(">=")):
                return health
            if time.monotonic() > end:
                return health | {"timed_out": True}
            time.sleep(_POLL_INTERVAL_S)

    def _build_cluster_state(self) -> Json:
        members, state = self.node.list_members(), self.node.state
        tables: Json = {}
        for copy in self._list_shard_copies():
            tables.setdefault(copy["index"], {"shards": {"0": []}})["shards"]["0"].append(copy)
        return {
            "cluster_name": self.node.settings.get("cluster.name"),
            "cluster_uuid": state["uuid"],
            "blocks": {},
            "master_node": self.node.info["id"],
            "nodes": {
                member["id"]: {
                    "name": member["name"],
                    "ephemeral_id": member["ephemeral_id"],
                    "transport_address": f"{member['address']}:9300",
                    "attributes": member["attributes"],
                }
                for member in members
            },
            "routing_table": {"indices": tables},
            "metadata": {
                "cluster_uuid": state["uuid"],
                "cluster_coordination": {
                    "last_committed_config": [
                        member["id"] for member in members if member["name"] not in state["excluded"]
                    ],
                    "voting_config_exclusions": [{"node_name": name} for name in state["excluded"]],
                },
                "indices": {
                    name: {
                        "state": "open",
                        "settings": {
                            "index.number_of_shards": "1",
                            "index.number_of_replicas": str(len(table["nodes"]) - 1),
                            "index.uuid": table["uuid"],
                            "index.version.created": "136408227",
                        },
                    }
                    for name, table in state["indices"].items()
                },
            },
        }

    def _build_nodes_response(self, path: str, *, flat: bool) -> Json:
        members, selector = self.node.list_members(), path.split("/")[2] if path.count("/") > 1 else "_all"
        selector = self.node.info["name"] if selector == "_master" else selector
        chosen = [member for member in members if selector in {member["name"], member["id"]}]
        if not chosen and re.fullmatch(r"h\d", selector):  # a node that has left
            return {"nodes": {}}
        nodes = {member["id"]: _build_node_info(member, flat=flat) for member in chosen or members}
        for copy in self._list_shard_copies():
            if copy["node"] in nodes:
                nodes[copy["node"]]["indices"]["shards"][copy["index"]] = [{"0": {"store": {"size_in_bytes": 2**20}}}]
        return {"nodes": nodes}


def _build_node_info(node: Json, *, flat: bool) -> Json:
    """Return a node's entry for the `/_nodes` and `/_nodes/stats` responses."""
    paths = {key.partition(".")[2]: value for key, value in node["settings"].items() if key.startswith("path.")}
    return {
        "name": node["name"],
        "version": node["version"],
        "build_type": node["build_type"],
        "roles": ["cluster_manager", "data", "ingest"],
        "attributes": node["attributes"],
        "plugins": node["plugins"],
        "jvm": {
            "pid": node["pid"],
            "start_time_in_millis": node["started_ms"],
            "version": _JAVA,
            "using_bundled_jdk": True,
            "gc_collectors": ["G1 Young Generation"],
            "mem": {"heap_used_percent": 40},
        },
        "os": {"allocated_processors": 2, "available_processors": 2, "cpu": {"load_average": {"1m": 0.5}}},
        "process": {"cpu": {"percent": 1}},
        "http": {"publish_address": f"{node['address']}:9200"},
        "settings": node["settings"] if flat else {"path": paths},
        "fs": {
            "total": {"total_in_bytes": 100 * _GIB, "available_in_bytes": 80 * _GIB},
            "data": [{"path": f"{path}/nodes/0", **mount} for path, mount in node["data_paths"].items()],
        },
        "thread_pool": {pool: {"queue": 0, "rejected": 0} for pool in ("search", "write")},
        "indices": {"shards": {}},
    }


class NodeRequestHandler(BaseHTTPRequestHandler):
    """The base HTTP handler for a node's ports. Requests that are not about the local node go to the master."""

    protocol_version = "HTTP/1.1"
    node: FakeEngineNode

    def handle_request(self) -> None:
        length = int(self.headers.get("Content-Length") or 0)
        status, document = self.build_response(self.rfile.read(length))
        body = document if isinstance(document, bytes) else json.dumps(document).encode()
        if isinstance(document, str):
            body = document.encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain" if isinstance(document, str) else "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = do_HEAD = handle_request  # noqa: N815

    def build_response(self, body: bytes) -> tuple[int, Any]:
        raise NotImplementedError

    def handle_as_master(self, body: bytes) -> tuple[int, Any]:
        parts = urlsplit(self.path)
        params = {key: values[0] for key, values in parse_qs(parts.query).items()}
        response = FakeMaster(self.node).dispatch_request(
            self.command, parts.path, params, json.loads(body) if body else None
        )
        if self.command not in {"GET", "HEAD"}:
            self.node.wait_for_publication()
        return response

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


class TransportPortHandler(NodeRequestHandler):
    """The handler for requests from other nodes."""

    def build_response(self, body: bytes) -> tuple[int, Any]:
        if self.path == "/said":
            self.node.add_peer(self.headers["From"])
            return 200, self.node.get_status()
        return self.handle_as_master(body) if self.node.master == self.node.info["name"] else _NO_MASTER


class RestPortHandler(NodeRequestHandler):
    """The handler for client requests."""

    def build_response(self, body: bytes) -> tuple[int, Any]:
        if self.node.settings.get("plugins.security.ssl.http.enabled") and "Authorization" not in self.headers:
            return 401, "Unauthorized"
        node_info = self.node.info
        if self.path == "/":
            version = {"distribution": "opensearch", "number": node_info["version"]}
            return 200, {
                "name": node_info["name"],
                "cluster_name": self.node.settings.get("cluster.name"),
                "version": version,
            }
        if self.path.startswith("/_nodes/_local"):
            return 200, {"nodes": {node_info["id"]: _build_node_info(node_info, flat=False)}}
        if self.path.startswith("/_cluster/state/master_node?local=true"):
            return 200, {"cluster_uuid": self.node.state["uuid"] or "_na_"}
        return self._forward_to_master(body)

    def _forward_to_master(self, body: bytes) -> tuple[int, Any]:
        master = self.node.find_master_address()
        if master == self.node.address:
            return self.handle_as_master(body)
        if master is not None:
            with suppress(OSError):
                status, response = send_transport_request(master, self.command, self.path, body)
                return status, response.decode() if self.path.startswith("/_cat") else response
        return _NO_MASTER


class NodeHttpServer(ThreadingHTTPServer):
    daemon_threads = True
    allow_reuse_address = True
    tls: ssl.SSLContext | None = None

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Perform the TLS handshake in the request's thread, so that a slow client does not block others."""
        if self.tls is not None:
            request = self.tls.wrap_socket(request, server_side=True)
        super().finish_request(request, client_address)

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)


def log(text: str) -> None:
    print(f"[{time.strftime('%Y-%m-%dT%H:%M:%S')}][INFO ][o.o.n.Node] {text}", flush=True)


def create_keystore(directory: Path) -> None:
    """Create an empty keystore without a password if none exists. It consists of the format header and a zero byte."""
    file, title = directory / "opensearch.keystore", b"opensearch.keystore"
    if not file.exists():
        file.write_bytes(b"\x3f\xd7\x6c\x17" + bytes([len(title)]) + title + b"\x00\x00\x00\x04" + b"\x00")


def main(words: list[str]) -> None:
    if "-version" in words:
        print(f'openjdk version "{_JAVA}"', file=sys.stderr)
        return
    properties = dict(arg[2:].split("=", 1) for arg in words if arg.startswith("-Dopensearch."))
    home = Path(properties["opensearch.path.home"])
    settings, directory = load_node_settings(words, home), Path(os.environ["OPENSEARCH_PATH_CONF"])
    create_keystore(directory)
    if os.getpid() == 1:  # PID 1 in a container ignores signals that have no handler
        signal.signal(signal.SIGTERM, lambda *_: os._exit(143))
    node = NodeRequestHandler.node = FakeEngineNode(settings, home, properties["opensearch.distribution.type"])
    servers = [
        NodeHttpServer((node.address, 9300), TransportPortHandler),
        NodeHttpServer((node.address, 9200), RestPortHandler),
    ]
    if settings.get("plugins.security.ssl.http.enabled"):
        files = [directory / settings[f"plugins.security.ssl.http.{name}_filepath"] for name in ("pemcert", "pemkey")]
        servers[1].tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        servers[1].tls.load_cert_chain(*files)
    work = [node.run_election_loop, *(server.serve_forever for server in servers)]
    threads = [threading.Thread(target=target) for target in work]
    for thread in threads:
        thread.start()
    for seed in node.seeds:
        node.add_peer(seed)
    log(f"{node.info['name']} started")


if __name__ == "__main__":
    main(sys.argv[1:])
