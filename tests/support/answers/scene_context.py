"""The context in which a test scenario runs: real nodes or their recorded responses."""

import asyncio
import base64
import json
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx

from shardlift.cache import Cache
from shardlift.engine import snapshots
from shardlift.engine.calls import Call
from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from tests.support.answers.recording import (
    ACCOUNTS,
    ADMIN,
    COMPARER,
    MANAGER,
    READER,
    RESTORER,
    UPGRADER,
    Exchange,
    RecordedClusterInfo,
    RecordingTransport,
    ReplayTransport,
    load_cluster_info,
    load_exchanges,
)
from tests.support.fake_hosts.certificates import make_client_ssl_context

_TIMEOUT_S = 90


class SceneContext:
    """Engine clients for six accounts (an administrator and the printed roles), and cluster setup methods.

    The setup methods do nothing in this base class, which is used to replay recorded responses.
    """

    def __init__(self, facts: RecordedClusterInfo, transports: Mapping[str, Transport]) -> None:
        self.facts, self.a, self.b = facts, facts.a, facts.b
        self.transports = transports
        self.reader, self.upgrader, self.admin = (
            RestEngine(transports[account]) for account in (READER, UPGRADER, ADMIN)
        )
        self.restorer, self.comparer = RestEngine(transports[RESTORER]), RestEngine(transports[COMPARER])
        self.manager = RestEngine(transports[MANAGER])

    async def close(self) -> None:
        for engine in (self.reader, self.upgrader, self.restorer, self.manager, self.comparer, self.admin):
            await engine.close()

    async def send_request(self, request: str, body: object = None) -> None:
        """Send a request, such as `PUT books`. A string body is newline-delimited JSON."""

    async def wait_until(self, path: str, good: Callable[[Any], object]) -> None:
        """Poll a path until its response satisfies the condition."""

    async def send_in_background(self, request: str, body: object = None) -> None:
        """Send a request in the background, without waiting for its response."""

    async def make_dangling_index(self, index: str) -> None:
        """Delete the index, but leave its files on the nodes until the scenario ends."""

    async def corrupt_repository(self, repository: str) -> None:
        """Delete the data files of all snapshots in a repository, given its directory name."""

    async def freeze_node(self, node: str) -> None:
        """Suspend the node's process until the scenario ends."""

    async def wait_until_stable(self) -> None:
        await self.wait_until("_cluster/health?wait_for_events=languid", _is_stable)

    async def create_index(self, name: str, settings: Mapping[str, object], pages: int = 0, **more: object) -> None:
        """Create an index with `pages` batches of ten documents. The default is one shard and no replicas."""
        await self.send_request(
            f"PUT {name}", {"settings": {"number_of_shards": 1, "number_of_replicas": 0, **settings}, **more}
        )
        await self.wait_until_stable()
        for page in range(pages):
            lines = ({"index": {"_id": f"{page}-{at}"}} for at in range(10))
            body = "".join(f'{json.dumps(line)}\n{{"page":{page}}}\n' for line in lines)
            await self.send_request(
                f"POST {name}/{'' if self.facts.is_at_least('7.0.0') else '_doc/'}_bulk?refresh=true", body
            )

    async def put_setting(self, key: str, value: str | None, layer: str = "persistent") -> None:
        await self.send_request("PUT _cluster/settings", {layer: {key: value}})


def _is_stable(health: Any) -> bool:
    busy = ("relocating_shards", "initializing_shards", "number_of_in_flight_fetch")
    return health["status"] != "red" and not any(health[name] for name in busy)


@asynccontextmanager
async def open_replay_context(reference: str, scene: str, sent: list[tuple[str, Call]]) -> AsyncIterator[SceneContext]:
    """Yield a context that replays recorded responses. Each call is appended to `sent` with its account."""
    facts, recorded = load_cluster_info(reference), load_exchanges(reference, scene)
    stage = SceneContext(facts, {account: ReplayTransport(facts, account, recorded, sent) for account in ACCOUNTS})
    try:
        with patch.object(
            snapshots, "_DETAILS_CACHE", Cache(100)
        ):  # start with an empty cache, so that no request is skipped
            yield stage
    finally:
        await stage.close()


@dataclass(frozen=True)
class RecordingCluster:
    """A running cluster from which responses are recorded.

    `urls`: the node URLs by name, with the elected master first.
    `logins`: the user name and password of each account, if security is enabled.
    """

    facts: RecordedClusterInfo
    urls: Mapping[str, str]
    logins: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    ca: Path | None = None

    def create_client(self) -> httpx.AsyncClient:
        tls = True if self.ca is None else make_client_ssl_context(self.ca)
        url = next(iter(self.urls.values()))
        return httpx.AsyncClient(base_url=url, auth=self.logins.get(ADMIN), verify=tls, timeout=_TIMEOUT_S)


class _LiveContext(SceneContext):
    def __init__(
        self, running: RecordingCluster, exchanges: list[Exchange], client: httpx.AsyncClient, end: AsyncExitStack
    ) -> None:
        tls = None if running.ca is None else make_client_ssl_context(running.ca)
        logins = {
            account: f"Basic {base64.b64encode(':'.join(credentials).encode()).decode()}"
            for account, credentials in running.logins.items()
        }
        super().__init__(
            running.facts,
            {
                account: RecordingTransport(running.urls, account, exchanges.append, logins.get(account), tls)
                for account in ACCOUNTS
            },
        )
        self._client, self._exit_stack = client, end

    async def request_json(self, request: str, body: object = None) -> Any:
        method, path = request.split(" ")
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        response = await self._client.request(method, path, content=text, headers={"Content-Type": "application/json"})
        assert response.is_success, f"{request}: {response.text}"
        return response.json() if response.content else None

    async def send_request(self, request: str, body: object = None) -> None:
        await self.request_json(request, body)

    async def wait_until(self, path: str, good: Callable[[Any], object]) -> None:
        deadline_s = asyncio.get_running_loop().time() + _TIMEOUT_S
        while not ((response := await self._client.get(path)).is_success and good(response.json())):
            assert asyncio.get_running_loop().time() < deadline_s, f"GET {path} still returns {response.text[:2000]}"
            await asyncio.sleep(0.2)

    async def send_in_background(self, request: str, body: object = None) -> None:
        async def send() -> None:
            with suppress(AssertionError):  # the request fails when its index is deleted
                await self.request_json(request, body)

        task = asyncio.create_task(send())
        self._exit_stack.push_async_callback(asyncio.wait, [task])
        self._exit_stack.callback(task.cancel)

    async def make_dangling_index(self, index: str) -> None:
        uuid = (await self.request_json(f"GET {index}/_settings"))[index]["settings"]["index"]["uuid"]
        nodes = (await self.request_json("GET _nodes/stats/fs"))["nodes"].values()
        dirs = _find_index_dirs(uuid, [Path(node["fs"]["data"][0]["path"]) for node in nodes])
        await self.wait_until(
            "_cluster/health", lambda _: all(list(directory.glob("_state/state-*.st")) for directory in dirs)
        )
        for directory in dirs:
            _copy_directory(directory, f"{directory.parent}.kept")
        await self.send_request(f"DELETE {index}")
        await self.create_index("displacer", {})
        await self.send_request("DELETE displacer")  # the graveyard holds one tombstone
        await self.wait_until("_cluster/health", lambda _: not any(directory.exists() for directory in dirs))
        for directory in dirs:
            shutil.move(f"{directory.parent}.kept", directory)
            self._exit_stack.callback(shutil.rmtree, directory)

    async def corrupt_repository(self, repository: str) -> None:
        _delete_files(Path(self.facts.repositories, repository), "**/indices/*/*/__*")

    async def freeze_node(self, node: str) -> None:
        (node_info,) = (await self.request_json(f"GET _nodes/{node}/jvm"))["nodes"].values()
        os.kill(node_info["jvm"]["pid"], signal.SIGSTOP)
        self._exit_stack.callback(os.kill, node_info["jvm"]["pid"], signal.SIGCONT)

    async def reset_cluster(self) -> None:
        """Remove the settings, tasks, snapshots and indices left by earlier scenarios."""
        await self.wait_until("_cluster/health", lambda health: health["number_of_nodes"] == 2)
        await self.send_request("PUT _cluster/settings", {layer: {"*": None} for layer in ("persistent", "transient")})
        await self.send_request("POST _tasks/_cancel?actions=*reindex")
        for snapshot in (await self.request_json("GET _snapshot/_status"))["snapshots"]:
            await self.send_request(f"DELETE _snapshot/{snapshot['repository']}/{snapshot['snapshot']}")
        for name in await self.request_json("GET _snapshot"):
            await self.send_request(f"DELETE _snapshot/{name}")
        _clear_directory(Path(self.facts.repositories))
        if self.facts.is_at_least(None):
            await self.send_request("DELETE _data_stream/*")
            await self.send_request("DELETE _index_template/*")
        for name in (await self.request_json("GET _cluster/state/metadata"))["metadata"]["indices"]:
            if not name.startswith((".opendistro", ".security", ".tasks")):
                await self.send_request(f"DELETE {name}")
        await self.wait_until_stable()


def _find_index_dirs(uuid: str, data: list[Path]) -> list[Path]:
    return [directory for data_dir in data for directory in data_dir.glob(f"indices/{uuid}")]


def _copy_directory(directory: Path, to: str) -> None:
    subprocess.run(["cp", "-a", str(directory), to], check=True)  # preserves ownership


def _delete_files(directory: Path, pattern: str) -> None:
    for path in directory.glob(pattern):
        path.unlink()


def _clear_directory(directory: Path) -> None:
    for path in directory.iterdir():
        shutil.rmtree(path)


@asynccontextmanager
async def open_live_context(running: RecordingCluster, recorded: list[Exchange]) -> AsyncIterator[SceneContext]:
    """Yield a context for an empty real cluster, and append the clients' requests and responses to the given list."""
    async with running.create_client() as client, AsyncExitStack() as stack:
        stage = _LiveContext(running, recorded, client, stack)
        stack.push_async_callback(stage.close)
        await stage.reset_cluster()
        yield stage
