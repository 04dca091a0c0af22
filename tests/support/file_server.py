"""A static file server for tests."""

import http.server
import threading
from pathlib import Path

from shardlift.tls.contexts import TlsFiles, create_server_tls_context


class FileServer:
    """A server for a directory, over HTTP or, with a certificate, over HTTPS.

    `requested_paths` records the request paths. The first `busy` requests are rejected with status 429.
    """

    def __init__(self, directory: Path, tls: TlsFiles | None = None, busy: int = 0) -> None:
        served = self
        self.requested_paths: list[str] = []

        class Handler(http.server.SimpleHTTPRequestHandler):
            def do_GET(self) -> None:
                served.requested_paths.append(self.path)
                if len(served.requested_paths) > busy:
                    super().do_GET()
                    return
                self.send_response(429)
                self.send_header("Retry-After", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer(
            ("127.0.0.1", 0), lambda *args: Handler(*args, directory=str(directory))
        )
        if tls is not None:
            self._server.socket = create_server_tls_context(tls).wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'http' if tls is None else 'https'}://127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,))
        self._thread.start()

    def close(self) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()
