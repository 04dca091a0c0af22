"""The `shardlift serve` process, which runs the API server and the task runner."""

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

import shardlift.backends.real  # noqa: F401  (slow to import, and nobody renews leases meanwhile)
from shardlift import __version__
from shardlift.api_revision import API_REVISION
from shardlift.backends.composite import open_home_service
from shardlift.background.loops import run_all_loops
from shardlift.config.settings import Settings
from shardlift.config.state_dir import hold_server_lock, prepare_state_dir, write_private_file
from shardlift.errors import UsageError
from shardlift.execution.executor import StepEvent
from shardlift.model.values.addresses import build_url
from shardlift.processes.identity import read_process_start_token
from shardlift.server import connections, http_server
from shardlift.server.app import create_app
from shardlift.service.home.profile import ensure_first_project, update_profile_url
from shardlift.service.service import Service
from shardlift.tls.contexts import TlsFiles, get_server_tls_files, reload_certificate, validate_tls_files

_log = structlog.get_logger(__name__)


ReadyCallback = Callable[[Service, str], Awaitable[None]]
WorkerFactory = Callable[[Service], AbstractAsyncContextManager[None]]


async def _do_nothing(_service: Service, _url: str) -> None:
    return None


def run(
    settings: Settings,
    observer: Callable[[StepEvent], None] = lambda _event: None,
    *,
    on_ready: ReadyCallback = _do_nothing,
    make_app: Callable[[Service], FastAPI] = create_app,
    work: WorkerFactory | None = None,
) -> int:
    """Serve until SIGINT or SIGTERM, then return 0.

    Raises BusyError if another process is serving this state directory.

    `on_ready`: called with the service and its URL once the server is listening. An exception stops the server.
    `make_app`: lets the caller add fault injection for simulated clusters, which this package does not depend on.
    `work`: replaces the default background worker, `run_all_loops`.
    """
    prepare_state_dir(settings.home)
    with hold_server_lock(settings.home):
        (settings.home / "serve.json").unlink(missing_ok=True)  # left behind by a killed server
        try:
            uvloop.run(_serve(settings, work or partial(run_all_loops, observer=observer), on_ready, make_app))
        finally:
            (settings.home / "serve.json").unlink(missing_ok=True)
    return 0


class _Server(connections.HttpServer):
    """An HTTP server that shuts down on SIGINT or SIGTERM.

    Unlike uvicorn's default server, it does not re-raise the signal afterwards. That would end the process before the
    task runner has stopped.
    """

    def __init__(self, app: FastAPI, listener: socket.socket, settings: Settings, files: TlsFiles | None) -> None:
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
            loop.add_signal_handler(signal.SIGHUP, self._reload_certificate)
        try:
            yield
        finally:
            for number in numbers:
                loop.remove_signal_handler(number)

    def _reload_certificate(self) -> None:
        """Reload the TLS certificate for new connections, keeping the old one if the new one is unusable."""
        assert self._files is not None
        assert self.config.ssl is not None, "uvicorn creates the SSL context before it listens"
        try:
            warnings = reload_certificate(self.config.ssl, self._files, self._settings.host, datetime.now(UTC))
        except (UsageError, OSError) as error:
            _log.error("certificate_not_renewed", error=str(error))
            return
        _log.info("certificate_renewed", file=str(self._files.cert))
        _log_certificate_warnings(warnings)


async def _serve(
    settings: Settings, work: WorkerFactory, on_ready: ReadyCallback, make_app: Callable[[Service], FastAPI]
) -> None:
    files = get_server_tls_files(settings)
    if files is not None:
        _log_certificate_warnings(validate_tls_files(files, settings.host, datetime.now(UTC)))
    connections.raise_descriptor_limit()
    listener = connections.create_listener(settings)
    url = build_url(settings.host, listener.getsockname()[1], tls=files is not None)
    async with open_home_service(settings, role="serve") as service:
        await service.keys.verify_master_key()  # fail at startup, not on each request, if the master key is invalid
        await service.audit.prune()
        if not service.store.database.shared:
            await service.leases.release_stale_leases("serve:")  # leases of this state directory's previous server
        await ensure_first_project(service, url)
        await update_profile_url(service, url)
        server = _Server(make_app(service), listener, settings, files)
        async with work(service):
            starting = asyncio.create_task(_announce_when_ready(server, service, url, on_ready))
            http_server.tune_garbage_collector()
            try:
                await server.serve()
            finally:
                starting.cancel()
                with suppress(asyncio.CancelledError):
                    await starting
        _log.info("stopped")


def _log_certificate_warnings(warnings: tuple[str, ...]) -> None:
    for warning in warnings:
        _log.warning("certificate", reason=warning)


async def _announce_when_ready(server: _Server, service: Service, url: str, on_ready: ReadyCallback) -> None:
    """Wait until the server is listening, then announce its address. Any error stops the server."""
    try:
        await server.listening.wait()
        if url.startswith("http:") and not server.is_local():
            _log.warning(
                "no_tls",
                reason=f"other machines can reach {url}, and tokens and data are sent unencrypted",
                remedy="set SHARDLIFT_TLS_CERT_FILE and SHARDLIFT_TLS_KEY_FILE, or listen on 127.0.0.1",
            )
        _write_server_info(service.settings.home, url, server)
        _notify_systemd()
        _log.info("serving", url=url, docs=f"{url}/docs", home=str(service.settings.home), version=__version__)
        await on_ready(service, url)
    except Exception:
        server.should_exit = True
        raise


def _notify_systemd() -> None:
    """Send the readiness notification that `systemctl start` waits for, if running under systemd."""
    address = os.environ.pop("NOTIFY_SOCKET", "")  # subprocesses must not inherit it
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.sendto(b"READY=1", address.replace("@", "\0", 1))


def _write_server_info(state_dir: Path, url: str, server: _Server) -> None:
    """Write serve.json, with the server's address and the token that grants the owner all permissions."""
    info = {
        "pid": os.getpid(),
        "mark": read_process_start_token(os.getpid()),
        "host": socket.gethostname(),
        "since": datetime.now(UTC).isoformat(timespec="seconds"),
        "url": url,
        "address": server.get_local_url(),
        "owner_token": server.owner_token,
        "api_revision": API_REVISION,
    }
    write_private_file(state_dir / "serve.json", json.dumps(info))
