"""The HTTP protocol for uvicorn. uvloop and httptools use a fifth of the CPU of its default loop and parser."""

import asyncio
import gc
from collections.abc import Callable

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle

ABORT_CONNECTION_KEY = "shardlift.cut"  # ASGI scope key: a function that drops the connection without a response
HEAD_MAX_BYTES = 64 * 1024
_HEAD_TOO_LARGE = f"Request line and headers are larger than {HEAD_MAX_BYTES} bytes."
URL_MAX_BYTES = 2048  # valid URLs are short; rejecting the signature of a long one takes 100 ms
_HEADERS_MAX = 100
_PIPELINE_MAX = 32  # pipelined requests per connection
_GC_THRESHOLD = 50_000


class LimitedHttpProtocol(HttpToolsProtocol):
    """An HTTP protocol that limits the size of the request line, headers, trailers and chunk extensions.

    httptools has no limits of its own. The body is not limited here.
    """

    _bare_bytes = 0  # bytes received since the last body chunk or the end of the last request
    _refusal = ""  # the limit that a request has exceeded
    on_connection_lost: Callable[[], None] | None = None  # called once the connection is closed

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._unset_keepalive_if_required()  # after a reset, uvicorn's timer would keep this object in memory
        if self.on_connection_lost is not None:
            self.on_connection_lost()
            self.on_connection_lost = None

    def is_waiting_for_client(self) -> bool:
        """Return whether the server is waiting for the client to send or read more data."""
        cycle: RequestResponseCycle | None = self.cycle  # None until the first request, despite uvicorn's types
        if cycle is None or self.flow.write_paused or self.transport.is_closing():
            return True
        return not self.pipeline and (cycle.response_complete or cycle.more_body)

    def count_unsent_bytes(self) -> int:
        """Return the number of response bytes in the write buffer, excluding the kernel's buffer."""
        transport: asyncio.Transport | None = self.transport  # None during the TLS handshake
        return 0 if transport is None else transport.get_write_buffer_size()

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope[ABORT_CONNECTION_KEY] = self.transport.abort  # type: ignore[literal-required]  # ASGI allows further keys

    def on_headers_complete(self) -> None:
        head_bytes = len(self.url) + sum(len(name) + len(value) + len(b": \r\n") for name, value in self.headers)
        if len(self.url) > URL_MAX_BYTES:
            self._refusal = f"The URL is longer than {URL_MAX_BYTES} bytes."
        elif len(self.headers) > _HEADERS_MAX:
            self._refusal = f"The request has more than {_HEADERS_MAX} headers."
        elif head_bytes > HEAD_MAX_BYTES:
            self._refusal = _HEAD_TOO_LARGE
        elif len(self.pipeline) >= _PIPELINE_MAX:
            self._refusal = f"More than {_PIPELINE_MAX} requests are queued on this connection."
        if self._refusal:
            raise ValueError(self._refusal)  # uvicorn responds with 400 and closes the connection
        super().on_headers_complete()

    def send_400_response(self, msg: str) -> None:
        super().send_400_response(self._refusal or msg)

    def data_received(self, data: bytes | memoryview) -> None:
        self._bare_bytes += len(data)
        super().data_received(data)
        if self._bare_bytes > HEAD_MAX_BYTES and not self.transport.is_closing():
            self.send_400_response(_HEAD_TOO_LARGE)

    def on_body(self, body: bytes) -> None:
        self._bare_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._bare_bytes = 0
        super().on_message_complete()


def tune_garbage_collector() -> None:
    """Exclude all existing objects from garbage collection, and collect less often.

    Call this after startup. Requests produce little garbage, but with the default settings, collection accounts for a
    tenth of the time spent on a small request.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(_GC_THRESHOLD, 20, 20)
