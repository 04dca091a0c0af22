"""A cluster client as applications have it: if a node does not answer, it asks the next one."""

from __future__ import annotations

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
class Call:
    """One HTTP request, without its node. Retries use `again_path` instead of `path`."""

    method: str
    path: str
    body: bytes | None = None
    again_path: str | None = None
    content_type: str = "application/json"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a call. `status` 0: no answer. `errors`: one line per failed attempt, oldest first.

    `unsent`: the node of the first attempt refused the connection, so no part of the call reached the cluster.
    """

    status: int
    body: Any
    errors: tuple[str, ...]
    unsent: bool = False

    @property
    def ok(self) -> bool:
        return HTTPStatus.OK <= self.status < HTTPStatus.MULTIPLE_CHOICES

    @property
    def at_once(self) -> bool:
        """Whether the first attempt succeeded."""
        return self.ok and not self.errors

    def __str__(self) -> str:
        return f"status {self.status or 'none'}: {'; '.join(self.errors[-3:]) or self.body}"


class ClusterClient:
    """Calls a cluster through any node that answers.

    An attempt fails if the connection breaks, on a timeout, 429 or 5xx, or if `good` refuses the answer. The next
    attempt goes to the next node. After each round there is a growing pause. `deadline_s` limits the whole call.
    `login` (user and password) and `tls` are for secured clusters.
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
        self._turn = itertools.count()
        self._tls, self._timeout = tls, aiohttp.ClientTimeout(connect=timeout_s, sock_read=timeout_s)
        self._login = login and {"Authorization": "Basic " + base64.b64encode(":".join(login).encode()).decode()}

    async def __aenter__(self) -> Self:
        # Not httpx: it looks at each open connection for each call, and so takes a whole core after a stall.
        self._http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=200, ssl=self._tls),
            timeout=self._timeout,
            headers=self._login,
            middlewares=(_once,),
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.close()

    async def call(self, call: Call, *, good: Callable[[Any], bool] | None = None) -> Outcome:
        """Send the call until the deadline, and to each node at least once. The outcome has all failures."""
        errors: list[str] = []
        unsent = False
        pause_s = _PAUSE_S
        end = time.monotonic() + self._deadline_s
        first = next(self._turn)
        for attempt in itertools.count():
            url = self._urls[(first + attempt) % len(self._urls)]
            outcome = await self.ask(url, call, again=attempt > 0)
            unsent = unsent or (attempt == 0 and outcome.unsent)
            if outcome.ok and good is not None and not good(outcome.body):
                outcome = Outcome(0, outcome.body, (f"{url}: the response is incomplete",))
            errors += outcome.errors
            tried_enough = attempt + 1 >= len(self._urls) and time.monotonic() + pause_s > end
            if outcome.ok or tried_enough or not _worth_another_try(outcome.status, call):
                return Outcome(outcome.status, outcome.body, tuple(errors), unsent)
            if (attempt + 1) % len(self._urls) == 0:
                await asyncio.sleep(pause_s)
                pause_s = min(pause_s * 2, _PAUSE_MAX_S)
        raise AssertionError("the loop above always returns")

    async def ask(self, url: str, call: Call, *, again: bool = False) -> Outcome:
        """Send the call to this node only, once. `again`: this is a retry."""
        path = call.again_path if again and call.again_path is not None else call.path
        headers = {"Content-Type": call.content_type} if call.body is not None else {}
        try:
            async with self._http.request(call.method, url + path, data=call.body, headers=headers) as answer:
                body = json.loads(await answer.read() or b"null")
        except (aiohttp.ClientError, OSError) as error:
            unsent = isinstance(error, aiohttp.ClientConnectorError)
            return Outcome(0, None, (f"{url}: {type(error).__name__} {error}".rstrip(),), unsent)
        except ValueError:
            return Outcome(0, None, (f"{url}: the response is not JSON",))
        return Outcome(answer.status, body, () if answer.ok else (f"{url}: {answer.status} {str(body)[:200]}",))


async def _once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """After these two errors, aiohttp would repeat the request in silence, and hide what the client must count."""
    try:
        return await send(request)
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        if isinstance(error, aiohttp.ClientConnectorError):  # nothing was sent
            raise
        raise aiohttp.ClientConnectionError(str(error)) from None


def _worth_another_try(status: int, call: Call) -> bool:
    """Whether a retry may help: after no answer, overload or a server error.

    A conflict over an id that only this call uses is retried too. If a primary stops during a create, the engine sends
    the create to the next primary, which may already have the document. The retry by `again_path` then succeeds.
    """
    return status == 0 or status in _RETRIED_STATUS or (status == HTTPStatus.CONFLICT and call.again_path is not None)
