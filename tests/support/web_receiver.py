"""A small web server that gets what Shardlift sends."""

from __future__ import annotations

import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Receiver(BaseHTTPRequestHandler):
    """Answers with the next of `answers`, then with 200. Keeps the bodies that it accepts, and their signatures."""

    answers: list[int]
    got: list[tuple[bytes, str]]

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = self.answers.pop(0) if self.answers else 200
        if status == 200:
            self.got.append((body, self.headers.get("X-Shardlift-Signature", "")))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@contextmanager
def running(server: socketserver.BaseServer) -> Iterator[None]:
    """Run any server in a thread until the end of the block."""
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()


@contextmanager
def receiving(*answers: int) -> Iterator[str]:
    """Run the receiver, and yield its URL."""
    Receiver.answers, Receiver.got = list(answers), []
    server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    with running(server):
        yield f"http://127.0.0.1:{server.server_port}/hook"
