"""A cluster client that fails over to the next node, like a typical application client."""

import asyncio
import base64
import itertools
import json
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from ssl import SSLContext
from typing import Any, Self

import aiohttp

_RETRIED_STATUS = frozenset({429, 500, 502, 503, 504})
_PAUSE_S = 0.05
_PAUSE_MAX_S = 1.0


@dataclass(frozen=True, slots=True)
class ClientRequest:
    """An HTTP request that can be sent to any node. Retries use `retry_path` instead of `path`."""

    method: str
    path: str
    body: bytes | None = None
    retry_path: str | None = None
    content_type: str = "application/json"


@dataclass(frozen=True, slots=True)
class RequestResult:
    """The result of an HTTP request, including its retries.

    `status` is 0 if there was no response. `errors` has one line per failed attempt, oldest first. `unsent` is true if
    the first attempt never reached the cluster because the connection was refused.
    """

    status: int
    body: Any
    errors: tuple[str, ...]
    unsent: bool = False

    @property
    def ok(self) -> bool:
        return HTTPStatus.OK <= self.status < HTTPStatus.MULTIPLE_CHOICES

    @property
    def is_first_try_success(self) -> bool:
        return self.ok and not self.errors

    def __str__(self) -> str:
        return f"status {self.status or 'none'}: {'; '.join(self.errors[-3:]) or self.body}"


class ClusterClient:
    """An HTTP client that sends each request to any responsive node of a cluster.

    An attempt fails on a broken connection, a timeout, a 429 or 5xx status, or a response that the `is_valid` callback
    rejects. The client then tries the next node, and backs off after each pass through all nodes. `deadline_s` limits
    the total time. `login` (username and password) and `tls` are for secured clusters.
    """

    def __init__(
        self,
        urls: Sequence[str],
        *,
        timeout_s: float = 10.0,
        deadline_s: float = 30.0,
        login: tuple[str, str] | None = None,
        tls: SSLContext | bool = True,
    ) -> None:
        if not urls:
            raise ValueError("a cluster client needs at least one node")
        self._urls = tuple(urls)
        self._deadline_s = deadline_s
        self._request_counter = itertools.count()
        self._tls, self._timeout = tls, aiohttp.ClientTimeout(connect=timeout_s, sock_read=timeout_s)
        self._auth_headers = login and {"Authorization": "Basic " + base64.b64encode(":".join(login).encode()).decode()}

    async def __aenter__(self) -> Self:
        # Not httpx: it scans every open connection on each request, which uses a whole core after a stall.
        self._http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=200, ssl=self._tls),
            timeout=self._timeout,
            headers=self._auth_headers,
            middlewares=(_send_without_retry,),
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.close()

    async def send_request(
        self, call: ClientRequest, *, is_valid: Callable[[Any], bool] | None = None
    ) -> RequestResult:
        """Send a request, retrying until the deadline.

        Every node is tried at least once before the request fails. The result lists the errors of all attempts.
        """
        errors: list[str] = []
        unsent = False
        pause_s = _PAUSE_S
        end = time.monotonic() + self._deadline_s
        first = next(self._request_counter)
        for attempt in itertools.count():
            url = self._urls[(first + attempt) % len(self._urls)]
            outcome = await self.send_to_node(url, call, again=attempt > 0)
            unsent = unsent or (attempt == 0 and outcome.unsent)
            if outcome.ok and is_valid is not None and not is_valid(outcome.body):
                outcome = RequestResult(0, outcome.body, (f"{url}: the response is incomplete",))
            errors += outcome.errors
            tried_enough = attempt + 1 >= len(self._urls) and time.monotonic() + pause_s > end
            if outcome.ok or tried_enough or not _is_retryable(outcome.status, call):
                return RequestResult(outcome.status, outcome.body, tuple(errors), unsent)
            if (attempt + 1) % len(self._urls) == 0:
                await asyncio.sleep(pause_s)
                pause_s = min(pause_s * 2, _PAUSE_MAX_S)
        raise AssertionError("the loop above always returns")

    async def send_to_node(self, url: str, call: ClientRequest, *, again: bool = False) -> RequestResult:
        """Send a request once to the given node. `again` marks it as a retry."""
        path = call.retry_path if again and call.retry_path is not None else call.path
        headers = {"Content-Type": call.content_type} if call.body is not None else {}
        try:
            async with self._http.request(call.method, url + path, data=call.body, headers=headers) as response:
                body = json.loads(await response.read() or b"null")
        except (aiohttp.ClientError, OSError) as error:
            unsent = isinstance(error, aiohttp.ClientConnectorError)
            return RequestResult(0, None, (f"{url}: {type(error).__name__} {error}".rstrip(),), unsent)
        except ValueError:
            return RequestResult(0, None, (f"{url}: the response is not JSON",))
        return RequestResult(
            response.status, body, () if response.ok else (f"{url}: {response.status} {str(body)[:200]}",)
        )


async def _send_without_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Prevent aiohttp from silently retrying after a dropped connection, so that the failure is counted."""
    try:
        return await send(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        if isinstance(error, aiohttp.ClientConnectorError):  # nothing was sent
            raise
        raise aiohttp.ClientConnectionError(str(error)) from None


def _is_retryable(status: int, call: ClientRequest) -> bool:
    """Return whether a failed request should be retried.

    Requests are retried after a missing response, an overload or a server error.

    A 409 conflict is also retried if the request has a `retry_path`, since no other request uses its document ID. If a
    primary shard stops during a create, the engine resends the request to the new primary, which may already have the
    document. The retry with `retry_path` then succeeds.
    """
    return status == 0 or status in _RETRIED_STATUS or (status == HTTPStatus.CONFLICT and call.retry_path is not None)
