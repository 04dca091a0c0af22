"""The CLI's client for the native API. Uses only the standard library, to keep startup fast."""

import json
import math
import ssl
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from http import HTTPStatus
from http.client import HTTPException
from threading import Thread
from typing import TYPE_CHECKING, Any, Protocol, cast
from urllib.error import HTTPError, URLError
from urllib.parse import quote, urlencode, urlsplit
from urllib.request import BaseHandler, HTTPRedirectHandler, HTTPSHandler, ProxyHandler, Request, build_opener

from shardlift.api_revision import API_REVISION, REVISION_HEADER, describe_revision_mismatch
from shardlift.cli.connection.deadline import CommandDeadline
from shardlift.errors import ShardliftError, UsageError, deserialize_error
from shardlift.messages.remedy import advise
lazy from shardlift.model.values.addresses import format_host_port, parse_http_url

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

Document = dict[str, Any]
"""JSON without a declared shape, such as a request body. `responses.pyi` has the types of the responses."""

_TIMEOUT_S = 60.0  # for connecting, and for each read of the response
_LONG_TIMEOUT_S = 1800.0  # for mutating requests, some of which return only after all checks have run
_SLOW_READS = ("/audit/verification", "/hosts", "/diagnosis")  # these read all records, or query each host over SSH
_RESPONSE_MAX_BYTES = 256 * 2**20
_PAGE_SIZE = 100
PROGRESS_INTERVAL_S = 1.0
_RETRY_DELAYS_S = (0.5, 2.0)  # before the second and the third attempt
_RETRYABLE_STATUSES = {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}
_PROBE_PATH = "/api/v1/"  # has no route, but the 404 response carries the API revision
_CHECK_URL = "check that --url points to a Shardlift server"


class ApiConnection(Protocol):
    """A connection to the native API, served either by a server or by this process."""

    name: str

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        """Send a request and return the response status and body. Raises ShardliftError if there is no response."""

    def send_with_progress(self, path: str, body: bytes, on_poll: Callable[[], None]) -> tuple[int, bytes]:
        """Send a POST request, calling `on_poll` every second until it returns. The callback may send requests."""

    def sleep(self, seconds: float) -> None:
        """Sleep, while allowing an in-process application to keep running."""


class RetryableRequestError(ShardliftError):
    """A transient failure after which the request can be retried."""


class NativeApiClient:
    """Client for the native API. Every failure is raised as a ShardliftError with a remedy.

    Read-only requests are retried twice if the server is unreachable or busy. Other requests are never retried.
    """

    def __init__(self, application: ApiConnection, deadline: CommandDeadline | None = None) -> None:
        self._application = application
        self._deadline = deadline or CommandDeadline()

    def _get(self, *path: str, **query: object) -> Document:
        """Fetch the document at `/api/v1/PATH`. Query parameters that are None are omitted."""
        if isinstance(wait_s := query.get("wait_s"), int) and wait_s:  # a long poll
            query["wait_s"] = math.ceil(self._deadline.limit_wait(wait_s))
        for pause_s in _RETRY_DELAYS_S:
            try:
                return self._send_request("GET", path, query, None)
            except RetryableRequestError:
                self.sleep(pause_s)
        return self._send_request("GET", path, query, None)

    def _post(self, *path: str, body: Mapping[str, object] | None = None, **query: object) -> Document:
        return self._send_request("POST", path, query, body)

    def post_with_progress(
        self, *path: str, body: Mapping[str, object] | None, on_poll: Callable[[], None], **query: object
    ) -> Document:
        """Send a POST request that may take minutes, calling `on_poll` every second until it returns."""

        def poll() -> None:
            self._deadline.limit_wait(PROGRESS_INTERVAL_S)
            on_poll()

        sent = json.dumps(body or {}).encode()
        return self._parse_response(*self._application.send_with_progress(_build_request_path(path, query), sent, poll))

    def _put(self, *path: str, body: Mapping[str, object]) -> Document:
        return self._send_request("PUT", path, {}, body)

    def _patch(self, *path: str, body: Mapping[str, object]) -> Document:
        return self._send_request("PATCH", path, {}, body)

    def _delete(self, *path: str, **query: object) -> Document:
        return self._send_request("DELETE", path, query, None)

    # The type of each response follows from the request's path.
    get = cast("api.Get", _get)
    post = cast("api.Post", _post)
    put = cast("api.Put", _put)
    patch = cast("api.Patch", _patch)
    delete = cast("api.Delete", _delete)

    def fetch_all(self, *path: str, page_size: int = _PAGE_SIZE, **query: object) -> list[Any]:
        """Fetch all items of a paginated list. The last path segment names the response field that holds them."""
        items: list[Document] = []
        while True:  # ends with the last page
            page = self._get(*path, **query, start=len(items) + 1, limit=page_size)
            page_items = page.get(path[-1])
            total = page.get("total")
            if not isinstance(page_items, list) or not isinstance(total, int):
                raise self._make_bad_response_error(f"a document without {path[-1]}")
            items += page_items
            if len(items) >= total or not page_items:
                return items

    def sleep(self, seconds: float) -> None:
        self._application.sleep(self._deadline.limit_wait(seconds))

    def _send_request(
        self, method: str, path: tuple[str, ...], query: Mapping[str, object], body: Mapping[str, object] | None
    ) -> Document:
        sent = None if body is None else json.dumps(body).encode()
        return self._parse_response(*self._application.send(method, _build_request_path(path, query), sent))

    def _parse_response(self, status: int, text: bytes) -> Document:
        document = _parse_json_object(text)
        if status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._make_response_error(status, document or {})
        if document is None:
            raise self._make_bad_response_error("a response that is not JSON")
        return document

    def _make_response_error(self, status: int, document: Document) -> ShardliftError:
        """Convert an error response to the corresponding exception."""
        if status == HTTPStatus.UNAUTHORIZED:
            return UsageError(
                f"{self._application.name} rejected the token",
                remedy=advise("set SHARDLIFT_TOKEN to the token that `shardlift credentials` shows on the server"),
            )
        if "message" in document:
            return deserialize_error(document, UsageError if status == HTTPStatus.BAD_REQUEST else ShardliftError)
        message = f"{self._application.name} returned {status}: {document.get('error_msg') or 'no reason given'}"
        if status in _RETRYABLE_STATUSES:
            return RetryableRequestError(message, remedy="try again later")
        return ShardliftError(message, remedy=_CHECK_URL)

    def _make_bad_response_error(self, description: str) -> ShardliftError:
        return ShardliftError(f"{self._application.name} returned {description}", remedy=_CHECK_URL)


class _NoRedirect(HTTPRedirectHandler):
    """Disables redirects, so that the token is never sent to another server."""

    def redirect_request(self, *_: object) -> None:
        return None


class ServerConnection:
    """An HTTP connection to a Shardlift server, which refuses a server with a different API revision.

    Set `own` when connecting to the state directory's local server, so that requests bypass any HTTP proxy.
    `revision` is the server's API revision, if it is already known.
    """

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str],
        tls: ssl.SSLContext | None = None,
        *,
        own: bool = False,
        revision: int | None = None,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        try:
            self.name = parse_http_url(url)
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
        self._headers = {**headers, REVISION_HEADER: str(API_REVISION)}
        self._has_same_revision = revision == API_REVISION
        handlers: list[BaseHandler] = [_NoRedirect(), HTTPSHandler(context=tls)]
        self._opener = build_opener(*handlers, *([ProxyHandler({})] if own else []))

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        if method != "GET" and not self._has_same_revision:
            # A server without a revision would carry out the request instead of refusing it.
            probe = self._exchange("GET", _PROBE_PATH, None)
            if not self._has_same_revision:
                return probe  # an error from a proxy or another program
        return self._exchange(method, path, body)

    def _exchange(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        headers = {**self._headers, **({} if body is None else {"Content-Type": "application/json"})}
        request = Request(self.name + path, body, headers, method=method)  # noqa: S310  (the scheme is checked above)
        try:
            with self._opener.open(request, timeout=get_request_timeout_s(method, path)) as response:
                status, revision = response.status, response.headers[REVISION_HEADER]
                text = response.read(_RESPONSE_MAX_BYTES + 1)
        except HTTPError as error:
            with error:
                status, revision = error.code, error.headers[REVISION_HEADER]
                text = error.read(_RESPONSE_MAX_BYTES)
        except (OSError, HTTPException) as error:  # URLError is an OSError
            raise self._make_connection_error(error.reason if isinstance(error, URLError) else error) from None
        if len(text) > _RESPONSE_MAX_BYTES:
            raise ShardliftError(f"{self.name} sent a response larger than {_RESPONSE_MAX_BYTES >> 20} MiB")
        self._verify_revision(revision, status, text)
        return status, text

    def _verify_revision(self, revision: str | None, status: int, text: bytes) -> None:
        """Raise ShardliftError unless a response has this command's revision, or is an error from another program."""
        self._has_same_revision = revision == str(API_REVISION)
        if self._has_same_revision:
            return
        is_error = status >= HTTPStatus.MULTIPLE_CHOICES
        if revision is None and is_error and "errCode" not in (_parse_json_object(text) or {}):
            return
        message, remedy = describe_revision_mismatch(self.name, server=revision, command=str(API_REVISION))
        if revision is None and not is_error:  # any web server can send this
            message = f"{self.name} sent no API revision, so it is an older Shardlift server or another program"
            remedy = f"{remedy}; or {_CHECK_URL}, and that no proxy removes the header {REVISION_HEADER}"
        raise ShardliftError(message, remedy=remedy)

    def send_with_progress(self, path: str, body: bytes, on_poll: Callable[[], None]) -> tuple[int, bytes]:
        future: Future[tuple[int, bytes]] = Future()

        def send() -> None:
            try:
                future.set_result(self.send("POST", path, body))
            except Exception as error:  # noqa: BLE001  (re-raised in the waiting thread)
                future.set_exception(error)

        Thread(target=send, daemon=True).start()  # must not block the exit after Ctrl-C
        while not wait({future}, PROGRESS_INTERVAL_S).done:
            on_poll()
        return future.result()

    def _make_connection_error(self, cause: object) -> ShardliftError:
        address = format_host_port(self.name)
        if isinstance(cause, ssl.SSLCertVerificationError):
            return UsageError(
                f"the server's certificate at {address} is not trusted: {cause.verify_message}",
                field="--url",
                value=self.name,
                remedy="set SHARDLIFT_TLS_CA_FILE to the certificate of the CA that signed it",
            )
        return RetryableRequestError(
            f"the server at {address} is not responding: {cause}",
            field="--url",
            value=self.name,
            remedy="check the URL, and that `shardlift serve` is running there"
            + ("" if urlsplit(self.name).port else "; the URL has no port, and Shardlift usually listens on 8450"),
        )


def get_request_timeout_s(method: str, path: str) -> float:
    """Return the socket timeout for a request, in seconds."""
    return _TIMEOUT_S if method == "GET" and not path.partition("?")[0].endswith(_SLOW_READS) else _LONG_TIMEOUT_S


def _build_request_path(path: tuple[str, ...], query: Mapping[str, object]) -> str:
    try:
        address = "/".join(["/api/v1", *(quote(part, safe="") for part in path)])
    except UnicodeEncodeError as error:  # a terminal can send arbitrary bytes
        raise UsageError(
            f"{error.object!r} contains invalid Unicode characters", remedy="check your terminal's encoding"
        ) from None
    params = {name: str(value).lower() if isinstance(value, bool) else value for name, value in query.items()}
    if query_string := urlencode({name: value for name, value in params.items() if value is not None}):
        address = f"{address}?{query_string}"
    return address


def _parse_json_object(text: bytes) -> Document | None:
    try:
        document = json.loads(text)
    except ValueError, RecursionError:
        return None
    return document if isinstance(document, dict) else None
