"""The `shardlift serve` process, which runs the API server and the task runner."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import structlog
import uvloop
from fastapi import FastAPI

import shardlift.server.real_backend  # noqa: F401  (slow to import, and nobody renews leases meanwhile)
from shardlift import __version__
from shardlift.background.loops import working
from shardlift.config.home import no_server, prepare_home, write_file
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.execution.executor import Event
from shardlift.model.values.addresses import build_url
from shardlift.server import connections, http_server
from shardlift.server.app import create_app
from shardlift.server.backends import open_home_service
from shardlift.service.home.profile import first_project, follow_server
from shardlift.service.service import Service
from shardlift.system import tls
from shardlift.system.start_mark import start_mark

_log = structlog.get_logger(__name__)


Readied = Callable[[Service, str], Awaitable[None]]
Work = Callable[[Service], AbstractAsyncContextManager[None]]


async def _nothing(_service: Service, _url: str) -> None:
    return None


def run(
    settings: Settings,
    observer: Callable[[Event], None] = lambda _event: None,
    *,
    readied: Readied = _nothing,
    make_app: Callable[[Service], FastAPI] = create_app,
    work: Work | None = None,
) -> int:
    """Serve until SIGINT or SIGTERM, then return 0.

    Raises BusyError if another process is serving this state directory.

    `readied`: called with the service and its URL once the server is listening. An exception stops the server.
    `make_app`: lets the caller add fault injection for simulated clusters, which this package does not depend on.
    `work`: replaces the default background worker, `working`.
    """
    prepare_home(settings.home)
    with no_server(settings.home):
        (settings.home / "serve.json").unlink(missing_ok=True)  # left behind by a killed server
        try:
            uvloop.run(_serve(settings, work or partial(working, observer=observer), readied, make_app))
        finally:
            (settings.home / "serve.json").unlink(missing_ok=True)
    return 0


class _Server(connections.Server):
    """A server that shuts down on a signal.

    Unlike uvicorn, it does not re-raise the signal, because the runner still has to stop.
    """

    def __init__(self, app: FastAPI, listener: socket.socket, settings: Settings, files: tls.TlsFiles | None) -> None:
        super().__init__(app, listener, settings, files=files)
        self._files = files
        self.owner_token = str(app.state.owner_token)

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        loop = asyncio.get_running_loop()
        numbers = [signal.SIGINT, signal.SIGTERM]
        for number in numbers:
            loop.add_signal_handler(number, self.handle_exit, number, None)
        if self._files is not None:
            numbers.append(signal.SIGHUP)
            loop.add_signal_handler(signal.SIGHUP, self._renew)
        try:
            yield
        finally:
            for number in numbers:
                loop.remove_signal_handler(number)

    def _renew(self) -> None:
        """Reload the TLS certificate for new connections, keeping the old one if the new one is unusable."""
        assert self._files is not None
        assert self.config.ssl is not None, "uvicorn makes it before it listens"
        try:
            doubts = tls.reload(self.config.ssl, self._files, self._settings.host, datetime.now(UTC))
        except (UsageError, OSError) as error:
            _log.error("certificate_not_renewed", error=str(error))
            return
        _log.info("certificate_renewed", file=str(self._files.cert))
        _warn(doubts)


async def _serve(settings: Settings, work: Work, readied: Readied, make_app: Callable[[Service], FastAPI]) -> None:
    files = tls.server_files(settings)
    if files is not None:
        _warn(tls.check_files(files, settings.host, datetime.now(UTC)))
    connections.raise_descriptor_limit()
    listener = connections.listen(settings)
    url = build_url(settings.host, listener.getsockname()[1], tls=files is not None)
    async with open_home_service(settings, role="serve") as service:
        await service.keys.check()  # fail at startup, not on each request, if the master key is invalid
        await service.audit.prune()
        if not service.store.database.shared:
            await service.leases.reap("serve:")  # leases of this state directory's previous server
        await first_project(service, url)
        await follow_server(service, url)
        server = _Server(make_app(service), listener, settings, files)
        async with work(service):
            starting = asyncio.create_task(_ready(server, service, url, readied))
            http_server.freeze_garbage()
            try:
                await server.serve()
            finally:
                starting.cancel()
                with suppress(asyncio.CancelledError):
                    await starting
        _log.info("stopped")


def _warn(doubts: tuple[str, ...]) -> None:
    for doubt in doubts:
        _log.warning("certificate", reason=doubt)


async def _ready(server: _Server, service: Service, url: str, readied: Readied) -> None:
    """Wait until the server is listening, then announce its address. Any error stops the server."""
    try:
        await server.listening.wait()
        if url.startswith("http:") and not server.is_local():
            _log.warning(
                "no_tls",
                reason=f"other machines can reach {url}, and tokens and data are sent unencrypted",
                remedy="set SHARDLIFT_TLS_CERT_FILE and SHARDLIFT_TLS_KEY_FILE, or listen on 127.0.0.1",
            )
        _announce(service.settings.home, url, server)
        _notify_systemd()
        _log.info("serving", url=url, docs=f"{url}/docs", home=str(service.settings.home), version=__version__)
        await readied(service, url)
    except Exception:
        server.should_exit = True
        raise


def _notify_systemd() -> None:
    """Send the readiness notification that `systemctl start` waits for, if running under systemd."""
    address = os.environ.pop("NOTIFY_SOCKET", "")  # subprocesses must not inherit it
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.sendto(b"READY=1", address.replace("@", "\0", 1))


def _announce(home: Path, url: str, server: _Server) -> None:
    """Write serve.json, with the server's address and the token that grants the owner all permissions."""
    served = {
        "pid": os.getpid(),
        "mark": start_mark(os.getpid()),
        "host": socket.gethostname(),
        "since": datetime.now(UTC).isoformat(timespec="seconds"),
        "url": url,
        "address": server.address(),
        "owner_token": server.owner_token,
    }
    write_file(home / "serve.json", json.dumps(served))
