"""The CLI's client for the native API. Uses only the standard library, to keep startup fast."""

from __future__ import annotations

import json
import math
import ssl
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from http import HTTPStatus
from http.client import HTTPException
from threading import Thread
from typing import Any, Protocol
from urllib.error import HTTPError, URLError
from urllib.parse import quote, urlencode, urlsplit
from urllib.request import BaseHandler, HTTPRedirectHandler, HTTPSHandler, ProxyHandler, Request, build_opener

from shardlift.cli.connection.deadline import Deadline
from shardlift.errors import ShardliftError, UsageError, error_of

Document = dict[str, Any]

_TIMEOUT_S = 60.0  # for connecting, and for each read of the response
_WORK_S = 1800.0  # for mutating requests, some of which return only after all checks have run
_SLOW_READS = ("/audit/verification", "/hosts")  # these read all records, or query each host over SSH
_ANSWER_MAX_BYTES = 256 * 2**20
_PAGE = 100
MEANWHILE_S = 1.0
_PAUSES_S = (0.5, 2.0)  # before the second and the third attempt
_TRY_AGAIN = {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}


class Application(Protocol):
    """A connection to the native API, served either by a server or by this process."""

    name: str

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        """Send a request and return the response status and body. Raises ShardliftError if there is no response."""

    def send_slow(self, path: str, body: bytes, meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        """Send a POST request, calling `meanwhile` every second until it returns. The callback may send requests."""

    def sleep(self, seconds: float) -> None:
        """Sleep, while allowing an in-process application to keep running."""


class TryAgainError(ShardliftError):
    """A transient failure after which the request can be retried."""


class Client:
    """Client for the native API. Every failure is raised as a ShardliftError with a remedy.

    Read-only requests are retried twice if the server is unreachable or busy. Other requests are never retried.
    """

    def __init__(self, application: Application, deadline: Deadline | None = None) -> None:
        self._application = application
        self._deadline = deadline or Deadline()

    def get(self, *path: str, **query: object) -> Document:
        """Fetch the document at `/api/v1/PATH`. Query parameters that are None are omitted."""
        if isinstance(wait_s := query.get("wait_s"), int) and wait_s:  # a long poll
            query["wait_s"] = math.ceil(self._deadline.limit(wait_s))
        for pause_s in _PAUSES_S:
            try:
                return self._send("GET", path, query, None)
            except TryAgainError:
                self.sleep(pause_s)
        return self._send("GET", path, query, None)

    def post(self, *path: str, body: Mapping[str, object] | None = None, **query: object) -> Document:
        return self._send("POST", path, query, body)

    def post_slow(self, *path: str, body: Mapping[str, object], meanwhile: Callable[[], None]) -> Document:
        """Send a POST request that may take minutes, calling `meanwhile` every second until it returns."""

        def poll() -> None:
            self._deadline.limit(MEANWHILE_S)
            meanwhile()

        return self._document(*self._application.send_slow(_address(path, {}), json.dumps(body).encode(), poll))

    def put(self, *path: str, body: Mapping[str, object]) -> Document:
        return self._send("PUT", path, {}, body)

    def patch(self, *path: str, body: Mapping[str, object]) -> Document:
        return self._send("PATCH", path, {}, body)

    def delete(self, *path: str, **query: object) -> Document:
        return self._send("DELETE", path, query, None)

    def all(self, *path: str, page_size: int = _PAGE, **query: object) -> list[Document]:
        """Fetch all items of a paginated list. The last path segment names the response field that holds them."""
        items: list[Document] = []
        while True:  # ends with the last page
            page = self.get(*path, **query, start=len(items) + 1, limit=page_size)
            found, total = page.get(path[-1]), page.get("total")
            if not isinstance(found, list) or not isinstance(total, int):
                raise self._unknown(f"a document without {path[-1]}")
            items += found
            if len(items) >= total or not found:
                return items

    def sleep(self, seconds: float) -> None:
        self._application.sleep(self._deadline.limit(seconds))

    def _send(
        self, method: str, path: tuple[str, ...], query: Mapping[str, object], body: Mapping[str, object] | None
    ) -> Document:
        sent = None if body is None else json.dumps(body).encode()
        return self._document(*self._application.send(method, _address(path, query), sent))

    def _document(self, status: int, text: bytes) -> Document:
        document = _parsed(text)
        if status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._refusal(status, document or {})
        if document is None:
            raise self._unknown("a response that is not JSON")
        return document

    def _refusal(self, status: int, document: Document) -> ShardliftError:
        """Convert an error response to the corresponding exception."""
        if status == HTTPStatus.UNAUTHORIZED:
            return UsageError(
                f"{self._application.name} rejected the token",
                remedy="set SHARDLIFT_TOKEN to the token that `shardlift credentials` shows on the server",
            )
        if "message" in document:
            return error_of(document, UsageError if status == HTTPStatus.BAD_REQUEST else ShardliftError)
        message = f"{self._application.name} returned {status}: {document.get('error_msg') or 'no reason given'}"
        if status in _TRY_AGAIN:
            return TryAgainError(message, remedy="try again later")
        return ShardliftError(
            message,
            remedy="if the server runs an older version of Shardlift than this command, restart it with this "
            "version; otherwise, check that --url points to a Shardlift server",
        )

    def _unknown(self, what: str) -> ShardliftError:
        return ShardliftError(
            f"{self._application.name} returned {what}",
            remedy="check that --url points to a Shardlift server of this version",
        )


class _NoRedirect(HTTPRedirectHandler):
    """Disables redirects, so that the token is never sent to another server."""

    def redirect_request(self, *_: object) -> None:
        return None


class Server:
    """An HTTP connection to a server. `own` marks the state directory's local server, which bypasses proxies."""

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str],
        tls: ssl.SSLContext | None = None,
        *,
        own: bool = False,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        from shardlift.model.values.addresses import web_url  # noqa: PLC0415 - would slow down `--help`

        try:
            self.name = web_url(url)
        except ValueError:
            self.name = ""
        if not self.name or urlsplit(self.name).username is not None:
            raise UsageError(
                "this is not a valid server URL",
                field="--url",
                value=url,
                remedy="specify a URL such as https://shardlift:8450",
            )
        self.sleep = sleep
        self._headers = headers
        handlers: list[BaseHandler] = [_NoRedirect(), HTTPSHandler(context=tls)]
        self._opener = build_opener(*handlers, *([ProxyHandler({})] if own else []))

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        headers = {**self._headers, **({} if body is None else {"Content-Type": "application/json"})}
        request = Request(self.name + path, body, headers, method=method)  # noqa: S310  (the scheme is checked above)
        try:
            with self._opener.open(request, timeout=patience_s(method, path)) as answer:
                status, text = answer.status, answer.read(_ANSWER_MAX_BYTES + 1)
        except HTTPError as error:
            with error:
                return error.code, error.read(_ANSWER_MAX_BYTES)
        except (OSError, HTTPException) as error:  # URLError is an OSError
            raise self._silent(error.reason if isinstance(error, URLError) else error) from None
        if len(text) > _ANSWER_MAX_BYTES:
            raise ShardliftError(f"{self.name} sent a response larger than {_ANSWER_MAX_BYTES >> 20} MiB")
        return status, text

    def send_slow(self, path: str, body: bytes, meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        answer: Future[tuple[int, bytes]] = Future()

        def send() -> None:
            try:
                answer.set_result(self.send("POST", path, body))
            except Exception as error:  # noqa: BLE001  (re-raised in the waiting thread)
                answer.set_exception(error)

        Thread(target=send, daemon=True).start()  # must not block the exit after Ctrl-C
        while not wait({answer}, MEANWHILE_S).done:
            meanwhile()
        return answer.result()

    def _silent(self, why: object) -> ShardliftError:
        from shardlift.model.values.addresses import address  # noqa: PLC0415 - as above

        place = address(self.name)
        if isinstance(why, ssl.SSLCertVerificationError):
            return UsageError(
                f"the server's certificate at {place} is not trusted: {why.verify_message}",
                field="--url",
                value=self.name,
                remedy="set SHARDLIFT_TLS_CA_FILE to the certificate of the CA that signed it",
            )
        return TryAgainError(
            f"the server at {place} is not responding: {why}",
            field="--url",
            value=self.name,
            remedy="check the URL, and that `shardlift serve` is running there"
            + ("" if urlsplit(self.name).port else "; the URL has no port, and Shardlift usually listens on 8450"),
        )


def patience_s(method: str, path: str) -> float:
    """Return the socket timeout for a request, in seconds."""
    return _TIMEOUT_S if method == "GET" and not path.partition("?")[0].endswith(_SLOW_READS) else _WORK_S


def _address(path: tuple[str, ...], query: Mapping[str, object]) -> str:
    try:
        address = "/".join(["/api/v1", *(quote(part, safe="") for part in path)])
    except UnicodeEncodeError as error:  # a terminal can send arbitrary bytes
        raise UsageError(
            f"{error.object!r} contains invalid Unicode characters", remedy="check your terminal's encoding"
        ) from None
    given = {name: str(value).lower() if isinstance(value, bool) else value for name, value in query.items()}
    if words := urlencode({name: value for name, value in given.items() if value is not None}):
        address = f"{address}?{words}"
    return address


def _parsed(text: bytes) -> Document | None:
    try:
        document = json.loads(text)
    except (ValueError, RecursionError):
        return None
    return document if isinstance(document, dict) else None
