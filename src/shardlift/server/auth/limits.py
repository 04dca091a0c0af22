"""Token bucket rate limits, with bounded memory, for requests per key and failed sign-ins per address."""

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass

from fastapi.responses import JSONResponse

from shardlift.cache import Cache
from shardlift.config.settings import Settings
from shardlift.server.errors import ApiError, ErrorSpec

THROTTLED = ErrorSpec(429, "APIGW.0308", "The throttling threshold has been reached.")

_ENTRIES_MAX = 4096
_LARGE_BODIES_MAX = 32


class ThrottledError(ApiError):
    """A 429 error with a Retry-After header of at least one whole second."""

    def __init__(self, wait_s: float, description: str) -> None:
        self.retry_after_s = max(math.ceil(wait_s), 1)
        super().__init__(THROTTLED, f"{description} Retry after {self.retry_after_s} s.")

    def to_response(self) -> JSONResponse:
        response = super().to_response()
        response.headers["Retry-After"] = str(self.retry_after_s)
        return response


class TokenBuckets:
    """A token bucket for each name, refilled at `rate_per_s` up to `burst`.

    The least recently used buckets are evicted when there are too many. An evicted name starts over with a full bucket.
    """

    def __init__(
        self, rate_per_s: float, burst: int, elapsed_s: Callable[[], float], entries_max: int = _ENTRIES_MAX
    ) -> None:
        self._rate_per_s = rate_per_s
        self._burst = float(burst)
        self._elapsed_s = elapsed_s
        self._levels: Cache[str, tuple[float, float]] = Cache(entries_max)

    def take_token(self, name: str) -> float:
        """Try to take a token from the named bucket.

        Return 0 on success, or else the seconds until a token is available. A rate of 0 means no limit.
        """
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
class RateLimits:
    """The server's rate and concurrency limits.

    `keys`: requests per access key.
    `refused`: failed sign-ins per address.
    `records`: audit records for failed sign-ins.
    `large_bodies`: large request bodies being read concurrently.
    """

    keys: TokenBuckets
    refused: TokenBuckets
    records: TokenBuckets
    large_bodies: asyncio.Semaphore


def create_rate_limits(settings: Settings, elapsed_s: Callable[[], float]) -> RateLimits:
    return RateLimits(
        TokenBuckets(settings.key_rate_per_s, settings.key_rate_burst, elapsed_s),
        TokenBuckets(settings.refused_rate_per_s, settings.refused_rate_burst, elapsed_s),
        # Shared by all addresses, so that an attacker with many addresses cannot keep the disk busy.
        TokenBuckets(10, 200, elapsed_s),
        asyncio.Semaphore(_LARGE_BODIES_MAX),
    )
