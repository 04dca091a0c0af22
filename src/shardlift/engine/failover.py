"""Chooses the nodes that receive a request, and decides when to give up.

A request goes first to the node that responded last. It moves to the next node if the connection fails, or if the
status is 5xx or 429. Any other response is final. If a node is alive but cannot serve the request (it is shutting down,
or there is no elected master), the nodes are retried with exponential backoff for a few seconds. The error then lists
each node's failure. A 401 is final only from a second node, and slows down later requests (`engine.logins`).

Most requests end at the master, so sending a slow one to further nodes only adds to its load. A node that responds to
probes therefore gets the whole timeout, and at most two others follow a node that was slow or overloaded. A change is
never sent again once it may have arrived, unless it is `Effect.REPEATABLE`.
"""

import asyncio
from collections.abc import Iterator
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from shardlift.engine.calls import Call, CallError, Effect
from shardlift.engine.failures import (
    CLUSTER_BLOCK,
    ResponseTooLargeError,
    find_http_status_remedy,
    find_tls_alert,
    is_certificate_error,
    is_connection_refused,
)
from shardlift.engine.logins import REFUSALS_MAX
from shardlift.engine.outcomes import ChangeRefusedError, UnknownOutcomeError
from shardlift.errors import LICENSE_REMEDY, ConnectionProblem, EngineError, is_retryable
from shardlift.timing.deadlines import Stopwatch

if TYPE_CHECKING:
    from shardlift.engine.transport import Transport

_INITIAL_BACKOFF_S = 0.05
_MAX_BACKOFF_S = 1.0
_BUSY_NODES_MAX = 3
# Fractions of the transport's short timeout.
_PROBE_INTERVAL = 0.2
_PROBE_TIMEOUT = 0.3
_MASTER_SHARE = 0.8  # of a node's share; the rest lets the engine's "no master" error arrive
# A change waits in the master's queue, for its publication, and for the nodes' acknowledgments.
_CHANGE_TIMEOUT_FACTOR = 2
_NO_MASTER_MARKERS = (
    "_not_discovered_exception",
    "no master",
    "no cluster-manager",
    "Security not initialized",
    "has not joined",
)
_THROTTLED = "the cluster rejected the credentials, so Shardlift logs in less often to avoid a lockout"
_SLOW_REMEDY = "check the elected master's load, or increase SHARDLIFT_ENGINE_TIMEOUT_S"


class _UnresponsiveNodeError(CallError):
    """A node stopped responding to probes while it had a request."""


class FailoverRequest:
    """A request that tries each node in turn and collects their failures."""

    def __init__(self, transport: Transport, call: Call, stopwatch: Stopwatch) -> None:
        self._transport = transport
        self._call = call
        self._stopwatch = stopwatch
        self._wait_until = call.wait_s or 0.0
        self._deadline_s = self._wait_until + transport.timeout_s
        self._failures: dict[str, str] = {}
        self._status: int | None = None
        self._types = frozenset[str]()
        self._problem = ConnectionProblem.NO_RESPONSE
        self._rejections: dict[str, str] = {}
        self._busy: set[str] = set()  # nodes that were slow or overloaded
        self._slow: set[str] = set()
        self._may_be_applied = False

    async def run(self) -> Any:
        """Return the response. Raises EngineError; for a change, ChangeRefusedError or UnknownOutcomeError."""
        pause_s = _INITIAL_BACKOFF_S
        while True:  # bounded by the deadline
            alive = False
            for name, share_s, is_last in self._allocate_timeouts():
                try:
                    response = await self._send(name, share_s, is_last=is_last)
                except CallError as error:
                    self._handle_failure(name, error)
                    alive = alive or (_may_respond_later(error) and name not in self._slow)
                else:
                    self._transport.record_response(name)
                    return response
            if not alive or self._get_remaining_s() <= pause_s:
                break
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * 2, _MAX_BACKOFF_S)
        is_throttled = not self._busy and len(self._failures) < len(self._transport.list_endpoints())
        if self._status is None and (self._rejections or is_throttled):
            raise self._make_login_error()
        remedy = None
        if self._problem is ConnectionProblem.CERTIFICATE:
            remedy = "renew an expired certificate; if it is new, adopt the cluster again with its CA file"
        outcome = "no node has a master" if self._problem is ConnectionProblem.NO_MASTER else "no node responded"
        remedy = self._transport.remedies.get(self._problem, remedy)
        raise self._make_error(f"{outcome}: {'; '.join(self._failures.values())}", self._status, remedy, self._problem)

    def _make_error(
        self, reason: str, status: int | None, remedy: str | None, problem: ConnectionProblem | None
    ) -> EngineError:
        message = f"{self._call.method} {self._call.path}: {reason}"
        if self._call.effect is Effect.NONE:
            return EngineError(message, status=status, remedy=remedy, problem=problem, types=self._types)
        if self._may_be_applied:
            return UnknownOutcomeError(message, problem=problem)
        return ChangeRefusedError(message, status=status, remedy=remedy, problem=problem, types=self._types)

    def _make_login_error(self) -> EngineError:
        transport = self._transport
        status = HTTPStatus.UNAUTHORIZED.value
        if transport.logins.is_rejected(transport.list_endpoints()) or not transport.sends_credentials:
            problem = ConnectionProblem.CREDENTIALS
            reason = "; ".join(self._rejections.values()) or _THROTTLED
        else:
            problem = ConnectionProblem.NO_MASTER
            reason = "; ".join((*self._failures.values(), "a node without a master also rejects valid credentials"))
        remedy = find_http_status_remedy(status, sent_credentials=transport.sends_credentials)
        return self._make_error(reason, status, transport.remedies.get(problem, remedy), problem)

    def _allocate_timeouts(self) -> Iterator[tuple[str, float, bool]]:
        """Yield each node to try, its share of the short timeout in seconds, and whether it is the last.

        Each node gets half of the remaining time, and the last node gets all of it.
        """
        allowed = self._transport.logins.select_endpoints(self._transport.list_endpoints())
        order = [name for name in allowed if name not in self._rejections and name not in self._slow]
        for name in order:
            if len(self._busy | {name}) <= _BUSY_NODES_MAX:
                remaining_s = max(0.1, self._get_remaining_s() - self._get_wait_s())
                is_last = name == order[-1] or len(self._busy | {name}) == _BUSY_NODES_MAX
                yield name, remaining_s if is_last else remaining_s / 2, is_last

    async def _send(self, name: str, share_s: float, *, is_last: bool) -> Any:
        await self._transport.identity.require_membership(name, share_s)
        slow_at_s = self._stopwatch.elapsed_s() + self._get_wait_s()
        try:
            if self._call.effect is not Effect.NONE:  # giving up on a change would leave its outcome unknown
                return await self._send_once(name, share_s)
            return await self._send_and_watch(name, share_s, is_last=is_last)
        except CallError as error:
            self._record_attempt(name, error, self._stopwatch.elapsed_s() - slow_at_s)
            raise

    async def _send_once(self, name: str, share_s: float) -> Any:
        call = self._call
        timeout_s = self._transport.slow_timeout_s
        is_change = call.effect is not Effect.NONE
        return await self._transport.send(
            name,
            call,
            timeout_s=timeout_s * (_CHANGE_TIMEOUT_FACTOR if is_change else 1)
            + call.extra_timeout_s
            + self._get_wait_s(),
            wait_s=None if call.wait_s is None else self._get_wait_s(),
            master_timeout_s=timeout_s
            if is_change or call.fails_after_master_timeout
            else max(0.1, share_s * _MASTER_SHARE),
        )

    async def _send_and_watch(self, name: str, share_s: float, *, is_last: bool) -> Any:
        """Wait for the response to a read, unless probes show that it will not come."""
        sending = asyncio.create_task(self._send_once(name, share_s))
        watching = asyncio.create_task(self._watch(name, share_s, is_last=is_last))
        try:
            await asyncio.wait({sending, watching}, return_when=asyncio.FIRST_COMPLETED)
            if not sending.done():
                raise watching.result()
            return sending.result()
        finally:
            sending.cancel()
            watching.cancel()
            await asyncio.gather(sending, watching, return_exceptions=True)

    async def _watch(self, name: str, share_s: float, *, is_last: bool) -> CallError:
        """Probe a node until there is a reason to give up on it, and return that reason.

        The last node may recover in time. A long `master_timeout` must not delay the news that there is no master.
        """
        transport = self._transport
        interval_s = transport.timeout_s * _PROBE_INTERVAL
        timeout_s = transport.timeout_s * _PROBE_TIMEOUT
        needs_master_at_s = self._stopwatch.elapsed_s() + share_s * _MASTER_SHARE
        await asyncio.sleep(self._get_wait_s() + min(interval_s, max(share_s, 0.1)))
        while True:  # canceled when the request ends
            if not (is_last or await transport.is_responsive(name, timeout_s=timeout_s)):
                return _UnresponsiveNodeError(f"{name} stopped responding", cause=TimeoutError())
            needs_master = self._call.fails_after_master_timeout and self._stopwatch.elapsed_s() >= needs_master_at_s
            if needs_master and await transport.lacks_master(name, timeout_s=timeout_s):
                return CallError(f"{name} has no master", HTTPStatus.SERVICE_UNAVAILABLE.value)
            await asyncio.sleep(interval_s)

    def _record_attempt(self, name: str, error: CallError, took_s: float) -> None:
        """Record a request that a node has failed. Raises EngineError if it must not be sent again."""
        self._may_be_applied |= error.may_be_applied
        lacks_master = _lacks_master(error)
        if error.may_be_applied and self._call.effect is Effect.ONCE:
            problem = ConnectionProblem.NO_MASTER if lacks_master else ConnectionProblem.NO_RESPONSE
            raise self._make_error(str(error), None, None, problem) from None
        if error.may_be_applied and isinstance(error.cause, TimeoutError):  # the master may still be working on it
            reason = "; ".join((*self._failures.values(), str(error)))
            raise self._make_error(reason, None, _SLOW_REMEDY, ConnectionProblem.NO_RESPONSE) from None
        was_received = error.may_be_applied or error.status is not None or isinstance(error, _UnresponsiveNodeError)
        is_waiting_for_master = lacks_master and self._call.effect is Effect.NONE
        if was_received and took_s >= self._transport.timeout_s * _PROBE_INTERVAL and not is_waiting_for_master:
            self._slow.add(name)
            self._deadline_s += took_s  # the next node needs its own time to respond
        if name in self._slow or error.status == HTTPStatus.TOO_MANY_REQUESTS:
            self._busy.add(name)

    def _handle_failure(self, name: str, error: CallError) -> None:
        """Record a node's failure. Raises EngineError if retrying on another node would not help."""
        reason = str(error)
        status = error.status
        self._types = error.types if status is not None else self._types  # like the status, from the last response
        if isinstance(error.cause, ResponseTooLargeError):
            remedy = "please report this, with the number of nodes and indices"
            raise self._make_error(reason, None, remedy, None) from None
        is_disk_full = status == HTTPStatus.TOO_MANY_REQUESTS and CLUSTER_BLOCK in error.types  # on every node alike
        if not is_retryable(status) or is_disk_full:
            self._handle_refusal(name, error)
            return
        if is_connection_refused(error.cause):
            self._transport.logins.record_outage(name)
        elif is_certificate_error(error.cause) or find_tls_alert(error.cause):
            self._problem = ConnectionProblem.CERTIFICATE
        elif _lacks_master(error):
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
        if error.status == HTTPStatus.FORBIDDEN and "license is non-compliant" in str(error):
            raise self._make_error(str(error), error.status, LICENSE_REMEDY, ConnectionProblem.LICENSE) from None
        problem = ConnectionProblem.PRIVILEGES if error.status == HTTPStatus.FORBIDDEN else None
        raise self._make_error(str(error), error.status, find_http_status_remedy(error.status), problem) from None

    def _get_remaining_s(self) -> float:
        return self._deadline_s - self._stopwatch.elapsed_s()

    def _get_wait_s(self) -> float:
        """Return how much longer the engine may delay the response to a long poll."""
        return max(0.0, self._wait_until - self._stopwatch.elapsed_s())


def _lacks_master(error: CallError) -> bool:
    return any(marker in str(error) for marker in _NO_MASTER_MARKERS)


def _may_respond_later(error: CallError) -> bool:
    is_permanent = is_connection_refused(error.cause) or is_certificate_error(error.cause)
    return not is_permanent and error.status != HTTPStatus.UNAUTHORIZED
