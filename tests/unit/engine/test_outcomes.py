"""Tests that a change is done, refused or unknown, and that slow requests get time without flooding the master."""

import pytest

from shardlift.engine import calls
from shardlift.engine.calls import Call
from shardlift.engine.outcomes import ChangeRefusedError, UnknownOutcomeError
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import (
    HANG,
    NO_MASTER,
    RESET,
    FakeNode,
    FakeResponse,
    find_unused_url,
    respond_in_sequence,
    respond_with,
    serve_nodes,
)

OK = FakeResponse(200, {"ok": True})
DELETE = calls.build_delete_index_call("books")
QUEUE_TIMEOUT = FakeResponse(503, {"error": {"type": "process_cluster_event_timeout_exception", "reason": "30s"}})


async def send(endpoints: dict[str, str], *requests: Call, timeout_s: float = 30, slow_s: float = 60) -> object:
    transport = Transport(endpoints, request_timeout_s=timeout_s, slow_timeout_s=slow_s)
    try:
        return [await transport.request(call) for call in requests][-1]
    finally:
        await transport.close()


def count_requests(nodes: list[FakeNode], call: Call) -> int:
    return sum(request.path == call.path for node in nodes for request in node.requests)


@pytest.mark.parametrize(
    "response",
    [RESET, NO_MASTER, FakeResponse(502, raw=b"Bad Gateway"), FakeResponse(504, raw=b"Gateway Timeout")],
    ids=["broken connection", "master lost", "502", "504"],
)
async def test_change_that_may_have_arrived_is_unknown_and_not_sent_again(response: FakeResponse) -> None:
    """The first request leaves an open connection, on which the HTTP library would repeat a DELETE by itself."""
    nodes = [FakeNode(respond_in_sequence(OK, response, OK)), FakeNode(respond_with(OK))]
    async with serve_nodes(*nodes) as endpoints:
        with pytest.raises(UnknownOutcomeError) as raised:
            await send(endpoints, calls.ROOT, DELETE)
    assert (raised.value.status, count_requests(nodes, DELETE)) == (None, 1)


async def test_change_that_times_out_is_unknown() -> None:
    nodes = [FakeNode(respond_with(HANG)), FakeNode(respond_with(OK))]
    async with serve_nodes(*nodes) as endpoints:
        with pytest.raises(UnknownOutcomeError):
            await send(endpoints, DELETE, slow_s=0.05)
    assert not nodes[1].requests


async def test_change_is_refused_if_no_node_has_received_or_accepted_it() -> None:
    with pytest.raises(ChangeRefusedError):
        await send({"gone": await find_unused_url()}, DELETE)
    async with serve_nodes(FakeNode(respond_with(FakeResponse(400, {"error": "no"})))) as endpoints:
        with pytest.raises(ChangeRefusedError):
            await send(endpoints, DELETE)


@pytest.mark.parametrize(("call", "response"), [(DELETE, QUEUE_TIMEOUT), (calls.REMOVE_ARCHIVED, RESET)])
async def test_change_is_sent_again_if_it_was_dropped_or_is_harmless_twice(call: Call, response: FakeResponse) -> None:
    async with serve_nodes(FakeNode(respond_with(response)), FakeNode(respond_with(OK))) as endpoints:
        assert await send(endpoints, call) == {"ok": True}


async def test_refusal_of_a_repeated_change_does_not_settle_the_first_attempt() -> None:
    refusing = FakeNode(respond_with(FakeResponse(400, {"error": "no"})))
    async with serve_nodes(FakeNode(respond_with(RESET)), refusing) as endpoints:
        with pytest.raises(UnknownOutcomeError):
            await send(endpoints, calls.REMOVE_ARCHIVED)


@pytest.mark.slow
@pytest.mark.parametrize(("response", "asked"), [(HANG, 1), (FakeResponse(429, {"error": "busy"}), 3)])
async def test_read_does_not_flood_a_slow_or_overloaded_master(response: FakeResponse, asked: int) -> None:
    nodes = [FakeNode(lambda request: OK if request.path == "/" else response) for _ in range(6)]
    async with serve_nodes(*nodes) as endpoints:
        with pytest.raises(EngineError):
            await send(endpoints, calls.STATS, timeout_s=2, slow_s=1)
    assert sum(count_requests([node], calls.STATS) > 0 for node in nodes) == asked


@pytest.mark.slow
async def test_dead_node_is_skipped_although_reads_have_a_long_timeout() -> None:
    async with serve_nodes(FakeNode(respond_with(HANG)), FakeNode(respond_with(OK))) as endpoints:
        assert await send(endpoints, calls.ROUTING, timeout_s=2, slow_s=86_400) == {"ok": True}


@pytest.mark.slow
async def test_missing_master_is_reported_although_reads_have_a_long_timeout() -> None:
    node = FakeNode(lambda request: HANG if request.path == calls.ROUTING.path else FakeResponse(200, {}))
    async with serve_nodes(node) as endpoints:
        with pytest.raises(EngineError, match="has no master"):
            await send(endpoints, calls.ROUTING, timeout_s=2, slow_s=86_400)


@pytest.mark.parametrize(
    ("error", "types"),
    [
        ({"type": "a_exception", "reason": "[snapshot_in_progress]", "caused_by": {"type": "b"}}, {"a_exception", "b"}),
        ("SnapshotInProgressException[Cannot delete indices]", {"snapshot_in_progress_exception"}),
        ("Incorrect HTTP method", set()),
    ],
    ids=["detailed", "not detailed", "no type"],
)
async def test_refusal_has_the_engines_error_types(error: object, types: set[str]) -> None:
    async with serve_nodes(FakeNode(respond_with(FakeResponse(400, {"error": error})))) as endpoints:
        with pytest.raises(ChangeRefusedError) as raised:
            await send(endpoints, DELETE)
    assert raised.value.types == types


async def test_change_that_a_full_disk_blocks_is_not_sent_to_other_nodes() -> None:
    nodes = [FakeNode(respond_with(FakeResponse(429, {"error": {"type": "cluster_block_exception"}}))) for _ in "ab"]
    async with serve_nodes(*nodes) as endpoints:
        with pytest.raises(ChangeRefusedError):
            await send(endpoints, DELETE)
    assert count_requests(nodes, DELETE) == 1


async def test_voting_exclusion_that_times_out_with_429_is_unknown() -> None:
    error = {"type": "timeout_exception", "reason": "timed out waiting for voting config exclusions to take effect"}
    async with serve_nodes(FakeNode(respond_with(FakeResponse(429, {"error": error})))) as endpoints:
        with pytest.raises(UnknownOutcomeError):
            await send(endpoints, calls.build_voting_exclusion_call("node_names", "n1"), timeout_s=0.2)


@pytest.mark.parametrize(
    "response",
    [
        FakeResponse(429, {"error": {"type": "circuit_breaking_exception", "reason": "Data too large"}}),
        FakeResponse(429, {"error": {"type": "es_rejected_execution_exception"}}),
        FakeResponse(429, {"error": {"type": "process_cluster_event_timeout_exception"}}),
        FakeResponse(429, raw=b"Too Many Requests"),
    ],
    ids=["circuit breaker", "full queue", "dropped by the master", "proxy"],
)
async def test_change_that_was_rejected_with_429_is_sent_again(response: FakeResponse) -> None:
    async with serve_nodes(FakeNode(respond_with(response)), FakeNode(respond_with(OK))) as endpoints:
        assert await send(endpoints, DELETE) == {"ok": True}


async def test_node_list_of_a_node_without_master_is_not_used() -> None:
    outdated = {"master_node": None, "nodes": {"a": {"name": "n1"}, "b": {"name": "n2"}}}
    current = {"master_node": "b", "nodes": {"b": {"name": "n2"}}}
    nodes = (FakeNode(respond_with(FakeResponse(200, state))) for state in (outdated, current))
    async with serve_nodes(*nodes) as endpoints:
        assert await send(endpoints, calls.ELECTED) == current


async def test_error_keeps_its_type_if_a_later_node_is_down() -> None:
    blocked = FakeResponse(503, {"error": {"type": "cluster_block_exception", "reason": "state not recovered"}})
    async with serve_nodes(FakeNode(respond_with(blocked))) as endpoints:
        with pytest.raises(EngineError) as raised:
            await send({**endpoints, "down": await find_unused_url()}, calls.MEMBERS, timeout_s=0.1)
    assert raised.value.types == {"cluster_block_exception"}
