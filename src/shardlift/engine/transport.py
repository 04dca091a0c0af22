"""HTTP transport with failover between the nodes of a cluster.

A request goes first to the node that responded last. It moves to the next node if the connection is refused or reset,
the node's share of the timeout expires, or the status is 5xx or 429. Any other response is final. If a node is alive
but cannot serve the request (it is shutting down, or there is no elected master), all nodes are retried with
exponential backoff until the timeout. The error then lists each node's failure. Requests from `RestEngine` are safe to
retry, because they only set, clear or read values.

A 401 is final only from a second node, and slows down later requests (`engine.logins`).

Redirects are errors, because they lead to an address that the user did not specify, such as a proxy's sign-in page.
Responses from a different cluster are rejected (`engine.identity`).
"""

from __future__ import annotations

import asyncio
import errno
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from dataclasses import replace
from datetime import datetime
from http import HTTPStatus
from ssl import SSLContext
from typing import Any, TypeGuard
from urllib.parse import urlencode

import aiohttp
from yarl import URL

from shardlift.engine.calls import ALIVE, Call, CallError
from shardlift.engine.handshake import fetch_expiry_dates
from shardlift.engine.identity import ClusterIdentity
from shardlift.engine.logins import REFUSALS_MAX, LoginThrottle
from shardlift.engine.node_names import NodeNames
from shardlift.engine.relay import RELAY_SETUP_S, Relay, RelayConnector
from shardlift.errors import ConnectionProblem, EngineError, is_retryable
from shardlift.messages.destructive_advice import add_warnings
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import advise
from shardlift.model.deprecation_log import OWN_CLIENT
from shardlift.timing.deadlines import Stopwatch, active_timeout

Json = Any
"""Decoded JSON, which `engine.parsers` validates and converts to model objects."""

_INITIAL_BACKOFF_S = 0.05
_MAX_BACKOFF_S = 1.0
_CONNECTIONS = 10  # per node
_LENGTH_MAX = 500
_MAX_RESPONSE_BYTES = 256 << 20
_LARGE_RESPONSE_LENGTH = (
    1 << 20
)  # characters; larger responses are decoded in a thread to avoid blocking other clusters
_NO_MASTER_MARKERS = (
    "_not_discovered_exception",
    "no master",
    "no cluster-manager",
    "Security not initialized",
    "has not joined",
)
_THROTTLED = "the cluster rejected the credentials, so Shardlift logs in less often to avoid a lockout"
_MASTER_SHARE = 0.8  # fraction of an attempt's timeout; the rest lets the engine's "no master" error arrive


class ResponseTooLargeError(aiohttp.ClientPayloadError):
    """Raised when a response exceeds the size limit.

    The limit protects against a broken or malicious node that sends an endless response.
    """


class Transport:
    """Sends requests to the nodes of one cluster.

    `endpoints`: base URLs by node name.
    `request_timeout_s`: the timeout per request.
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
        """Send a request with failover, and return the JSON response. Raises EngineError with each node's failure."""
        if call.wait_s:
            # Find a live node with a short request first, so that a dead host cannot use up the long poll's timeout.
            await self.request(ALIVE)
        with Stopwatch() as stopwatch:
            async with self.logins.lock if self.logins.has_refusals else nullcontext():
                return await _FailoverRequest(self, call, stopwatch).run()

    async def query_node(self, name: str, call: Call, *, timeout_s: float) -> Json:
        """Send a request to a specific node, without retries. Raises EngineError on failure."""
        if name not in self._urls:
            raise EngineError(f"{call.method} {call.path}: Shardlift has no address for the node {name}")
        try:
            return await self._probe_node(name, call, timeout_s=timeout_s)
        except CallError as error:
            raise EngineError(f"{call.method} {call.path}: {error}", status=error.status) from None

    async def _probe_node(self, name: str, call: Call, *, timeout_s: float) -> Json:
        """Send a call outside the failover, without credentials that are being rejected."""
        probe = replace(call, anonymous=True) if self.logins.has_refusals else call
        return await self.send(name, probe, timeout_s=timeout_s)

    async def send(self, name: str, call: Call, *, timeout_s: float, wait_s: float | None = None) -> Json:
        """Send the call once to one node. Raises CallError."""
        params: dict[str, object] = dict(call.params)
        if wait_s is not None:
            params["timeout"] = _format_millis(wait_s)
        if call.accepts_master_timeout:
            params["master_timeout"] = _format_millis(max(0.1, (timeout_s - (wait_s or 0)) * _MASTER_SHARE))
        url = URL(f"{self._urls[name]}{call.path}?{urlencode(params)}", encoded=True)
        try:
            async with active_timeout(timeout_s + (RELAY_SETUP_S if self._relay else 0)):
                status, target, text = await self._send_http_request(call, url)
        except (aiohttp.ClientError, OSError, UnicodeError) as error:
            raise CallError(f"{name} {_describe_connection_failure(error, timeout_s)}", cause=error) from None
        success = HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES
        if success and call.has_empty_response and not text:
            return {}
        if is_redirect_status(status):
            raise CallError(
                f"{name} returned {status}, with a redirect to {_format_redirect_target(url, target)}", status
            )
        try:
            body = await asyncio.to_thread(json.loads, text) if len(text) > _LARGE_RESPONSE_LENGTH else json.loads(text)
        except (ValueError, RecursionError):
            if success:
                raise CallError(f"{name} returned a response that is not JSON") from None
            body = None
        if success or (status in call.accepted_statuses and isinstance(body, Mapping)):
            self.names.translate_names(body)
            return body
        if status == HTTPStatus.UNAUTHORIZED and not self.sends_credentials:
            raise CallError(f"{name} requires authentication", status)
        raise CallError(_describe_error_response(name, status, format_engine_error(body, text)), status)

    async def _send_http_request(self, call: Call, url: URL) -> tuple[int, str, str]:
        """Send an HTTP request, and return the status, `Location` header and body of the response."""
        if self._closed:  # concurrent requests outlive a failed one, and a new session would leak
            raise aiohttp.ClientConnectionError
        self._session = self._session or aiohttp.ClientSession(
            connector=RelayConnector(self._relay, self._tls)
            if self._relay
            else aiohttp.TCPConnector(limit=0, limit_per_host=_CONNECTIONS, ssl=self._tls or True),
            headers={"Content-Type": "application/json", "User-Agent": "shardlift", "X-Opaque-Id": OWN_CLIENT},
            skip_auto_headers=("Accept", "Accept-Encoding"),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(),
        )
        sent = json.dumps(call.body) if isinstance(call.body, Mapping) else call.body
        data = None if sent is None else sent.encode("utf-8", "surrogatepass")
        headers = {} if call.anonymous else self._auth_headers
        async with self._session.request(
            call.method, url, data=data, headers=headers, allow_redirects=False
        ) as response:
            body = bytearray()
            async for part in response.content.iter_any():
                body += part
                if len(body) > _MAX_RESPONSE_BYTES:
                    body.clear()
                    raise ResponseTooLargeError
            return response.status, response.headers.get("Location", ""), body.decode("utf-8", "surrogatepass")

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


class _FailoverRequest:
    """A request that tries each node in turn and collects their failures."""

    def __init__(self, transport: Transport, call: Call, stopwatch: Stopwatch) -> None:
        self._transport = transport
        self._call = call
        self._stopwatch = stopwatch
        self._wait_until = call.wait_s or 0.0
        self._deadline_s = self._wait_until + call.extra_timeout_s + transport.timeout_s
        self._failures: dict[str, str] = {}
        self._status: int | None = None
        self._problem = ConnectionProblem.NO_RESPONSE
        self._rejections: dict[str, str] = {}

    async def run(self) -> Json:
        pause_s = _INITIAL_BACKOFF_S
        while True:  # bounded by the deadline
            alive = False
            for name, share in self._allocate_timeouts():
                try:
                    response = await self._send(name, share)
                except CallError as error:
                    self._handle_failure(name, error)
                    alive = alive or _may_respond_later(error)
                else:
                    self._transport.record_response(name)
                    return response
            if not alive or self._get_remaining_s() <= pause_s:
                break
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, _MAX_BACKOFF_S)
        is_throttled = len(self._failures) < len(self._transport.list_endpoints())
        if self._status is None and (self._rejections or is_throttled):
            raise self._make_login_error()
        remedy = None
        if self._problem is ConnectionProblem.CERTIFICATE:
            remedy = "renew an expired certificate; if it is new, adopt the cluster again with its CA file"
        outcome = "no node has a master" if self._problem is ConnectionProblem.NO_MASTER else "no node responded"
        raise self._make_error(f"{outcome}: {'; '.join(self._failures.values())}", self._status, remedy)

    def _make_error(self, reason: str, status: int | None, remedy: str | None) -> EngineError:
        remedy = self._transport.remedies.get(self._problem, remedy)
        return EngineError(f"{self._describe_request()}: {reason}", status=status, remedy=remedy, problem=self._problem)

    def _make_login_error(self) -> EngineError:
        transport = self._transport
        status = HTTPStatus.UNAUTHORIZED.value
        if transport.logins.is_rejected(transport.list_endpoints()) or not transport.sends_credentials:
            self._problem = ConnectionProblem.CREDENTIALS
            reason = "; ".join(self._rejections.values()) or _THROTTLED
        else:
            self._problem = ConnectionProblem.NO_MASTER
            reason = "; ".join((*self._failures.values(), "a node without a master also rejects valid credentials"))
        return self._make_error(
            reason, status, find_http_status_remedy(status, sent_credentials=transport.sends_credentials)
        )

    async def _send(self, name: str, share_s: float) -> Json:
        await self._transport.identity.require_membership(name, min(share_s, self._transport.timeout_s))
        now = self._stopwatch.elapsed_s()
        wait_s = None if self._call.wait_s is None else max(0.0, self._wait_until - now)
        return await self._transport.send(name, self._call, timeout_s=share_s, wait_s=wait_s)

    def _allocate_timeouts(self) -> Iterator[tuple[str, float]]:
        """Yield the name of each node to try, with its timeout in seconds.

        Each node gets half of the remaining time, and the last node gets all of it. The call's `wait_s` and
        `extra_timeout_s` are added without being halved, so the first node can use them in full.
        """
        allowed = self._transport.logins.select_endpoints(self._transport.list_endpoints())
        order = [name for name in allowed if name not in self._rejections]
        for position, name in enumerate(order):
            now = self._stopwatch.elapsed_s()
            extra_s = max(0.0, self._wait_until - now) + self._call.extra_timeout_s
            remaining_s = max(0.1, self._get_remaining_s() - extra_s)
            yield name, extra_s + (remaining_s if position == len(order) - 1 else remaining_s / 2)

    def _handle_failure(self, name: str, error: CallError) -> None:
        """Record a node's failure. Raises EngineError if retrying on another node would not help."""
        reason = str(error)
        status = error.status
        if isinstance(error.cause, ResponseTooLargeError):
            raise EngineError(
                f"{self._describe_request()}: {reason}",
                remedy="please report this, with the number of nodes and indices",
            ) from None
        if not is_retryable(status):
            self._handle_refusal(name, error)
            return
        if _is_connection_refused(error.cause):
            self._transport.logins.record_outage(name)
        elif _is_certificate_error(error.cause) or "refused the TLS connection" in reason:
            self._problem = ConnectionProblem.CERTIFICATE
        elif any(marker in reason for marker in _NO_MASTER_MARKERS):
            self._problem = ConnectionProblem.NO_MASTER
        # The last attempt may have almost no time left, so its timeout must not replace the node's earlier error.
        if name not in self._failures or not isinstance(error.cause, TimeoutError):
            self._failures[name] = reason
        self._status = status if status is not None else self._status

    def _handle_refusal(self, name: str, error: CallError) -> None:
        """Raise EngineError, unless this is the first node that rejects the credentials."""
        if error.status == HTTPStatus.UNAUTHORIZED:
            self._transport.logins.record_refusal(name)
            self._failures[name] = self._rejections[name] = str(error)
            if len(self._rejections) == REFUSALS_MAX:
                raise self._make_login_error() from None
            return
        self._transport.record_response(name)
        raise EngineError(
            f"{self._describe_request()}: {error}",
            status=error.status,
            remedy=find_http_status_remedy(error.status),
            problem=ConnectionProblem.PRIVILEGES if error.status == HTTPStatus.FORBIDDEN else None,
        ) from None

    def _get_remaining_s(self) -> float:
        return self._deadline_s - self._stopwatch.elapsed_s()

    def _describe_request(self) -> str:
        return f"{self._call.method} {self._call.path}"


def _normalize_base_url(url: str) -> str:
    """Normalize a base URL. Plain HTTP without an explicit port defaults to 9200."""
    parsed = URL(url)
    if parsed.scheme == "http" and parsed.explicit_port is None:
        parsed = parsed.with_port(9200)
    return str(parsed).rstrip("/")


def _may_respond_later(error: CallError) -> bool:
    is_permanent = _is_connection_refused(error.cause) or _is_certificate_error(error.cause)
    return not is_permanent and error.status != HTTPStatus.UNAUTHORIZED


def _is_connection_refused(cause: Exception | None) -> bool:
    """Return whether the connection was refused or the host is unreachable, in which case retrying is pointless."""
    return isinstance(cause, OSError) and cause.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH)


def _is_certificate_error(cause: Exception | None) -> TypeGuard[aiohttp.ClientConnectorCertificateError]:
    return isinstance(cause, aiohttp.ClientConnectorCertificateError)


def is_redirect_status(status: int | None) -> bool:
    return status is not None and HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST


def _format_redirect_target(request_url: URL, target: str) -> str:
    """Return the target URL of a redirect, without the parts that could contain secrets."""
    try:
        location = request_url.join(URL(target)).with_user(None).with_query(None).with_fragment(None)
    except ValueError:
        return "an invalid URL"
    return to_printable(location)[:_LENGTH_MAX]


def find_http_status_remedy(status: int | None, *, sent_credentials: bool = True) -> str | None:
    """Return the remedy for a redirect, 401 or 403 response, or None for any other status."""
    if is_redirect_status(status):
        return "Shardlift does not follow redirects: specify the engine's own URL, with https if it uses TLS"
    if status == HTTPStatus.UNAUTHORIZED and not sent_credentials:
        return (
            "specify --user, --api-key-file, --token-file, or a --client-cert that the cluster accepts. If the cluster "
            "is already adopted, adopt it again with that option"
        )
    if status == HTTPStatus.UNAUTHORIZED:
        return "check the username and password, the API key or the token"
    if status == HTTPStatus.FORBIDDEN:
        return advise(
            "`shardlift cluster role ENGINE` prints the role that the account needs; --upgrade also prints the "
            "roles for upgrades, snapshots and restores"
        )
    return None


def extract_missing_privilege(reason: str) -> str | None:
    """Return the denied action in an error message, such as `cluster:monitor/state`, or None."""
    match = re.search(r"(?:action|no permissions for) \[((?:[^\[\]]|\[\w+\])+)\]", reason)
    return match[1] if match else None


def _describe_connection_failure(cause: Exception, timeout_s: float) -> str:
    if isinstance(cause, TimeoutError):
        return f"did not respond within {timeout_s:.1f} s"
    if isinstance(cause, ResponseTooLargeError):
        return f"sent a response larger than {_MAX_RESPONSE_BYTES >> 20} MiB"
    if _is_certificate_error(cause):
        reason = getattr(cause.certificate_error, "verify_message", None) or cause.certificate_error
        return f"has a certificate that Shardlift does not trust ({to_printable(reason)})"
    if alert := re.search(r"(?:tlsv13?|sslv3|ssl/tls) alert ([a-z ]*[a-z])", str(cause)):
        return f"refused the TLS connection ({alert[1]})"
    return f"{'refused' if _is_connection_refused(cause) else 'dropped'} the connection"


def _describe_error_response(name: str, status: int, reason: str) -> str:
    if status == HTTPStatus.FORBIDDEN and (action := extract_missing_privilege(reason)):
        return f"the account lacks the privilege {action}"
    return (
        f"{name} rejected the credentials"
        if status == HTTPStatus.UNAUTHORIZED
        else f"{name} returned {status}: {reason}"
    )


def _format_millis(seconds: float) -> str:
    """Format seconds as an engine time value, such as `1500ms`."""
    return f"{int(seconds * 1000)}ms"


def format_engine_error(info: object, fallback: object) -> str:
    """Format an error response as `type: reason`, plus its root cause if different.

    The engine's text is limited to 500 characters. A warning follows if it suggests a destructive action.
    """
    error = info.get("error") if isinstance(info, Mapping) else None
    if isinstance(error, Mapping):
        text = _format_cause(error)
        if (cause := _format_cause(_find_root_cause(error))) not in text:
            text = f"{text}, caused by {cause}"
    else:
        text = str(error or fallback)
    before, marker, quoted = " ".join(text.split()).partition(" for uri [")
    uri, bracket, after = quoted.partition("]")
    text = before + marker + uri.partition("?")[0] + bracket + after  # the query string can fill several lines
    return add_warnings(text if len(text) <= _LENGTH_MAX else text[: _LENGTH_MAX - 3] + "...", full_text=text)


def _format_cause(error: Mapping[str, object]) -> str:
    kind = error.get("type")
    reason = error.get("reason")
    return f"{kind}: {reason}" if reason else str(kind)


def _find_root_cause(error: Mapping[str, object]) -> Mapping[str, object]:
    for _ in range(10):  # real responses never nest causes more deeply
        if isinstance(cause := error.get("caused_by"), Mapping):
            error = cause
    return error
