"""An adopted cluster behind a stalling relay, and checks of its state that use only its REST API."""

import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from shardlift.hosts.local.addresses import allocate_endpoints
from tests.support import needs
from tests.support.cli_process import ShardliftProcess
from tests.support.engine import secured
from tests.support.engine.cluster import create_engine_state_dir, log_progress
from tests.support.engine.modules import install_data_streams, install_reindex_module
from tests.support.engine.secured import SecuredNode
from tests.support.engine.stalling_relay import (
    NODE_PORT,
    RELAY_PORT,
    RelayedRequest,
    StallingRelay,
    StallPlan,
    get_direct_url,
    run_relay,
)
from tests.support.engine.unsecured import unpack_unsecured_engine

# With a scale such as 0.05, no request times out. That tells a fault of the tests from one of Shardlift.
STALL_SCALE = float(os.environ.get("STALL_SCALE", "1"))
OPENSEARCH, ELASTICSEARCH = "opensearch:2.19.4", "elasticsearch:8.19.21"
INDEX, ALIAS, SYSTEM_INDEX, DATA_STREAM = "orders", "sales", ".kibana_1", "events"
REINDEX = ("reindex", "shop", "--for", "opensearch:3.4.0", "--yes", "--no-snapshot")
DOCUMENTS = {str(number): {"@timestamp": "2024-01-01", "total": number} for number in range(2500)}
_PREDECESSORS = {OPENSEARCH: "opensearch:1.3.20", ELASTICSEARCH: "elasticsearch:7.17.29"}

_WAIT_TIMEOUT_S, _COMMAND_TIMEOUT_S = 300, 1000


def is_swap(request: RelayedRequest) -> bool:
    """Return whether the request replaces the old index, or the old backing index, with its copy."""
    if request.path == "/_aliases":
        return any(
            action.get("remove_index", {}).get("index") == INDEX for action in json.loads(request.body)["actions"]
        )
    return request.path == "/_data_stream/_modify"


@dataclass
class PlainCluster:
    """Nodes without security. Requests go directly to the first node, and so never cause a stall."""

    nodes: Sequence[SecuredNode]

    def request(self, method: str, path: str, body: object = None) -> Any:
        response = httpx.request(method, get_direct_url(self.nodes[0]) + path, json=body, timeout=_WAIT_TIMEOUT_S)
        assert response.is_success, f"{method} {path}: {response.text}"
        return response.json()

    def wait_for(self, path: str, condition: Callable[[httpx.Response], bool]) -> None:
        deadline_s = time.monotonic() + _WAIT_TIMEOUT_S
        while time.monotonic() < deadline_s:
            with suppress(httpx.TransportError):
                if condition(httpx.get(get_direct_url(self.nodes[0]) + path)):
                    return
            assert all(node.process for node in self.nodes), "a node has exited"
            time.sleep(0.1)
        raise AssertionError(f"{path} never gave the expected response")

    def wait_until_settled(self) -> None:
        """Wait until all nodes have joined, the cluster is green, and the master has no queued change."""
        conditions = f"wait_for_nodes={len(self.nodes)}&wait_for_status=green&wait_for_events=languid"
        self.wait_for(f"/_cluster/health?{conditions}&timeout=1s", lambda response: response.is_success)

    def add_documents(self, name: str) -> None:
        lines = (f"{json.dumps({'create': {'_id': key}})}\n{json.dumps(source)}\n" for key, source in DOCUMENTS.items())
        url, headers = f"{get_direct_url(self.nodes[0])}/{name}/_bulk", {"Content-Type": "application/x-ndjson"}
        assert not httpx.post(url, content="".join(lines), headers=headers, timeout=_WAIT_TIMEOUT_S).json()["errors"]

    def create_index(self, name: str, *, replicas: int = 0) -> None:
        settings = {"number_of_shards": 2, "number_of_replicas": replicas}
        self.request("PUT", f"/{name}", {"settings": settings, "aliases": {ALIAS: {}}})
        self.add_documents(name)

    def add_repository(self, name: str, directory: Path) -> None:
        self.request("PUT", f"/_snapshot/{name}", {"type": "fs", "settings": {"location": str(directory)}})


@dataclass
class StalledCluster(PlainCluster):
    """A cluster that Shardlift knows as `shop`, with the empty snapshot repository `backups`."""

    relay: StallingRelay
    old_snapshot: Path
    home: Path

    def restore_old(self, name: str, *, blocked: bool = False) -> None:
        """Restore an index or a data stream of the previous major version. `blocked` adds a write block."""
        self.add_repository("old", self.old_snapshot)
        body = {"indices": name, "include_global_state": name == DATA_STREAM}  # a rollover needs the template
        self.request("POST", "/_snapshot/old/old/_restore?wait_for_completion=true", body)
        self.request("DELETE", "/_snapshot/old")
        if blocked:
            self.request("PUT", f"/{name}/_settings", {"index.blocks.write": True})
        self.wait_until_settled()

    @contextmanager
    def start(self, *words: str) -> Iterator[ShardliftProcess]:
        """Start a command. On exit, kill it and print its output."""
        process = ShardliftProcess(self.home, *words, output=self.home.with_name("output"))
        try:
            yield process
        finally:
            process.kill()
            process.wait(_WAIT_TIMEOUT_S)
            log_progress(f"$ shardlift {' '.join(words)}\n{process.errors.read_text()}")
            process.errors.unlink()

    def run(self, *words: str) -> None:
        with self.start(*words) as process:
            assert process.wait(_COMMAND_TIMEOUT_S) == 0, process.errors.read_text()

    def run_with_stalls(self, plan: StallPlan, words: Sequence[str], *, name: str = INDEX) -> None:
        """Assert that the command succeeds, and that `name` has all documents once the last change has been applied."""
        with self.relay.apply(plan), self.start(*words) as process:
            code, output = process.wait(_COMMAND_TIMEOUT_S), process.errors.read_text()
        self.assert_documents(name)  # first, because a loss is the more important failure
        assert code == 0, output
        if plan.proxy_timeout_s is not None and STALL_SCALE >= 1:
            assert self.relay.timed_out

    def assert_interrupted_swap_recovers(self, number: signal.Signals, *, blocked: bool) -> None:
        """Signal `reindex` while the master publishes its swap. No document may be lost, and a repeat must clean up."""

        def interrupt() -> None:
            self.wait_for("/_cluster/pending_tasks", lambda response: "index-aliases" in response.text)
            process.send_signal(number)

        self.restore_old(INDEX, blocked=blocked)
        plan = StallPlan(lambda request: 5 * STALL_SCALE if is_swap(request) else None, during_stall=interrupt)
        with self.relay.apply(plan), self.start(*REINDEX) as process:
            process.wait(_COMMAND_TIMEOUT_S)
        self.assert_delayed(is_swap)
        self.assert_documents(INDEX)
        self.run(*REINDEX)
        self.assert_documents(INDEX)
        self.assert_rebuilt(INDEX, blocked=blocked)

    def assert_delayed(self, matches: Callable[[RelayedRequest], bool]) -> None:
        """Assert that a stall has really held back the response to a matching request."""
        assert any(stall.has_delayed and matches(stall.request) for stall in self.relay.stalls), self.relay.stalls

    def assert_documents(self, name: str) -> None:
        self.wait_until_settled()
        self.request("POST", f"/{name}/_refresh")
        hits = self.request("GET", f"/{name}/_search?size=10000")["hits"]["hits"]
        assert len(hits) == len(DOCUMENTS)
        assert {hit["_id"]: hit["_source"] for hit in hits} == DOCUMENTS

    def assert_rebuilt(self, name: str, *, snapshots: int = 0, blocked: bool = False) -> None:
        """Assert that the name leads only to indices of the running version, and that nothing else is left."""
        indices = self.request("GET", f"/{name}/_settings?human&flat_settings")
        versions = {index["settings"]["index.version.created_string"] for index in indices.values()}
        running = self.request("GET", "/_cat/nodes?h=version&format=json")[0]["version"]
        assert {version.partition(".")[0] for version in versions} == {running.partition(".")[0]}
        aliases = {INDEX: {INDEX, ALIAS}, SYSTEM_INDEX: {ALIAS}, DATA_STREAM: set[str]()}[name]
        self.assert_clean(indices, aliases, snapshots=snapshots, blocked=blocked)

    def assert_clean(
        self, indices: Collection[str], aliases: Collection[str], *, snapshots: int = 0, blocked: bool = False
    ) -> None:
        """Assert that only these indices and aliases exist, and no setting, exclusion, block or further snapshot."""
        assert self.request("GET", "/_cluster/settings") == {"persistent": {}, "transient": {}}
        state = self.request("GET", "/_cluster/state/metadata,blocks")
        assert state["metadata"]["cluster_coordination"]["voting_config_exclusions"] == []
        found = state["metadata"]["indices"]
        found.pop(".tasks", None)  # the engine stores the result of `_reindex` there
        assert {name: index["state"] for name, index in found.items()} == dict.fromkeys(indices, "open")
        assert {alias for index in found.values() for alias in index["aliases"]} == set(aliases)
        blocks = {name: set(ids) for name, ids in state["blocks"].get("indices", {}).items()}
        assert blocks == {name: {"8"} for name in indices if blocked}  # 8 is the ID of the write block
        assert self.request("GET", "/_snapshot").keys() == {"backups"}
        taken = self.request("GET", "/_snapshot/backups/_all")["snapshots"]
        assert [snapshot["state"] for snapshot in taken] == ["SUCCESS"] * snapshots, taken


@contextmanager
def create_old_snapshot(reference: str) -> Iterator[Path]:
    """Yield a repository with the snapshot `old`, taken by the major version before the given one."""
    with create_engine_state_dir() as directory:
        with _run_nodes(_PREDECESSORS[reference], directory, [{}], [directory / "old"]) as cluster:
            if reference == OPENSEARCH:
                cluster.create_index(INDEX)
                cluster.create_index(SYSTEM_INDEX)
            else:
                template = {"settings": {"number_of_replicas": 0}}
                body = {"index_patterns": [DATA_STREAM], "data_stream": {}, "template": template}
                cluster.request("PUT", f"/_index_template/{DATA_STREAM}", body)
                cluster.add_documents(DATA_STREAM)
            cluster.add_repository("old", directory / "old")
            cluster.request("PUT", "/_snapshot/old/old?wait_for_completion=true")
        yield directory / "old"


@contextmanager
def run_stalled_cluster(reference: str, old_snapshot: Path, *, data_nodes: int = 1) -> Iterator[StalledCluster]:
    """Start and adopt master-eligible data nodes, and a last node without data for the relay to stall."""
    relayed = {"http.publish_port": RELAY_PORT}
    settings = [*[relayed] * data_nodes, {**relayed, "node.roles": ["ingest"]}]
    with (
        create_engine_state_dir() as directory,
        _run_nodes(reference, directory, settings, [directory / "backups", old_snapshot]) as plain,
        run_relay(plain.nodes) as relay,
    ):
        cluster = StalledCluster(plain.nodes, relay, old_snapshot, directory / "home")
        cluster.add_repository("backups", directory / "backups")
        cluster.run("cluster", "adopt", "shop", f"http://{cluster.nodes[0].address}:{RELAY_PORT}")
        yield cluster


@contextmanager
def _run_nodes(
    reference: str, directory: Path, settings: Sequence[dict[str, Any]], repositories: Sequence[Path]
) -> Iterator[PlainCluster]:
    needs.require_root()  # the nodes run as another user
    engine = unpack_unsecured_engine(reference, directory)
    if reference == OPENSEARCH:  # on Elasticsearch, Shardlift copies the documents itself, so both ways are tested
        install_reindex_module(engine, reference)
    install_data_streams(engine, reference)
    nodes = [
        SecuredNode(f"node-{number}", address, directory / f"node-{number}")
        for number, (address, _, _) in enumerate(allocate_endpoints(directory, len(settings), frozenset()), 1)
    ]
    kind = reference.partition(":")[0]
    common = {
        "http.port": NODE_PORT,
        "discovery.seed_hosts": [node.address for node in nodes],
        "cluster.initial_master_nodes": [nodes[0].name],
        "path.repo": list(map(str, repositories)),
        **({"xpack.security.enabled": False} if kind == "elasticsearch" else {}),
    }
    for repository in repositories:
        repository.mkdir(exist_ok=True)
        shutil.chown(repository, "nobody")
    with ExitStack() as stack:
        for node, own in zip(nodes, settings, strict=True):
            stack.callback(secured.stop_node, node)
            _start_new_node(node, engine, f"{kind}.yml", {**common, **own})
        try:
            (cluster := PlainCluster(nodes)).wait_until_settled()
            yield cluster
        except BaseException:
            for node in nodes:
                log_progress(f"---- log of {node.name} ----\n{(node.home / 'console.log').read_text()[-3000:]}")
            raise


def _start_new_node(node: SecuredNode, engine: Path, filename: str, settings: dict[str, Any]) -> None:
    shutil.copytree(engine / "config", node.home / "config")
    paths = {f"path.{name}": str(node.home / name) for name in ("data", "logs")}
    for path in paths.values():
        Path(path).mkdir()
    lines = {"node.name": node.name, "network.host": node.address, **paths, **settings}
    (node.home / "config" / filename).write_text("".join(f"{key}: {json.dumps(lines[key])}\n" for key in lines))
    secured.install_engine(node, engine)
    subprocess.run(["chown", "-R", "nobody:nogroup", node.home], check=True)
    secured.start_node(node)
    # The node is a child of this process. As a zombie, it would seem to keep running after a host command stops it.
    assert node.process is not None
    threading.Thread(target=node.process.wait, daemon=True).start()
