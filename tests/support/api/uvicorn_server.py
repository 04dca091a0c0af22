"""Helpers that serve the API with uvicorn on a free port, for blocking clients.

The server runs in a separate thread or in the test's event loop.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from fastapi import FastAPI

from shardlift.config.settings import Settings
from shardlift.server.connections import HttpServer, create_listener
from shardlift.tls.contexts import get_server_tls_files

_TIMEOUT_S = 30


class _Server(HttpServer):
    """A server that sets `ready` once it is listening."""

    def __init__(self, app: FastAPI, **settings: object) -> None:
        config = Settings(**{"host": "127.0.0.1", "port": 0, **settings})
        listener = create_listener(config)
        super().__init__(app, listener, config, files=get_server_tls_files(config), grace_s=_TIMEOUT_S)
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.ready = threading.Event()

    async def startup(self, sockets: list | None = None) -> None:
        await super().startup(sockets)
        self.ready.set()


@contextmanager
def serve_in_thread(app: FastAPI, **settings: object) -> Iterator[str]:
    """Run the app in a thread, and yield its URL."""
    server = _Server(app, **settings)
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    try:
        assert server.ready.wait(_TIMEOUT_S), "the server did not start"
        yield server.url
    finally:
        server.should_exit = True
        thread.join(_TIMEOUT_S)
        assert not thread.is_alive(), "the server did not stop"


@asynccontextmanager
async def serve_in_event_loop(app: FastAPI, **settings: object) -> AsyncIterator[str]:
    """Run the app in this loop, and yield its URL. Blocking clients need `asyncio.to_thread`."""
    server = _Server(app, **settings)
    serving = asyncio.create_task(server.serve())
    try:
        assert await asyncio.to_thread(server.ready.wait, _TIMEOUT_S), "the server did not start"
        yield server.url
    finally:
        server.should_exit = True
        await serving
