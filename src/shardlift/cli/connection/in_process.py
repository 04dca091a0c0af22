"""The server application embedded in a CLI command, for use when no server is running."""

from __future__ import annotations

import asyncio
import signal
import socket
import threading
from collections.abc import Callable, Collection, Coroutine
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from importlib import import_module
from typing import Any, TypeVar
from urllib.parse import unquote

from starlette.routing import Match
from starlette.types import Message, Scope

from shardlift.cli.connection.attendance import CommandAttendance
from shardlift.cli.connection.client import MEANWHILE_S
from shardlift.cli.connection.home_server import own_server, user_name
from shardlift.cli.display.output import say
from shardlift.config.settings import load_settings
from shardlift.model.job import JobKind
from shardlift.server import native
from shardlift.server.backends import open_home_service
from shardlift.server.bare_app import bare_app
from shardlift.service.service import Service
from shardlift.text.logs import configure_logs, only_warnings

T = TypeVar("T")


class InProcess:
    """Handles API requests in this process, with the permissions of the state directory's owner.

    The event loop runs only during a request or a `sleep`, so tasks make progress only while the command waits for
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
            self._service = self._run(self._open.enter_async_context(open_home_service(load_settings())))
            self._app = _OnDemand(self._service)
            self._service.attendance = self._attendance = CommandAttendance(self._service)
            self._open.callback(self._attendance.close)
        except BaseException:
            self.close()
            raise

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to completion. Raises KeyboardInterrupt after Ctrl-C, even if it ignores cancellation.

        `asyncio.Runner` would lose the Ctrl-C in that case, which can occur when part of the work finishes just as it
        is canceled.
        """
        loop = self._runner.get_loop()
        task = loop.create_task(work)
        pressed = threading.Event()

        def interrupt(*_: object) -> None:
            pressed.set()
            loop.call_soon_threadsafe(task.cancel)

        in_main = threading.current_thread() is threading.main_thread()  # signal handlers need the main thread
        before = signal.signal(signal.SIGINT, interrupt) if in_main else None
        try:
            return loop.run_until_complete(task)
        finally:
            if in_main:
                signal.signal(signal.SIGINT, before)
            if pressed.is_set():
                raise KeyboardInterrupt

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        return self._run(self._app.answer(method, path, body or b""))

    def send_slow(self, path: str, body: bytes, meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        sent = self._runner.get_loop().create_task(self._app.answer("POST", path, body))
        try:
            while not self._run(asyncio.wait({sent}, timeout=MEANWHILE_S))[0]:
                meanwhile()
        finally:
            if sent.cancel():  # after Ctrl-C, wait for the request to undo its changes
                self._run(asyncio.wait({sent}))
        return sent.result()

    def sleep(self, seconds: float) -> None:
        self._run(asyncio.sleep(seconds))

    def begin_work(self, cluster_id: str, kinds: Collection[JobKind]) -> None:
        """Start running the cluster's tasks and its jobs of the given kinds."""
        self._attendance.announce(cluster_id)
        self._work = _Work(self._service, cluster_id, kinds)
        self._run(self._work.begin())

    def stop_jobs(self) -> None:
        if self._work is not None:
            self._work.stop_jobs()

    def finish_work(self) -> None:
        """Restore the settings that finished tasks have changed."""
        if self._work is not None:
            self._run(self._work.finish())

    def stop_work(self) -> None:
        """Stop the runner immediately. A RUNNING task is left unchanged for the next process to resume."""
        if self._work is not None:
            self._run(self._work.stop())
            self._work = None
            self._attendance.withdraw()

    def close(self) -> None:
        with suppress(KeyboardInterrupt):  # a second Ctrl-C skips the remaining cleanup
            self.stop_work()
            self._run(self._open.aclose())
        self._runner.close()


class _OnDemand:
    """An app that loads its routes on demand, because loading all of them takes longer than most commands."""

    def __init__(self, service: Service) -> None:
        self._app = bare_app(service)
        self._app.state.logs_errors = False
        self._parts = [*native.PARTS, "shardlift.emulator.faults"]
        self._server = service.settings.host, service.settings.port

    async def answer(self, method: str, address: str, body: bytes) -> tuple[int, bytes]:
        """Return the response status and body. Calls the ASGI app directly, as HTTP clients are slow to import."""
        scope, routes = self._scope(method, address, len(body)), self._app.router.routes
        while self._parts and not any(route.matches(scope)[0] is Match.FULL for route in routes):
            routes.extend(import_module(self._parts.pop(0)).router.routes)
        request: asyncio.Queue[Message] = asyncio.Queue()  # empty after the body: this client never disconnects
        request.put_nowait({"type": "http.request", "body": body})
        sent: list[Message] = []

        async def send(message: Message) -> None:
            sent.append(message)

        await self._app(scope, request.get, send)
        return sent[0]["status"], b"".join(message.get("body", b"") for message in sent)

    def _scope(self, method: str, address: str, body_bytes: int) -> Scope:
        path, _, query = address.partition("?")
        headers = {b"x-auth-token": self._app.state.owner_token, b"x-shardlift-user": user_name()}
        if body_bytes:
            headers[b"content-length"] = str(body_bytes)
        return {
            "type": "http",
            "method": method,
            "path": unquote(path),
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "headers": [(name, value.encode("latin-1", "replace")) for name, value in headers.items()],
            "server": self._server,
            "client": (socket.gethostname(), 0),
        }


class _Work:
    """Runs the tasks of one cluster, as `shardlift serve` does for all.

    The cluster lease decides which process acts. If a server starts meanwhile, it waits for the lease.
    """

    def __init__(self, service: Service, cluster_id: str, kinds: Collection[JobKind]) -> None:
        self._service = service
        self._cluster_id = cluster_id
        self._runner = service.runner(kinds, mine=self._mine)
        self._loops = AsyncExitStack()

    async def begin(self) -> None:
        from shardlift.background.loops import Loops, running  # noqa: PLC0415 - slow to import, like the runner

        await self._loops.enter_async_context(running(self._service, self._runner, Loops.RUNNER))

    def stop_jobs(self) -> None:
        self._runner.jobs = self._runner.jobs and replace(self._runner.jobs, kinds=frozenset())

    def _mine(self, cluster_id: str) -> bool:
        return cluster_id == self._cluster_id and own_server(self._service.settings.home) is None

    async def finish(self) -> None:
        await self._runner.finish()
        if self._mine(self._cluster_id) and self._cluster_id in await self._service.leases.claimable():
            say(
                "some settings that the task changed have not been restored yet: see the warnings above. `shardlift "
                "serve` will keep trying to restore them"
            )

    async def stop(self) -> None:
        await self._loops.aclose()
