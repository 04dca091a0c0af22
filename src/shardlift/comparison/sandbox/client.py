"""A client for the engine in the comparison sandbox."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from shardlift.comparison.privacy import mask_values
from shardlift.comparison.query_results import TOO_LARGE, format_engine_error
from shardlift.errors import DriverError
from shardlift.hosts.protocol import Sandbox
from shardlift.model.comparison import Origin, Query, Reply, Request
from shardlift.timing.clock import Clock

QUERY_TIMEOUT_S = 60
LONG_TIMEOUT_S = 900
_POLL_INTERVAL_S = 5
_IDLE_POLLS = 3
_BUSY = ("initializing_shards", "number_of_in_flight_fetch", "number_of_pending_tasks")
_ALIVE = Request("GET", "/_cluster/health?filter_path=cluster_name")


def build_index_path(index: str, rest: str = "") -> str:
    return f"/{quote(index, safe='')}{rest}"


def is_success(reply: Reply) -> bool:
    return HTTPStatus.OK <= reply.status < HTTPStatus.MULTIPLE_CHOICES


def describe_error_response(reply: Reply, names: Collection[str] = (), request: Request | None = None) -> str:
    """Return why the engine rejected a request, with data values masked."""
    if reply.too_large:
        return TOO_LARGE
    reason = format_engine_error(reply.body.get("error")) if isinstance(reply.body, dict) else ""
    return mask_values(reason, Query(Origin.MADE, (), {"sent": request and request.body}), names) or "it timed out"


@dataclass(slots=True)
class SandboxClient:
    """Sends requests to the sandbox engine. `progress` holds the current stage, in the format of `Job.progress`."""

    sandbox: Sandbox
    clock: Clock
    progress: Mapping[str, object] = field(default_factory=dict)

    def set_progress(self, stage: str, **counts: int) -> None:
        self.progress = {"stage": stage, **counts}

    async def send_all(self, requests: Sequence[Request], each_s: int = QUERY_TIMEOUT_S) -> list[Reply]:
        replies: list[Reply] = []
        while len(replies) < len(requests):
            replies += await self.send_batch(requests[len(replies) :], each_s)
        return replies

    async def send_batch(self, requests: Sequence[Request], each_s: int = QUERY_TIMEOUT_S) -> list[Reply]:
        """Send a batch of requests and return their responses.

        The sandbox may process only part of the batch, but there is always at least one response. Raises DriverError if
        the engine has exited.
        """
        replies = await self.sandbox.send_requests(requests, each_s=each_s)
        if (
            not replies[-1].status
            and not (await self.sandbox.send_requests([_ALIVE], each_s=QUERY_TIMEOUT_S))[0].status
        ):
            raise DriverError(
                f"the engine in the sandbox exited or stopped responding at this stage: {self.progress.get('stage')}",
                remedy="it may be out of memory: choose a larger host with --on, or fewer indices with --indices",
            )
        return replies

    async def send_request(self, method: str, address: str, body: Mapping[str, Any] | str | None = None) -> Reply:
        """Send a single request with a long timeout."""
        return (await self.send_all([Request(method, address, body)], LONG_TIMEOUT_S))[0]

    async def wait_until_ready(self) -> None:
        """Wait for the master election. Raises DriverError unless the response comes from the sandbox cluster."""
        reply = await self.send_request(
            "GET", "/_cluster/health?master_timeout=120s&wait_for_events=languid&timeout=120s"
        )
        if not isinstance(reply.body, dict) or reply.body.get("cluster_name") != "sandbox":
            raise DriverError(
                f"the engine in the sandbox is not ready: {describe_error_response(reply)}", remedy="try again"
            )

    async def wait_for_indices(self) -> None:
        """Wait until every index is open or the engine has given up on it. Raises DriverError on timeout."""
        idle = 0
        for _ in range(LONG_TIMEOUT_S // _POLL_INTERVAL_S):
            health = (
                await self.send_request("GET", f"/_cluster/health?wait_for_status=yellow&timeout={_POLL_INTERVAL_S}s")
            ).body or {}
            idle = 0 if any(health.get(name, 1) for name in _BUSY) else idle + 1
            if health.get("status") in {"yellow", "green"} or idle == _IDLE_POLLS:
                return
        raise DriverError(
            f"the sandbox did not open its indices within {LONG_TIMEOUT_S} s", remedy="choose fewer indices"
        )
