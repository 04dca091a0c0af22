"""The server application embedded in a CLI command, for use when no server is running."""

import asyncio
import signal
import socket
import threading
from collections.abc import Callable, Collection, Coroutine
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from importlib import import_module
from typing import Any
from urllib.parse import unquote

from starlette.routing import Match
from starlette.types import Message, Scope

from shardlift.api_revision import API_REVISION, REVISION_HEADER
from shardlift.backends.composite import open_home_service
from shardlift.cli.connection.client import PROGRESS_INTERVAL_S
from shardlift.cli.connection.local_server import find_local_server, get_os_username
from shardlift.cli.connection.runner_detection import LockFileRunnerDetector
from shardlift.cli.display.output import print_notice
from shardlift.cli.logging_setup import configure_cli_logs, configure_logs
from shardlift.config.settings import load_settings
from shardlift.messages.cleanup import describe_cleanup_retry
from shardlift.messages.remedy import advise
from shardlift.model.job import JobKind
from shardlift.server import native
from shardlift.server.bare_app import create_bare_app
from shardlift.service.service import Service
lazy from shardlift.background.loops import Loops, run_loops


class InProcessConnection:
    """Handles API requests in this process, with the permissions of the state directory's owner.

    The event loop runs only during a request or a `sleep`, so tasks make progress only while the command waits for
    them.
    """

    name = "this command"

    def __init__(self) -> None:
        configure_logs()
        configure_cli_logs()  # the command itself reports everything else
        self._runner = asyncio.Runner()
        self._exit_stack = AsyncExitStack()
        self._cluster_runner: _ClusterRunner | None = None
        try:
            self._service = self._run_until_complete(
                self._exit_stack.enter_async_context(open_home_service(load_settings()))
            )
            self._app = _LazyApp(self._service)
            self._service.runner_detector = self._runner_detector = LockFileRunnerDetector(self._service)
            self._exit_stack.callback(self._runner_detector.close)
        except BaseException:
            self.close()
            raise

    def _run_until_complete[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to completion, and raise KeyboardInterrupt if the user pressed Ctrl-C.

        `asyncio.Runner.run` loses the Ctrl-C if the coroutine swallows the cancellation. That can happen when an
        operation that the coroutine awaits finishes at the moment it is canceled.
        """
        loop = self._runner.get_loop()
        task = loop.create_task(work)
        pressed = threading.Event()

        def handle_sigint(*_: object) -> None:
            pressed.set()
            loop.call_soon_threadsafe(task.cancel)

        in_main = threading.current_thread() is threading.main_thread()  # signal handlers need the main thread
        before = signal.signal(signal.SIGINT, handle_sigint) if in_main else None
        try:
            return loop.run_until_complete(task)
        finally:
            if in_main:
                signal.signal(signal.SIGINT, before)
            if pressed.is_set():
                raise KeyboardInterrupt

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        return self._run_until_complete(self._app.handle_request(method, path, body or b""))

    def send_with_progress(self, path: str, body: bytes, on_poll: Callable[[], None]) -> tuple[int, bytes]:
        sent = self._runner.get_loop().create_task(self._app.handle_request("POST", path, body))
        try:
            while not self._run_until_complete(asyncio.wait({sent}, timeout=PROGRESS_INTERVAL_S))[0]:
                on_poll()
        finally:
            if sent.cancel():  # after Ctrl-C, wait for the request to undo its changes
                self._run_until_complete(asyncio.wait({sent}))
        return sent.result()

    def sleep(self, seconds: float) -> None:
        self._run_until_complete(asyncio.sleep(seconds))

    def has_other_runner(self, cluster_id: str) -> bool:
        return self._runner_detector.has_other_runner(cluster_id)

    def start_runner(self, cluster_id: str, kinds: Collection[JobKind]) -> None:
        """Start an in-process runner for the cluster's tasks. `kinds` selects the jobs that it also runs."""
        self._runner_detector.register_runner(cluster_id)
        self._cluster_runner = _ClusterRunner(self._service, cluster_id, kinds)
        self._run_until_complete(self._cluster_runner.start())

    def stop_jobs(self) -> None:
        if self._cluster_runner is not None:
            self._cluster_runner.stop_jobs()

    def finish_runner(self) -> None:
        """Wait for the runner to clean up after finished tasks, which restores the settings that they changed."""
        if self._cluster_runner is not None:
            self._run_until_complete(self._cluster_runner.finish())

    def stop_runner(self) -> None:
        """Stop the runner immediately. A RUNNING task is left unchanged for the next process to resume."""
        if self._cluster_runner is not None:
            self._run_until_complete(self._cluster_runner.stop())
            self._cluster_runner = None
            self._runner_detector.unregister_runner()

    def close(self) -> None:
        with suppress(KeyboardInterrupt):  # a second Ctrl-C skips the remaining cleanup
            self.stop_runner()
            self._run_until_complete(self._exit_stack.aclose())
        self._runner.close()


class _LazyApp:
    """An ASGI app wrapper that imports route modules on demand.

    Importing all of them up front would dominate the run time of most CLI commands.
    """

    def __init__(self, service: Service) -> None:
        self._app = create_bare_app(service)
        self._app.state.logs_errors = False
        self._parts = [*native.ROUTE_MODULES, "shardlift.emulator.faults"]
        self._server = service.settings.host, service.settings.port

    async def handle_request(self, method: str, address: str, body: bytes) -> tuple[int, bytes]:
        """Return the response status and body. Calls the ASGI app directly, as HTTP clients are slow to import."""
        scope = self._build_asgi_scope(method, address, len(body))
        routes = self._app.router.routes
        while self._parts and not any(route.matches(scope)[0] is Match.FULL for route in routes):
            routes.extend(import_module(self._parts.pop(0)).router.routes)
        request: asyncio.Queue[Message] = asyncio.Queue()  # empty after the body: this client never disconnects
        request.put_nowait({"type": "http.request", "body": body})
        sent: list[Message] = []

        async def send(message: Message) -> None:
            sent.append(message)

        await self._app(scope, request.get, send)
        return sent[0]["status"], b"".join(message.get("body", b"") for message in sent)

    def _build_asgi_scope(self, method: str, address: str, body_bytes: int) -> Scope:
        path, _, query = address.partition("?")
        headers = {
            b"x-auth-token": self._app.state.owner_token,
            b"x-shardlift-user": get_os_username(),
            REVISION_HEADER.lower().encode(): str(API_REVISION),
        }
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


class _ClusterRunner:
    """An in-process task runner that is limited to one cluster.

    Only the process that holds the cluster lease operates on the cluster. If `shardlift serve` starts while this runner
    holds the lease, the server waits for it.
    """

    def __init__(self, service: Service, cluster_id: str, kinds: Collection[JobKind]) -> None:
        self._service = service
        self._cluster_id = cluster_id
        self._runner = service.create_runner(kinds, can_lease=self._should_run_cluster_tasks)
        self._loops = AsyncExitStack()

    async def start(self) -> None:
        await self._loops.enter_async_context(run_loops(self._service, self._runner, Loops.RUNNER))

    def stop_jobs(self) -> None:
        self._runner.jobs = self._runner.jobs and replace(self._runner.jobs, kinds=frozenset())

    def _should_run_cluster_tasks(self, cluster_id: str) -> bool:
        return cluster_id == self._cluster_id and find_local_server(self._service.settings.home) is None

    async def finish(self) -> None:
        await self._runner.finish_pending_work()
        if (
            self._should_run_cluster_tasks(self._cluster_id)
            and self._cluster_id in await self._service.leases.list_claimable()
        ):
            cluster = await self._service.store.load_cluster(self._cluster_id)
            print_notice(advise("the task's cleanup is incomplete; {}", describe_cleanup_retry(cluster.name)))

    async def stop(self) -> None:
        await self._loops.aclose()
