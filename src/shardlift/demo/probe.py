"""A load generator that writes and searches at fixed rates and records every acknowledged write.

Requests start on schedule even if earlier ones are still pending, and latency is measured from the scheduled time. A
stall therefore shows in every request that it affects, not only in the first.
"""

import asyncio
import json
import time
import uuid
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from shardlift.demo.client import ClientRequest, ClusterClient, RequestResult

_IN_FLIGHT_MAX = 2000
_KEPT_ERRORS_MAX = 20
_WARMUP_WRITES = 40


@dataclass(frozen=True, slots=True)
class Rates:
    """Request rates per second. The defaults leave enough CPU for the engines on two cores."""

    writes: float = 20.0
    searches: float = 5.0


@dataclass(slots=True)
class RequestStats:
    """Statistics for one request type: writes or searches.

    `connections_refused`: first attempts whose connection was refused, as happens while a node is upgraded.
    `first_try_failed`: first attempts that failed for another reason, such as a broken connection.
    """

    sent: int = 0
    succeeded: int = 0
    connections_refused: int = 0
    first_try_failed: int = 0
    failed: int = 0
    longest_gap_s: float = 0.0
    latencies_s: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    _last_good_at: float | None = None

    def start_timer(self, now: float) -> None:
        """Start measuring the time until the first successful request."""
        self._last_good_at = now

    def record_result(self, outcome: RequestResult, due: float, now: float) -> None:
        if outcome.unsent:
            self.connections_refused += 1
        elif not outcome.is_first_try_success:
            self.first_try_failed += 1
            if len(self.errors) < _KEPT_ERRORS_MAX and str(outcome) not in self.errors:
                self.errors.append(str(outcome))
        if not outcome.ok:
            self.failed += 1
            if len(self.failures) < _KEPT_ERRORS_MAX:
                self.failures.append(str(outcome))
            return
        self.succeeded += 1
        self.latencies_s.append(now - due)
        self.record_gap(now)

    def record_gap(self, now: float) -> None:
        if self._last_good_at is not None:
            self.longest_gap_s = max(self.longest_gap_s, now - self._last_good_at)
        self._last_good_at = now

    def get_latency_s(self, quantile: float) -> float:
        """Return a latency quantile (0.5 is the median), or 0.0 if no request succeeded."""
        ordered = sorted(self.latencies_s)
        return ordered[min(int(quantile * len(ordered)), len(ordered) - 1)] if ordered else 0.0


@dataclass(frozen=True, slots=True)
class ProbeDocument:
    """A document written by the probe. `number` is used to verify its content."""

    index: str
    id: str
    number: int


class Probe:
    """A client that writes and searches at fixed rates until it is stopped.

    Each write has a unique document ID. The first attempt creates the document, and may succeed even if its response is
    lost. Retries are therefore idempotent: they write the same content under the same ID. A write counts as
    acknowledged only after a successful response.
    """

    def __init__(self, client: ClusterClient, indices: Sequence[str], rates: Rates | None = None) -> None:
        self.run_id = uuid.uuid4().hex
        self.writes = RequestStats()
        self.searches = RequestStats()
        self.acknowledged: list[ProbeDocument] = []
        self.unacknowledged: list[ProbeDocument] = []
        self.warm = asyncio.Event()
        """Set once the warm-up writes are acknowledged. Earlier gaps are not meaningful."""
        self._client = client
        self._indices = tuple(indices)
        self._rates = rates or Rates()

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set and all pending requests have finished."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._send_at_rate(self._rates.writes, self.writes, self._write, stop))
            group.create_task(self._send_at_rate(self._rates.searches, self.searches, self._search, stop))

    async def _send_at_rate(
        self, per_s: float, stats: RequestStats, action: Callable[[int], Awaitable[RequestResult]], stop: asyncio.Event
    ) -> None:
        async def send_and_record(number: int, due: float) -> None:
            outcome = await action(number)
            stats.record_result(outcome, due, time.monotonic())

        start = time.monotonic()
        stats.start_timer(start)
        running: set[asyncio.Task[None]] = set()
        try:
            while not stop.is_set():
                due = start + stats.sent / per_s
                await _wait_until(due, stop)
                if stop.is_set():
                    break
                if (
                    len(running) >= _IN_FLIGHT_MAX
                ):  # limits memory; the next calls start late, and their latency shows it
                    await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                task = asyncio.create_task(send_and_record(stats.sent, due))
                running.add(task)
                task.add_done_callback(running.discard)
                stats.sent += 1
            if running:
                await asyncio.wait(running)
            if stats.succeeded < stats.sent:
                stats.record_gap(time.monotonic())
        finally:
            for task in running:
                task.cancel()

    async def _write(self, number: int) -> RequestResult:
        written = ProbeDocument(self._indices[number % len(self._indices)], f"{self.run_id}-{number}", number)
        path = f"/{written.index}/_doc/{written.id}"
        body = json.dumps({"run": self.run_id, "number": number, "body": f"probe {number} of a client"}).encode()
        outcome = await self._client.send_request(ClientRequest("PUT", path + "?op_type=create", body, retry_path=path))
        (self.acknowledged if outcome.ok else self.unacknowledged).append(written)
        if len(self.acknowledged) >= _WARMUP_WRITES:
            self.warm.set()
        return outcome

    async def _search(self, number: int) -> RequestResult:
        index = self._indices[number % len(self._indices)]
        body = json.dumps({"size": 3, "query": {"match": {"body": "client"}}}).encode()
        return await self._client.send_request(
            ClientRequest("POST", f"/{index}/_search", body), is_valid=_is_complete_response
        )


def _is_complete_response(response: Any) -> bool:
    """Return whether all shards responded to the search, so that its results are complete."""
    shards = response.get("_shards", {}) if isinstance(response, dict) else {}
    return bool(shards.get("total")) and shards.get("failed") == 0 and not response.get("timed_out")


async def _wait_until(due: float, stop: asyncio.Event) -> None:
    """Wait until `due` on the monotonic clock, or until `stop` is set."""
    left_s = due - time.monotonic()
    if left_s > 0:
        try:
            await asyncio.wait_for(stop.wait(), timeout=left_s)
        except TimeoutError:
            return
    else:
        await asyncio.sleep(0)  # behind schedule, but let other tasks process their responses
