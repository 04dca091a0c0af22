"""Tests that an upgrade behind a real HAProxy causes no errors for a client that never retries."""

import asyncio
import shutil
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from shardlift.demo.client import ClientRequest, ClusterClient, RequestResult
from shardlift.demo.probe import Probe
from shardlift.demo.sample_data import INDICES
from shardlift.demo.verification import count_documents, verify_probe_writes
from shardlift.errors import HookError
from shardlift.load_balancers.haproxy import Haproxy
from shardlift.model import Node, Strategy, TrafficHook
from shardlift.model.hooks import HookKind
from shardlift.model.requests import RestartRequest, UpgradeRequest
from tests.support.clusters.observations import CLUSTER
from tests.support.engine.cluster import create_engine_state_dir, log_progress
from tests.support.engine.loaded_cluster import OLD, LoadedCluster, make_data_node_group, run_loaded_cluster

pytestmark = pytest.mark.timeout(900)

_BACKEND = "opensearch"
_WARMUP_TIMEOUT_S = 60
_REMOVAL, _REJOIN = 3, 11
# HAProxy must not retry for the client, because that would hide failures.
_CONFIG = """\
global
    stats socket {socket} mode 600 level admin

defaults
    mode http
    retries 0
    timeout connect 5s
    timeout client 60s
    timeout server 60s

frontend clients
    bind {address}:{port}
    default_backend {backend}

backend {backend}
    option httpchk GET /_cluster/health?local=true
    default-server check inter 1s fall 2 rise 2
{servers}
"""


class NoRetryClient(ClusterClient):
    """A cluster client that never retries a request.

    It indexes documents by ID instead of creating them. If a primary stopped during a create, the engine would resend
    the request to the new primary, and the client could get a conflict with its own document.
    """

    def __init__(self, url: str) -> None:
        super().__init__([url], timeout_s=60, deadline_s=0)
        self.calls = 0

    async def send_request(
        self, call: ClientRequest, *, is_valid: Callable[[Any], bool] | None = None
    ) -> RequestResult:
        self.calls += 1
        return await super().send_request(
            ClientRequest(call.method, call.retry_path or call.path, call.body), is_valid=is_valid
        )


@dataclass(frozen=True)
class RunningHaproxy:
    """A running HAProxy, with its address for clients and its runtime socket."""

    url: str
    socket: Path

    async def send_command(self, command: str) -> str:
        reader, writer = await asyncio.open_unix_connection(self.socket)
        writer.write(f"{command}\n".encode())
        await writer.drain()
        response = (await reader.read()).decode()
        writer.close()
        return response

    async def fetch_server_states(self) -> dict[str, tuple[str, str]]:
        """Return the operational and the administrative state of each server."""
        head, *rows = (await self.send_command(f"show servers state {_BACKEND}")).partition("# ")[2].splitlines()
        lines = [dict(zip(head.split(), row.split(), strict=False)) for row in rows if row.strip()]
        return {line["srv_name"]: (line["srv_op_state"], line["srv_admin_state"]) for line in lines}


def require_haproxy() -> str:
    """Return the path to HAProxy. Fail the test, rather than skip it, if HAProxy is not installed."""
    path = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin:/usr/local/sbin")
    if path is None:
        pytest.fail(
            "HAProxy is not installed: it is Debian's package haproxy (`apt-get install haproxy`)", pytrace=False
        )
    return path


def find_free_port(address: str) -> int:
    with socket.socket() as probe:
        probe.bind((address, 0))
        port: int = probe.getsockname()[1]
        return port


@asynccontextmanager
async def start_haproxy(home: Path, nodes: Sequence[Node]) -> AsyncIterator[RunningHaproxy]:
    """Run HAProxy in front of the given nodes, and yield it once their health checks pass."""
    address = "127.0.0.1"
    proxy = RunningHaproxy(f"http://{address}:{find_free_port(address)}", home / "haproxy.sock")
    servers = "\n".join(f"    server s{number} {node.address}:{node.http_port}" for number, node in enumerate(nodes, 1))
    config = _CONFIG.format(
        socket=proxy.socket, address=address, port=proxy.url.rpartition(":")[2], backend=_BACKEND, servers=servers
    )
    (home / "haproxy.cfg").write_text(config)
    with (home / "haproxy.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            *(require_haproxy(), "-db", "-f", str(home / "haproxy.cfg")), stdout=log, stderr=log
        )
    try:
        async with asyncio.timeout(20):
            while not proxy.socket.exists():
                assert process.returncode is None, (home / "haproxy.log").read_text()
                await asyncio.sleep(0.05)
            while any(state != ("2", "0") for state in (await proxy.fetch_server_states()).values()):  # noqa: ASYNC110  (another process)
                await asyncio.sleep(0.05)
        yield proxy
    finally:
        process.terminate()
        await process.wait()
        log_progress((home / "haproxy.log").read_text()[-3000:])


def start_cluster_haproxy(real: LoadedCluster) -> AbstractAsyncContextManager[RunningHaproxy]:
    return start_haproxy(real.stage.settings.home, real.stage.cluster.nodes)


async def run_with_probe(
    real: LoadedCluster, load_balancer: RunningHaproxy, act: Callable[[], Awaitable[object]]
) -> Probe:
    """Run `act` while a client writes through HAProxy. Assert that every copy has all acknowledged documents."""
    async with NoRetryClient(load_balancer.url) as client, ClusterClient(real.stage.urls, timeout_s=60) as reader:
        probe, stop = Probe(client, INDICES), asyncio.Event()
        running = asyncio.create_task(probe.run(stop))
        try:
            async with asyncio.timeout(_WARMUP_TIMEOUT_S):
                await probe.warm.wait()
            await act()
        finally:
            stop.set()
            await running
        assert client.calls == probe.writes.sent + probe.searches.sent, "the client sent each call once"
        verified = await verify_probe_writes(reader, real.stage.urls, probe)
        loaded = sum([await count_documents(reader, index, {"term": {"run.keyword": "loaded"}}) for index in INDICES])
    log_progress(
        f"{probe.writes.sent} writes, {probe.searches.sent} searches, failed {probe.writes.failed} and "
        f"{probe.searches.failed}; {verified}; {loaded} loaded documents; {probe.writes.failures[:3]}"
    )
    assert verified.is_successful, verified
    assert loaded == real.stage.documents
    assert len(probe.acknowledged) > 100, "too few writes were acknowledged"
    return probe


class StubBackend:
    """An HTTP server that answers health checks immediately, and holds other requests until `released` is set."""

    def __init__(self) -> None:
        self.released, self.received = asyncio.Event(), asyncio.Event()

    async def handle_request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            if b"/_cluster/health" not in head:
                self.received.set()
                await self.released.wait()
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}")
            await writer.drain()
        except ConnectionError, asyncio.IncompleteReadError:
            pass  # the health check closed the connection
        finally:
            writer.close()


async def test_traffic_hook_drains_and_restores_haproxy_servers(wording) -> None:
    stubs = [StubBackend() for _ in CLUSTER.nodes]
    async with AsyncExitStack() as stack:
        home = stack.enter_context(create_engine_state_dir())
        nodes, servers = [], []
        for at, (node, stub) in enumerate(zip(CLUSTER.nodes, stubs, strict=True)):
            server = await asyncio.start_server(stub.handle_request, f"127.0.0.{at + 2}", 0)
            await stack.enter_async_context(server)
            servers.append(server)
            nodes.append(replace(node, address=f"127.0.0.{at + 2}", http_port=server.sockets[0].getsockname()[1]))
        load_balancer = await stack.enter_async_context(start_haproxy(home, nodes))
        hook = Haproxy(str(load_balancer.socket), (_BACKEND,), 10)
        client = await stack.enter_async_context(NoRetryClient(load_balancer.url))
        assert await hook.list_pools(nodes[0]) == (_BACKEND,)

        # With round robin, each server gets one of three calls.
        calls = [asyncio.create_task(client.send_request(ClientRequest("GET", "/books"))) for _ in nodes]
        async with asyncio.timeout(20):
            for stub in stubs:
                await stub.received.wait()
        assert await hook.count_sessions(nodes[0]) == 1
        await hook.remove_node(nodes[0], None)
        assert (await load_balancer.fetch_server_states())["s1"] == ("2", "8"), "HAProxy still checks its health"
        assert await hook.list_pools(nodes[0]) == ()
        assert await hook.count_sessions(nodes[0]) == 1, "a running request continues"
        for stub in stubs:
            stub.released.set()
            stub.received.clear()
        assert all([(await call).ok for call in calls])
        assert await hook.count_sessions(nodes[0]) == 0
        assert all([(await client.send_request(ClientRequest("GET", "/books"))).ok for _ in range(12)])
        assert [stub.received.is_set() for stub in stubs] == [False, True, True]

        await hook.remove_node(nodes[1], None)
        with pytest.raises(HookError) as last_server:
            await hook.remove_node(nodes[2], None)
        await hook.restore_node(nodes[0], None)
        await hook.restore_node(nodes[1], None)
        assert set((await load_balancer.fetch_server_states()).values()) == {("2", "0")}

        await hook.remove_node(nodes[0], None)
        servers[0].close()
        async with asyncio.timeout(20):
            while (await load_balancer.fetch_server_states())["s1"][0] == "2":  # noqa: ASYNC110  (another process)
                await asyncio.sleep(0.05)
        with pytest.raises(HookError) as unhealthy:
            await Haproxy(str(load_balancer.socket), (_BACKEND,), 2).restore_node(nodes[0], None)
        with pytest.raises(HookError) as unknown_backend:
            await Haproxy(str(load_balancer.socket), ("other",), 2).list_pools(nodes[0])
        without_haproxy_text = unknown_backend.value.message.partition(":")[0]
        assert [last_server.value.message, unhealthy.value.message, without_haproxy_text] == wording


@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.DRAIN])
async def test_upgrade_causes_no_errors_for_client_without_retries(strategy: Strategy) -> None:
    require_haproxy()
    async with (
        run_loaded_cluster(make_data_node_group(3), zones=("zone-a",), upgrade_path=(OLD, "opensearch:3.4.0")) as real,
        start_cluster_haproxy(real) as load_balancer,
    ):
        service, cluster = real.stage.service, real.stage.cluster
        if strategy is Strategy.IN_PLACE:  # control case: requests fail without the hook
            await service.start_move(RestartRequest(cluster.id, "node", cluster.nodes[0].id))
            seen = await run_with_probe(real, load_balancer, real.run_tasks)
            assert seen.writes.failed + seen.searches.failed > 0, "without a hook, the client notices a restart"
            real.events.clear()

        hook = TrafficHook(HookKind.HAPROXY, socket=str(load_balancer.socket), backends=(_BACKEND,))
        await service.set_hook(cluster.id, hook)

        async def run_upgrade() -> None:
            await service.upgrade(UpgradeRequest(cluster.id, real.stage.target.id, strategy=strategy))
            await real.run_tasks()

        seen = await run_with_probe(real, load_balancer, run_upgrade)
        assert (seen.writes.failed, seen.searches.failed) == (0, 0), seen.writes.failures + seen.searches.failures
        assert set((await load_balancer.fetch_server_states()).values()) == {("2", "0")}, (
            "all servers receive traffic again"
        )
        versions = {node["version"] for node in (await real.request_engine("GET", "/_nodes"))["nodes"].values()}
        assert versions == {"3.4.0"}
        for row in (await real.load_latest_task()).steps:
            if row.order in (_REMOVAL, _REJOIN):
                assert "opensearch/s" in str(row.evidence["hook_said"]), row
