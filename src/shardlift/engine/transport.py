"""HTTP transport to the nodes of a cluster. `engine.failover` chooses among them.

Redirects are errors, because they lead to an address that the user did not specify, such as a proxy's sign-in page.
Responses from a different cluster are rejected (`engine.identity`).
"""

import asyncio
import json
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, replace
from datetime import datetime
from http import HTTPStatus
from ssl import SSLContext
from typing import Any
from urllib.parse import urlencode

import aiohttp
from yarl import URL

from shardlift.engine.calls import ALIVE, KNOWN_MASTER, ROOT, Call, CallError, Effect
from shardlift.engine.failover import FailoverRequest
from shardlift.engine.failures import (
    ResponseTooLargeError,
    describe_connection_failure,
    describe_error_response,
    format_engine_error,
    format_redirect_target,
    is_redirect_status,
    parse_error_types,
)
from shardlift.engine.handshake import fetch_expiry_dates
from shardlift.engine.identity import ClusterIdentity
from shardlift.engine.logins import LoginThrottle
from shardlift.engine.node_names import NodeNames
from shardlift.engine.outcomes import is_conclusive
from shardlift.engine.raw_sources import decode_with_raw_sources
from shardlift.engine.relay import RELAY_SETUP_S, Relay, RelayConnector
from shardlift.errors import ConnectionProblem, EngineError
from shardlift.messages.remedy import advise
from shardlift.model.deprecation_log import OWN_CLIENT
from shardlift.timing.deadlines import Stopwatch, active_timeout

Json = Any
"""Decoded JSON, which `engine.parsers` validates and converts to model objects."""

_CONNECTIONS = 12  # per node; an observation takes nine, and probes need another
_MAX_RESPONSE_BYTES = 256 << 20
_MAX_HEADER_BYTES = 4 << 20  # one `Warning` header names all system indices that a request has touched
_LARGE_RESPONSE_LENGTH = (
    1 << 20
)  # characters; larger responses are decoded in a thread to avoid blocking other clusters


@dataclass(slots=True)
class _Attempt:
    """An attempt to send a call to one node."""

    call: Call
    is_sent: bool = False


_attempt: ContextVar[_Attempt] = ContextVar("attempt")


async def _record_sending(*_trace: object) -> None:
    """Record that a request is being written to a connection, and keep aiohttp from sending a change twice.

    If a connection breaks, aiohttp silently repeats a PUT or DELETE, because HTTP defines them as idempotent.
    """
    attempt = _attempt.get()
    if attempt.is_sent and attempt.call.effect is Effect.ONCE:
        raise aiohttp.ServerDisconnectedError
    attempt.is_sent = True


class Transport:
    """Sends requests to the nodes of one cluster.

    `endpoints`: base URLs by node name.
    `request_timeout_s`: the short timeout, for finding a node that responds and has a master.
    `slow_timeout_s`: how long such a node may take for a read. A change gets twice as long. The default is the short
    timeout.
    `authorization`: the value of the Authorization header.
    `tls`: the context for HTTPS.
    `cluster_uuid`: the expected cluster UUID, or None if unknown.
    `node_ids`: see `NodeNames`.
    `relay`: None to connect directly.
    `logins`: the cluster's shared throttle.
    `remedies`: replacements for the general remedies.
    """

    def __init__(
        self,
        endpoints: Mapping[str, str],
        *,
        request_timeout_s: float,
        slow_timeout_s: float | None = None,
        authorization: str | None = None,
        tls: SSLContext | None = None,
        cluster_uuid: str | None = None,
        node_ids: Mapping[str, str] | None = None,
        relay: Relay | None = None,
        logins: LoginThrottle | None = None,
        remedies: Mapping[ConnectionProblem, str] | None = None,
    ) -> None:
        if not endpoints:
            raise EngineError(
                "Shardlift has no address for any node of the cluster", remedy=advise("see `shardlift cluster show`")
            )
        self.timeout_s = request_timeout_s
        self.slow_timeout_s = slow_timeout_s or request_timeout_s
        self._last_good = next(iter(endpoints))
        self._urls = {name: _normalize_base_url(url) for name, url in endpoints.items()}
        self.sends_credentials = authorization is not None
        self._auth_headers = {} if authorization is None else {"Authorization": authorization}
        self.logins = logins or LoginThrottle()
        self.remedies = remedies or {}
        self._tls = tls
        self._relay = relay
        self.names = NodeNames(node_ids or {})
        self._session: aiohttp.ClientSession | None = None
        self._closed = False
        self.identity = ClusterIdentity(tuple(endpoints), self.send, self._probe_node, cluster_uuid)

    async def request(self, call: Call) -> Json:
        """Send a request with failover, and return the JSON response.

        Raises EngineError with each node's failure. For a change, it is ChangeRefusedError or UnknownOutcomeError.
        """
        if call.wait_s:
            # Find a live node with a short request first, so that a dead host cannot use up the long poll's timeout.
            await self.request(ALIVE)
        with Stopwatch() as stopwatch:
            async with self.logins.lock if self.logins.has_refusals else nullcontext():
                return await FailoverRequest(self, call, stopwatch).run()

    async def query_node(self, name: str, call: Call, *, timeout_s: float) -> Json:
        """Send a read to a specific node, without retries. Raises EngineError on failure."""
        assert call.effect is Effect.NONE, "only `request` reports the outcome of a change"
        if name not in self._urls:
            raise EngineError(f"{call.method} {call.path}: Shardlift has no address for the node {name}")
        try:
            return await self._probe_node(name, call, timeout_s=timeout_s)
        except CallError as error:
            raise EngineError(f"{call.method} {call.path}: {error}", status=error.status) from None

    async def is_responsive(self, name: str, *, timeout_s: float) -> bool:
        """Return whether the node sends any response to a request that does not involve the master."""
        try:
            await self._probe_node(name, ROOT, timeout_s=timeout_s)
        except CallError as error:
            return error.cause is None
        return True

    async def lacks_master(self, name: str, *, timeout_s: float) -> bool:
        """Return whether the node reports that it knows no elected master."""
        try:
            state = await self._probe_node(name, KNOWN_MASTER, timeout_s=timeout_s)
        except CallError:
            return False
        return isinstance(state, Mapping) and not state.get("master_node")

    async def _probe_node(self, name: str, call: Call, *, timeout_s: float) -> Json:
        """Send a call outside the failover, without credentials that are being rejected."""
        probe = replace(call, anonymous=True) if self.logins.has_refusals else call
        return await self.send(name, probe, timeout_s=timeout_s)

    async def send(
        self,
        name: str,
        call: Call,
        *,
        timeout_s: float,
        wait_s: float | None = None,
        master_timeout_s: float | None = None,
    ) -> Json:
        """Send the call once to one node. Raises CallError."""
        params: dict[str, object] = dict(call.params)
        if wait_s is not None:
            params["timeout"] = _format_millis(wait_s)
        if call.accepts_master_timeout:
            params["master_timeout"] = _format_millis(master_timeout_s or timeout_s)
        url = URL(f"{self._urls[name]}{call.path}?{urlencode(params)}", encoded=True)
        _attempt.set(attempt := _Attempt(call))
        try:
            async with active_timeout(timeout_s + (RELAY_SETUP_S if self._relay else 0)):
                status, target, text = await self._send_http_request(call, url)
        except (aiohttp.ClientError, OSError, UnicodeError) as error:
            waited_s = self.timeout_s if isinstance(error, aiohttp.ConnectionTimeoutError) else timeout_s
            reason = f"{name} {describe_connection_failure(error, waited_s)}"
            raise CallError(reason, cause=error, may_be_applied=attempt.is_sent) from None
        if is_redirect_status(status):
            raise CallError(
                f"{name} returned {status}, with a redirect to {format_redirect_target(url, target)}", status
            )
        return await self._parse_response(name, call, status, text)

    async def _parse_response(self, name: str, call: Call, status: int, text: str) -> Json:
        success = HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES
        if success and call.has_empty_response and not text:
            return {}
        decode: Callable[[str], Json] = decode_with_raw_sources if call.has_raw_sources else json.loads
        try:
            body = await asyncio.to_thread(decode, text) if len(text) > _LARGE_RESPONSE_LENGTH else decode(text)
        except ValueError, RecursionError:
            if success:
                raise CallError(f"{name} returned a response that is not JSON", may_be_applied=True) from None
            body = None
        if success and call.fails_after_master_timeout and _is_from_node_without_master(body):
            raise CallError(f"{name} has no master", HTTPStatus.SERVICE_UNAVAILABLE.value)
        reason = "" if success else format_engine_error(body, text)
        may_be_applied = not success and not is_conclusive(status, reason)
        is_expected = status in call.accepted_statuses and isinstance(body, Mapping)
        if success or (is_expected and not (may_be_applied and call.effect is not Effect.NONE)):
            self.names.translate_names(body)
            return body
        if status == HTTPStatus.UNAUTHORIZED and not self.sends_credentials:
            raise CallError(f"{name} requires authentication", status)
        description = describe_error_response(name, status, reason)
        raise CallError(description, status, may_be_applied=may_be_applied, types=parse_error_types(body))

    async def _send_http_request(self, call: Call, url: URL) -> tuple[int, str, str]:
        """Send an HTTP request, and return the status, `Location` header and body of the response."""
        if self._closed:  # concurrent requests outlive a failed one, and a new session would leak
            raise aiohttp.ClientConnectionError
        self._session = self._session or self._create_session()
        sent = json.dumps(call.body) if isinstance(call.body, Mapping) else call.body
        data = None if sent is None else sent.encode("utf-8", "surrogatepass")
        headers = {} if call.anonymous else self._auth_headers
        # No probe watches a change, so a dead host must not use up its long timeout.
        timeout = aiohttp.ClientTimeout(sock_connect=None if call.effect is Effect.NONE else self.timeout_s)
        async with self._session.request(
            call.method, url, data=data, headers=headers, allow_redirects=False, timeout=timeout
        ) as response:
            body = bytearray()
            async for part in response.content.iter_any():
                body += part
                if len(body) > _MAX_RESPONSE_BYTES:
                    body.clear()
                    raise ResponseTooLargeError(f"sent a response larger than {_MAX_RESPONSE_BYTES >> 20} MiB")
            return response.status, response.headers.get("Location", ""), body.decode("utf-8", "surrogatepass")

    def _create_session(self) -> aiohttp.ClientSession:
        tracing = aiohttp.TraceConfig()
        tracing.on_request_headers_sent.append(_record_sending)
        return aiohttp.ClientSession(
            connector=RelayConnector(self._relay, self._tls)
            if self._relay
            else aiohttp.TCPConnector(limit=0, limit_per_host=_CONNECTIONS, ssl=self._tls or True),
            headers={"Content-Type": "application/json", "User-Agent": "shardlift", "X-Opaque-Id": OWN_CLIENT},
            skip_auto_headers=("Accept", "Accept-Encoding"),
            max_field_size=_MAX_HEADER_BYTES,
            cookie_jar=aiohttp.DummyCookieJar(),
            trace_configs=[tracing],
        )

    async def fetch_certificate_expiry(self) -> dict[str, datetime]:
        """Return the certificate expiry date for each HTTPS URL."""
        return await fetch_expiry_dates(self._urls.values(), self._tls, self._relay)

    def list_endpoints(self) -> tuple[str, ...]:
        """Return the endpoint names in failover order, starting with the one that responded last."""
        names = tuple(self._urls)
        position = names.index(self._last_good)
        return names[position:] + names[:position]

    def has_endpoint(self, name: str) -> bool:
        """Return whether the node's address is known."""
        return name in self._urls

    def record_response(self, name: str) -> None:
        self._last_good = name
        self.logins.record_success(name)
        self.identity.record_response(name)

    async def close(self) -> None:
        self._closed = True
        if self._session is not None:
            await self._session.close()


def _is_from_node_without_master(state: Json) -> bool:
    """Return whether a cluster state is a node's outdated copy. Recent Elasticsearch does not ask the master for it."""
    return isinstance(state, Mapping) and state.get("master_node", "") is None


def _normalize_base_url(url: str) -> str:
    """Normalize a base URL. Plain HTTP without an explicit port defaults to 9200."""
    parsed = URL(url)
    if parsed.scheme == "http" and parsed.explicit_port is None:
        parsed = parsed.with_port(9200)
    return str(parsed).rstrip("/")


def _format_millis(seconds: float) -> str:
    """Format seconds as an engine time value, such as `1500ms`."""
    return f"{int(seconds * 1000)}ms"
