"""The application of `shardlift serve` inside a command, for a home that no server serves."""

from __future__ import annotations

import asyncio
import signal
import socket
import threading
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from importlib import import_module
from typing import Any, TypeVar

import httpx
from fastapi import FastAPI
from starlette.routing import Match
from starlette.types import Receive, Scope, Send

from shardlift.cli.client import MEANWHILE_S
from shardlift.cli.output import say
from shardlift.cli.session import own_server, user_name
from shardlift.logs import configure_logs, only_warnings
from shardlift.server import native
from shardlift.server.backends import open_home_service
from shardlift.server.bare_app import bare_app
from shardlift.service.service import Service
from shardlift.settings import load_settings

T = TypeVar("T")


class InProcess:
    """Answers requests as the server would answer the owner of the home.

    The event loop runs only during a request or a `sleep`. So tasks make progress only while the command waits for
    them.
    """

    name = "this command"

    def __init__(self) -> None:
        configure_logs()
        only_warnings()  # the command itself reports everything else
        self._runner = asyncio.Runner()
        self._open = AsyncExitStack()
        self._work: _Work | None = None
        try:
            self._service, self._client = self._run(self._opened())
        except BaseException:
            self.close()
            raise

    async def _opened(self) -> tuple[Service, httpx.AsyncClient]:
        settings = load_settings()
        service = await self._open.enter_async_context(open_home_service(settings))
        app = bare_app(service)
        app.state.logs_errors = False
        headers = {"X-Auth-Token": app.state.owner_token, "X-Shardlift-User": user_name()}
        transport = httpx.ASGITransport(_OnDemand(app), client=(socket.gethostname(), 0))
        url = f"http://{settings.host}:{settings.port}"
        client = httpx.AsyncClient(transport=transport, base_url=url, headers=headers, timeout=None)  # noqa: S113  (the work has its own limits)
        return service, await self._open.enter_async_context(client)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run the work to its end. Raise KeyboardInterrupt after Ctrl-C, also if the work ignores its cancellation.

        `asyncio.Runner` loses Ctrl-C then: a part of the work may end at the moment at which it is cancelled.
        """
        loop = self._runner.get_loop()
        task = loop.create_task(work)
        pressed = threading.Event()

        def interrupt(*_: object) -> None:
            pressed.set()
            loop.call_soon_threadsafe(task.cancel)

        in_main = threading.current_thread() is threading.main_thread()  # only there can signals have handlers
        before = signal.signal(signal.SIGINT, interrupt) if in_main else None
        try:
            return loop.run_until_complete(task)
        finally:
            if in_main:
                signal.signal(signal.SIGINT, before)
            if pressed.is_set():
                raise KeyboardInterrupt

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        answer = self._run(self._client.request(method, path, content=body))
        return answer.status_code, answer.content

    def send_slow(self, path: str, body: bytes, meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        sent = self._runner.get_loop().create_task(self._client.post(path, content=body))
        try:
            while not self._run(asyncio.wait({sent}, timeout=MEANWHILE_S))[0]:
                meanwhile()
        finally:
            if sent.cancel():  # after Ctrl-C, it undoes what it has begun
                self._run(asyncio.wait({sent}))
        return sent.result().status_code, sent.result().content

    def sleep(self, seconds: float) -> None:
        self._run(asyncio.sleep(seconds))

    def begin_work(self, cluster_id: str, *, path: bool) -> None:
        """Run the cluster's tasks from now on, and with `path` also the next hops of its upgrade path."""
        self._work = self._run(_Work.begun(self._service, cluster_id, path=path))

    def finish_work(self) -> None:
        """Restore what ended tasks have changed."""
        if self._work is not None:
            self._run(self._work.finish())

    def stop_work(self) -> None:
        """Stop at once. A RUNNING task stays as it is, and the next process continues it."""
        if self._work is not None:
            self._run(self._work.stop())
            self._work = None

    def close(self) -> None:
        with suppress(KeyboardInterrupt):  # Ctrl-C a second time ends at once what is still open
            self.stop_work()
            self._run(self._open.aclose())
        self._runner.close()


class _OnDemand:
    """Gives the app its routes when a request needs them. All of them would take more time than most commands."""

    def __init__(self, app: FastAPI) -> None:
        self._app = app
        self._parts = [*native.PARTS, "shardlift.emulator.faults"]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        routes = self._app.router.routes
        while self._parts and not any(route.matches(scope)[0] is Match.FULL for route in routes):
            routes.extend(import_module(self._parts.pop(0)).router.routes)
        await self._app(scope, receive, send)


class _Work:
    """Runs the tasks of one cluster, as `shardlift serve` does for all.

    The cluster lease decides which process acts. If a server starts meanwhile, it waits for the lease.
    """

    def __init__(self, service: Service, cluster_id: str) -> None:
        self._service = service
        self._cluster_id = cluster_id
        self._runner = service.runner(mine=self._mine)
        self._jobs: list[asyncio.Task[None]] = []

    @classmethod
    async def begun(cls, service: Service, cluster_id: str, *, path: bool) -> _Work:
        work = cls(service, cluster_id)
        work._jobs.append(asyncio.create_task(work._runner.run()))
        if path:
            work._jobs.append(asyncio.create_task(service.upgrade_paths.run(mine=work._mine)))
        return work

    def _mine(self, cluster_id: str) -> bool:
        return cluster_id == self._cluster_id and own_server(self._service.settings.home) is None

    async def finish(self) -> None:
        await self._runner.finish()
        if self._mine(self._cluster_id) and self._cluster_id in await self._service.leases.claimable():
            say(
                "some settings that the task changed are not restored yet: see the warnings above."
                " `shardlift serve` continues to restore them"
            )

    async def stop(self) -> None:
        for job in self._jobs:
            job.cancel()
        await asyncio.gather(*self._jobs, return_exceptions=True)
