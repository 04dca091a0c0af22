"""A small HTTP server that receives Shardlift's webhooks."""

import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class WebhookReceiver(BaseHTTPRequestHandler):
    """A handler that records the body and signature of each request that it accepts.

    It responds with the status codes in `statuses` in order, and then with 200.
    """

    statuses: list[int]
    got: list[tuple[bytes, str]]

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status = self.statuses.pop(0) if self.statuses else 200
        if status == 200:
            self.got.append((body, self.headers.get("X-Shardlift-Signature", "")))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@contextmanager
def serve_in_thread(server: socketserver.BaseServer) -> Iterator[None]:
    """Run a server in a background thread until the context exits."""
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()


@contextmanager
def run_webhook_receiver(*statuses: int) -> Iterator[str]:
    """Start the webhook receiver and yield its URL."""
    WebhookReceiver.statuses, WebhookReceiver.got = list(statuses), []
    server = ThreadingHTTPServer(("127.0.0.1", 0), WebhookReceiver)
    with serve_in_thread(server):
        yield f"http://127.0.0.1:{server.server_port}/hook"
