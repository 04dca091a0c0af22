"""ASGI clients for testing event streams and long polls against a simulated cluster."""

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from fastapi import FastAPI

from shardlift.model.requests import Credentials
from shardlift.server.app import create_app
from shardlift.server.auth.signing import sign_request
from tests.support.api.api_client import BASE
from tests.support.clusters.worlds import SimulationLab, open_lab


@dataclass
class StreamClient:
    """A client that opens an event stream and reads it as a browser would."""

    app: FastAPI
    path: str
    headers: Mapping[str, str]
    status: int = 0
    sent: dict[str, str] = field(default_factory=dict)
    raw: bytes = b""
    done: bool = False
    takes: asyncio.Event = field(default_factory=asyncio.Event)
    gone: asyncio.Event = field(default_factory=asyncio.Event)
    updated: asyncio.Condition = field(default_factory=asyncio.Condition)

    async def run(self) -> None:
        request_sent = False

        async def receive() -> dict[str, Any]:
            nonlocal request_sent
            if not request_sent:
                request_sent = True
                return {"type": "http.request", "body": b"", "more_body": False}
            await self.gone.wait()
            return {"type": "http.disconnect"}

        async def send(message: Mapping[str, Any]) -> None:
            await self.takes.wait()
            async with self.updated:
                if message["type"] == "http.response.start":
                    self.status = message["status"]
                    self.sent = {key.decode(): value.decode() for key, value in message["headers"]}
                else:
                    self.raw += message.get("body", b"")
                    self.done = not message.get("more_body", False)
                self.updated.notify_all()

        path, _, query = self.path.partition("?")
        raw_headers = [(key.lower().encode(), value.encode()) for key, value in self.headers.items()]
        scope = {
            "type": "http", "asgi": {"version": "3.0", "spec_version": "2.3"}, "http_version": "1.1", "method": "GET",
            "scheme": "http", "path": path, "raw_path": path.encode(), "query_string": query.encode(), "root_path": "",
            "headers": raw_headers, "client": ("127.0.0.1", 1), "server": ("shardlift.test", 80), "state": {},
        }  # fmt: skip
        await self.app(scope, receive, send)  # type: ignore[arg-type]

    @property
    def events(self) -> list[tuple[str, str, dict[str, Any]]]:
        """The (name, ID, data) tuples of the events received so far."""
        events = []
        for block in self.raw.decode().split("\n\n")[:-1]:
            lines = [line.partition(": ")[::2] for line in block.split("\n")]
            event = dict(lines)
            if "data" in event:
                events.append((event["event"], event.get("id", ""), json.loads(event["data"])))
        return events

    async def wait_for_events(self, name: str, count: int = 1) -> list[tuple[str, str, dict[str, Any]]]:
        async with asyncio.timeout(20_000), self.updated:
            await self.updated.wait_for(lambda: sum(event[0] == name for event in self.events) >= count)
        return self.events


@dataclass
class StreamingApi:
    lab: SimulationLab
    app: FastAPI
    credentials: Credentials
    open_clients: list[asyncio.Task[None]] = field(default_factory=list)

    def open_stream(
        self, path: str, *, takes: bool = True, who: Credentials | None = None, signed: bool = False, **headers: str
    ) -> StreamClient:
        who = who or self.credentials
        sent = {"X-Auth-Token": who.token}
        if signed:
            sent = sign_request("GET", BASE + path, ak=who.ak, sk=who.sk, now=self.lab.clock.now())
        sent |= {key.replace("_", "-"): value for key, value in headers.items()}
        client = StreamClient(self.app, path, sent)
        if takes:
            client.takes.set()
        self.open_clients.append(asyncio.create_task(client.run()))
        return client

    @property
    def stream_count(self) -> int:
        return len(self.app.state.waiting)

    async def wait_until_closed(self) -> None:
        async with asyncio.timeout(20_000):
            await asyncio.gather(*self.open_clients)
        assert self.stream_count == 0


@asynccontextmanager
async def open_streaming_api(state_dir: Path, **options: Any) -> AsyncIterator[StreamingApi]:
    async with open_lab(state_dir, **options) as lab:
        credentials = await lab.service.create_project("mine")
        cluster = replace(lab.cluster, project_id=credentials.project_id)
        await lab.service.store.remove_cluster(lab.cluster.id)
        await lab.service.store.add_cluster(cluster)
        lab.cluster = cluster
        yield StreamingApi(lab, create_app(lab.service, clock=lab.clock), credentials)
