"""The command line as a client of the native API. Standard library only, to start quickly."""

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

_TIMEOUT_S = 60.0  # for the connection, and for each part of an answer
_WORK_S = 1800.0  # the same for requests that change something: a server answers some only after all checks
_SLOW_READS = ("/audit/verification", "/hosts")  # they read all records, or ask each host over SSH
_ANSWER_MAX_BYTES = 256 * 2**20
_PAGE = 100
MEANWHILE_S = 1.0
_PAUSES_S = (0.5, 2.0)  # before the second and the third attempt
_TRY_AGAIN = {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}


class Application(Protocol):
    """The program that answers requests: a server, or the same program in this process."""

    name: str

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        """Return status and body of the answer. Raises ShardliftError without one."""

    def send_slow(self, path: str, body: bytes, meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        """Send a POST as `send` does. Until its answer is there, call `meanwhile` each second; it may send, too."""

    def sleep(self, seconds: float) -> None:
        """Let time pass for the application too."""


class TryAgainError(ShardliftError):
    """The same request may succeed a moment later."""


class Client:
    """Sends requests to the native API. Every failure is a ShardliftError with a remedy.

    If no server answers, or a busy one, the client repeats a request twice. It repeats only requests that change
    nothing.
    """

    def __init__(self, application: Application, deadline: Deadline | None = None) -> None:
        self._application = application
        self._deadline = deadline or Deadline()

    def get(self, *path: str, **query: object) -> Document:
        """Return the document at `/api/v1/PATH`. A query of None is left out."""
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
        """Post what may take minutes, and call `meanwhile` each second until the answer is there."""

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
        """Return all items of a list that the server answers page by page. The last word of the path is their name."""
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
        """Return the server's error as the same error here."""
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
    """Another server must not receive the token."""

    def redirect_request(self, *_: object) -> None:
        return None


class Server:
    """A server, over HTTP. `own`: the server of this home, which no proxy can reach for us."""

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str],
        tls: ssl.SSLContext | None = None,
        *,
        own: bool = False,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        from shardlift.model.values.addresses import web_url  # noqa: PLC0415 - slow to import, and not for `--help`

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
            except Exception as error:  # noqa: BLE001  (the waiting thread raises it)
                answer.set_exception(error)

        Thread(target=send, daemon=True).start()  # after Ctrl-C, the command ends without it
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
    """Return how long a server may stay silent after this request."""
    return _TIMEOUT_S if method == "GET" and not path.partition("?")[0].endswith(_SLOW_READS) else _WORK_S


def _address(path: tuple[str, ...], query: Mapping[str, object]) -> str:
    try:
        address = "/".join(["/api/v1", *(quote(part, safe="") for part in path)])
    except UnicodeEncodeError as error:  # a terminal can send any bytes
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
