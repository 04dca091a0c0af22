"""Limits failed logins, so that polling with a wrong password does not lock the account.

An Elasticsearch node without a master cannot read its security index, and returns the same 401 as for a wrong password.
One node's refusal therefore proves nothing, and neither does that of a node that is starting.
"""

import asyncio
import math
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from shardlift.cache import Cache
from shardlift.model import Cluster

REFUSALS_MAX = 2
"""The number of nodes that may reject one request."""
RETRY_INTERVAL_S = 300.0

_MIN_BACKOFF_S = 2.0
_BACKOFF_SHARE = 0.25  # of the time for which the node has been refusing
START_PERIOD_S = 120.0
_CLUSTERS_MAX = 10_000

# The throttles that the current operator request has already lifted. None outside such a request.
_lifted: ContextVar[set[LoginThrottle] | None] = ContextVar("lifted_login_throttles", default=None)


@dataclass(frozen=True, slots=True)
class _Refusal:
    first_s: float
    last_s: float
    is_conclusive: bool

    @property
    def retry_at_s(self) -> float:
        pause_s = max(_BACKOFF_SHARE * (self.last_s - self.first_s), _MIN_BACKOFF_S)
        return self.last_s + min(pause_s, RETRY_INTERVAL_S)


class LoginThrottle:
    """Decides which nodes may receive one set of credentials. All clients of a cluster in this process share it.

    After two conclusive refusals, or one from the only node, one request is allowed every five minutes. Before that,
    only the nodes that refused are retried with a backoff. While there are refusals, a request must hold `lock`.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._refusals: dict[str, _Refusal] = {}
        self._down_s: dict[str, float] = {}
        self._last_request: object = None
        self.lock = asyncio.Lock()

    @property
    def has_refusals(self) -> bool:
        """Whether a node has rejected the credentials, and none has accepted them since."""
        return bool(self._refusals)

    def is_rejected(self, endpoints: Sequence[str]) -> bool:
        """Return whether enough nodes have refused to conclude that the credentials are invalid."""
        conclusive = sum(refusal.is_conclusive for refusal in self._refusals.values())
        return conclusive >= min(REFUSALS_MAX, len(endpoints))

    def select_endpoints(self, endpoints: Sequence[str]) -> list[str]:
        """Return the endpoints that a request may try now. Those that are starting or have refused come last."""
        now_s = self._now_s()
        refused_s = {name: refusal.last_s for name, refusal in self._refusals.items()}
        if self.is_rejected(endpoints) and now_s < max(refused_s.values()) + RETRY_INTERVAL_S:
            return []
        due = (name for name in endpoints if name not in refused_s or now_s >= self._refusals[name].retry_at_s)
        return sorted(due, key=lambda name: (refused_s.get(name, -math.inf), self._may_be_starting(name)))

    def record_success(self, endpoint: str) -> None:
        self._refusals.clear()
        self._down_s.pop(endpoint, None)

    def record_refusal(self, endpoint: str) -> None:
        now_s = self._now_s()
        first_s = self._refusals[endpoint].first_s if endpoint in self._refusals else now_s
        self._refusals[endpoint] = _Refusal(first_s, now_s, is_conclusive=not self._may_be_starting(endpoint))

    def record_outage(self, endpoint: str) -> None:
        """Record that the node is down. Its next process may accept the credentials, though not immediately."""
        self._refusals.pop(endpoint, None)
        self._down_s[endpoint] = self._now_s()

    def set_starting_nodes(self, names: Iterable[str]) -> None:
        """Record which nodes a task is restarting, in place of the outages that were observed."""
        self._down_s = dict.fromkeys(names, self._now_s())
        for name in self._down_s.keys() & self._refusals.keys():
            if self._refusals[name].is_conclusive:
                del self._refusals[name]

    def lift_once(self, request: object) -> None:
        """Allow another attempt, unless the same operator request has just done so."""
        if request != self._last_request:
            self._last_request = request
            self.lift()

    def lift(self) -> None:
        self._refusals.clear()

    def _may_be_starting(self, endpoint: str) -> bool:
        is_url = "://" in endpoint  # such as a load balancer, which can lead to any node
        outages_s = self._down_s.values() if is_url else (self._down_s.get(endpoint, -math.inf),)
        return any(self._now_s() - down_s < START_PERIOD_S for down_s in outages_s)


class LoginThrottles:
    """The throttle of each cluster. New credentials get a new one."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._throttles: Cache[tuple[str, str | None], LoginThrottle] = Cache(_CLUSTERS_MAX)

    def get(self, cluster: Cluster) -> LoginThrottle:
        key = cluster.id, cluster.access
        if (throttle := self._throttles.get(key)) is None:
            self._throttles.put(key, throttle := LoginThrottle(self._now_s))
        if (lifted := _lifted.get()) is not None and throttle not in lifted:
            lifted.add(throttle)
            throttle.lift()
        return throttle


@contextmanager
def act_as_operator() -> Iterator[None]:
    """Allow one more login attempt on each cluster that is used in this context."""
    token = _lifted.set(set())
    try:
        yield
    finally:
        _lifted.reset(token)
