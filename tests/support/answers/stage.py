"""The context in which a test scenario runs: real nodes or their recorded responses."""

from __future__ import annotations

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

from shardlift.engine import snapshots
from shardlift.engine.calls import Call
from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.system.cache import Cache
from tests.support.answers.recording import (
    ADMIN,
    COMPARER,
    LOGINS,
    MANAGER,
    READER,
    RESTORER,
    UPGRADER,
    Exchange,
    Facts,
    Player,
    Recorder,
    exchanges,
    facts_of,
)
from tests.support.fake_hosts.certificates import trusting

_WAIT_S = 90


class Stage:
    """Engine clients for six accounts (an administrator and the printed roles), and cluster setup methods.

    The setup methods do nothing in this base class, which is used to replay recorded responses.
    """

    def __init__(self, facts: Facts, transports: Mapping[str, Transport]) -> None:
        self.facts, self.a, self.b = facts, facts.a, facts.b
        self.transports = transports
        self.reader, self.upgrader, self.admin = (RestEngine(transports[by]) for by in (READER, UPGRADER, ADMIN))
        self.restorer, self.comparer = RestEngine(transports[RESTORER]), RestEngine(transports[COMPARER])
        self.manager = RestEngine(transports[MANAGER])

    async def close(self) -> None:
        for engine in (self.reader, self.upgrader, self.restorer, self.manager, self.comparer, self.admin):
            await engine.close()

    async def do(self, request: str, body: object = None) -> None:
        """Send a request, such as `PUT books`. A string body is newline-delimited JSON."""

    async def until(self, path: str, good: Callable[[Any], object]) -> None:
        """Poll a path until its response satisfies the condition."""

    async def begin(self, request: str, body: object = None) -> None:
        """Send a request in the background, without waiting for its response."""

    async def lose(self, index: str) -> None:
        """Delete the index, but leave its files on the nodes until the scenario ends."""

    async def damage(self, repository: str) -> None:
        """Delete the data files of all snapshots in a repository, given its directory name."""

    async def freeze(self, node: str) -> None:
        """Suspend the node's process until the scenario ends."""

    async def calm(self) -> None:
        await self.until("_cluster/health?wait_for_events=languid", _is_calm)

    async def index(self, name: str, settings: Mapping[str, object], pages: int = 0, **more: object) -> None:
        """Create an index with `pages` batches of ten documents. The default is one shard and no replicas."""
        await self.do(f"PUT {name}", {"settings": {"number_of_shards": 1, "number_of_replicas": 0, **settings}, **more})
        await self.calm()
        for page in range(pages):
            lines = ({"index": {"_id": f"{page}-{at}"}} for at in range(10))
            body = "".join(f'{json.dumps(line)}\n{{"page":{page}}}\n' for line in lines)
            await self.do(f"POST {name}/{'' if self.facts.since('7.0.0') else '_doc/'}_bulk?refresh=true", body)

    async def set(self, key: str, value: str | None, layer: str = "persistent") -> None:
        await self.do("PUT _cluster/settings", {layer: {key: value}})


def _is_calm(health: Any) -> bool:
    busy = ("relocating_shards", "initializing_shards", "number_of_in_flight_fetch")
    return health["status"] != "red" and not any(health[name] for name in busy)


@asynccontextmanager
async def replayed(reference: str, scene: str, sent: list[tuple[str, Call]]) -> AsyncIterator[Stage]:
    """Yield a context that replays recorded responses. Each call is appended to `sent` with its account."""
    facts, known = facts_of(reference), exchanges(reference, scene)
    stage = Stage(facts, {by: Player(facts, by, known, sent) for by in LOGINS})
    try:
        with patch.object(snapshots, "_KNOWN", Cache(100)):  # start with an empty cache, so that no request is skipped
            yield stage
    finally:
        await stage.close()


@dataclass(frozen=True)
class Running:
    """A running cluster from which responses are recorded.

    `urls`: the node URLs by name, with the elected master first.
    `logins`: the user name and password of each account, if security is enabled.
    """

    facts: Facts
    urls: Mapping[str, str]
    logins: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    authority: Path | None = None

    def client(self) -> httpx.AsyncClient:
        tls = True if self.authority is None else trusting(self.authority)
        url = next(iter(self.urls.values()))
        return httpx.AsyncClient(base_url=url, auth=self.logins.get(ADMIN), verify=tls, timeout=_WAIT_S)


class _Live(Stage):
    def __init__(self, running: Running, found: list[Exchange], client: httpx.AsyncClient, end: AsyncExitStack) -> None:
        tls = None if running.authority is None else trusting(running.authority)
        logins = {
            by: f"Basic {base64.b64encode(':'.join(one).encode()).decode()}" for by, one in running.logins.items()
        }
        super().__init__(
            running.facts, {by: Recorder(running.urls, by, found.append, logins.get(by), tls) for by in LOGINS}
        )
        self._client, self._end = client, end

    async def send(self, request: str, body: object = None) -> Any:
        method, path = request.split(" ")
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        answer = await self._client.request(method, path, content=text, headers={"Content-Type": "application/json"})
        assert answer.is_success, f"{request}: {answer.text}"
        return answer.json() if answer.content else None

    async def do(self, request: str, body: object = None) -> None:
        await self.send(request, body)

    async def until(self, path: str, good: Callable[[Any], object]) -> None:
        end_s = asyncio.get_running_loop().time() + _WAIT_S
        while not ((answer := await self._client.get(path)).is_success and good(answer.json())):
            assert asyncio.get_running_loop().time() < end_s, f"GET {path} still answers {answer.text[:2000]}"
            await asyncio.sleep(0.2)

    async def begin(self, request: str, body: object = None) -> None:
        async def send() -> None:
            with suppress(AssertionError):  # the request fails when its index is deleted
                await self.send(request, body)

        task = asyncio.create_task(send())
        self._end.push_async_callback(asyncio.wait, [task])
        self._end.callback(task.cancel)

    async def lose(self, index: str) -> None:
        uuid = (await self.send(f"GET {index}/_settings"))[index]["settings"]["index"]["uuid"]
        nodes = (await self.send("GET _nodes/stats/fs"))["nodes"].values()
        found = _folders_of(uuid, [Path(node["fs"]["data"][0]["path"]) for node in nodes])
        await self.until("_cluster/health", lambda _: all(list(one.glob("_state/state-*.st")) for one in found))
        for one in found:
            _copy(one, f"{one.parent}.kept")
        await self.do(f"DELETE {index}")
        await self.until("_cluster/health", lambda _: not any(one.exists() for one in found))
        for one in found:
            shutil.move(f"{one.parent}.kept", one)
            self._end.callback(shutil.rmtree, one)

    async def damage(self, repository: str) -> None:
        _delete(Path(self.facts.repositories, repository), "**/indices/*/*/__*")

    async def freeze(self, node: str) -> None:
        (found,) = (await self.send(f"GET _nodes/{node}/jvm"))["nodes"].values()
        os.kill(found["jvm"]["pid"], signal.SIGSTOP)
        self._end.callback(os.kill, found["jvm"]["pid"], signal.SIGCONT)

    async def tidy(self) -> None:
        """Remove the settings, tasks, snapshots and indices left by earlier scenarios."""
        await self.until("_cluster/health", lambda health: health["number_of_nodes"] == 2)
        await self.do("PUT _cluster/settings", {layer: {"*": None} for layer in ("persistent", "transient")})
        await self.do("POST _tasks/_cancel?actions=*reindex")
        for one in (await self.send("GET _snapshot/_status"))["snapshots"]:
            await self.do(f"DELETE _snapshot/{one['repository']}/{one['snapshot']}")
        for name in await self.send("GET _snapshot"):
            await self.do(f"DELETE _snapshot/{name}")
        _empty(Path(self.facts.repositories))
        if self.facts.since(None):
            await self.do("DELETE _data_stream/*")
            await self.do("DELETE _index_template/*")
        for name in (await self.send("GET _cluster/state/metadata"))["metadata"]["indices"]:
            if not name.startswith((".opendistro", ".security", ".tasks")):
                await self.do(f"DELETE {name}")
        await self.calm()


def _folders_of(uuid: str, data: list[Path]) -> list[Path]:
    return [folder for one in data for folder in one.glob(f"indices/{uuid}")]


def _copy(folder: Path, to: str) -> None:
    subprocess.run(["cp", "-a", str(folder), to], check=True)  # preserves ownership


def _delete(folder: Path, pattern: str) -> None:
    for one in folder.glob(pattern):
        one.unlink()


def _empty(folder: Path) -> None:
    for one in folder.iterdir():
        shutil.rmtree(one)


@asynccontextmanager
async def live(running: Running, found: list[Exchange]) -> AsyncIterator[Stage]:
    """Yield a context for an empty real cluster, and append the clients' requests and responses to the given list."""
    async with running.client() as client, AsyncExitStack() as end:
        stage = _Live(running, found, client, end)
        end.push_async_callback(stage.close)
        await stage.tidy()
        yield stage
