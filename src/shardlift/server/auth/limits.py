"""Limits on requests per key and on refused sign-ins per address: token buckets in limited memory."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass

from fastapi.responses import JSONResponse

from shardlift.config.settings import Settings
from shardlift.server.errors import ApiError, Row
from shardlift.system.cache import Cache

THROTTLED = Row(429, "APIGW.0308", "The throttling threshold has been reached.")

_ENTRIES_MAX = 4096
_LARGE_BODIES_MAX = 32


class ThrottledError(ApiError):
    """429 with Retry-After: whole seconds, at least one."""

    def __init__(self, wait_s: float, what: str) -> None:
        self.retry_after_s = max(math.ceil(wait_s), 1)
        super().__init__(THROTTLED, f"{what} Retry after {self.retry_after_s} s.")

    def response(self) -> JSONResponse:
        response = super().response()
        response.headers["Retry-After"] = str(self.retry_after_s)
        return response


class Buckets:
    """One bucket per name. `rate_per_s` fills it, up to `burst`.

    If there are too many, the buckets that were used longest ago go first. Their names start again with a full bucket.
    """

    def __init__(
        self, rate_per_s: float, burst: int, elapsed_s: Callable[[], float], entries_max: int = _ENTRIES_MAX
    ) -> None:
        self._rate_per_s = rate_per_s
        self._burst = float(burst)
        self._elapsed_s = elapsed_s
        self._levels: Cache[str, tuple[float, float]] = Cache(entries_max)

    def take(self, name: str) -> float:
        """Take one and return 0, or return the seconds until that is possible. A rate of 0 means no limit."""
        if self._rate_per_s == 0:
            return 0
        now_s = self._elapsed_s()
        level, at_s = self._levels.get(name) or (self._burst, now_s)
        level = min(self._burst, level + (now_s - at_s) * self._rate_per_s)
        enough = level >= 1
        self._levels.put(name, (level - 1 if enough else level, now_s))
        return 0 if enough else (1 - level) / self._rate_per_s

    def __len__(self) -> int:
        return len(self._levels)


@dataclass(frozen=True, slots=True)
class Limits:
    """`keys`: requests per access key. `refused`: refused sign-ins per address. `records`: their audit records.

    `large_bodies`: how many large bodies the server reads at once.
    """

    keys: Buckets
    refused: Buckets
    records: Buckets
    large_bodies: asyncio.Semaphore


def make_limits(settings: Settings, elapsed_s: Callable[[], float]) -> Limits:
    return Limits(
        Buckets(settings.key_rate_per_s, settings.key_rate_burst, elapsed_s),
        Buckets(settings.refused_rate_per_s, settings.refused_rate_burst, elapsed_s),
        # For all addresses together: a stranger with many addresses must not keep the disk busy.
        Buckets(10, 200, elapsed_s),
        asyncio.Semaphore(_LARGE_BODIES_MAX),
    )
