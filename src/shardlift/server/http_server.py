"""HTTP by uvicorn, with uvloop and httptools, which need a fifth of the CPU of its own loop and parser."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle

CUT = "shardlift.cut"  # in the scope of a request: a function that ends its connection without an answer
HEAD_MAX_BYTES = 64 * 1024
_HEAD_TOO_LARGE = f"Request line and headers are larger than {HEAD_MAX_BYTES} bytes."
URL_MAX_BYTES = 2048  # ours are short, and a wrong signature over a long one takes 100 ms to check
_HEADERS_MAX = 100
_PIPELINE_MAX = 32  # requests that may wait behind another one on the same connection
_NEW_OBJECTS = 50_000


class LimitedHttp(HttpToolsProtocol):
    """Limits the size of everything but the body: the head, trailers and chunk extensions. httptools has no limits."""

    _bare_bytes = 0  # received since the last part of a body, or the last end of a request
    _refusal = ""  # the limit that a request has exceeded
    lost: Callable[[], None] | None = None  # called once the connection is closed

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._unset_keepalive_if_required()  # after a reset, uvicorn's timer would keep this object in memory
        if self.lost is not None:
            self.lost()
            self.lost = None

    def waits_for_client(self) -> bool:
        """Return whether nothing happens on this connection before the client sends or reads more."""
        cycle: RequestResponseCycle | None = self.cycle  # None until the first request, whatever uvicorn's types say
        if cycle is None or self.flow.write_paused or self.transport.is_closing():
            return True
        return not self.pipeline and (cycle.response_complete or cycle.more_body)

    def unsent_bytes(self) -> int:
        """Return how much of the answers the client has not taken yet, apart from what the system has buffered."""
        transport: asyncio.Transport | None = self.transport  # None during the TLS handshake
        return 0 if transport is None else transport.get_write_buffer_size()

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope[CUT] = self.transport.abort  # type: ignore[literal-required]  # ASGI allows further keys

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
            raise ValueError(self._refusal)  # uvicorn answers 400, and closes the connection
        super().on_headers_complete()

    def send_400_response(self, msg: str) -> None:
        super().send_400_response(self._refusal or msg)

    def data_received(self, data: bytes) -> None:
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


def freeze_garbage() -> None:
    """Let the garbage collector ignore all objects that exist now, and run less often. Call it after loading.

    Requests leave little garbage, and the collector took a tenth of the time of small ones.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(_NEW_OBJECTS, 20, 20)
