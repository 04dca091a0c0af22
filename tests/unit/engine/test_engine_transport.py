"""Tests for the engine transport: node selection, retries, and the error raised if no node responds."""

import ssl
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.engine import calls, transport
from shardlift.engine.calls import Call
from shardlift.engine.clients import connect_to_cluster
from shardlift.engine.failures import extract_missing_privilege
from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError, UsageError
from shardlift.model import Access, ObservedPlugin
from shardlift.tls.contexts import create_default_tls_context
from tests.support.clusters.engine_servers import (
    HANG,
    NO_MASTER,
    RESET,
    FakeNode,
    FakeResponse,
    ReceivedRequest,
    find_unused_url,
    respond_in_sequence,
    respond_with,
    serve_nodes,
)
from tests.support.clusters.observations import make_observed_node
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority, make_client_ssl_context

pytestmark = pytest.mark.slow

OK = FakeResponse(200, {"ok": True})
UNAUTHORIZED = FakeResponse(401, {"error": {"type": "security_exception", "reason": "unable to authenticate user"}})
GET = Call("GET", "/thing")
PUT = calls.build_put_setting_call("persistent", "a", "b")


async def send_call(endpoints: dict[str, str], call: Call = GET, *, times: int = 1, timeout_s: float = 3) -> object:
    transport = Transport(endpoints, request_timeout_s=timeout_s)
    try:
        response = None
        for _ in range(times):
            response = await transport.request(call)
        return response
    finally:
        await transport.close()


async def expect_engine_error(endpoints: dict[str, str], call: Call = GET, *, timeout_s: float = 3) -> EngineError:
    with pytest.raises(EngineError) as caught:
        await send_call(endpoints, call, timeout_s=timeout_s)
    return caught.value


@pytest.mark.parametrize(
    "bad",
    [
        RESET,
        NO_MASTER,
        UNAUTHORIZED,
        FakeResponse(500, {"error": "node closed"}),
        HANG,
        FakeResponse(200, raw=b"<html>"),
        FakeResponse(429, {"error": {"type": "circuit_breaking_exception", "reason": "Data too large"}}),
    ],
)
async def test_fails_over_to_next_node_on_error(bad: FakeResponse) -> None:
    async with serve_nodes(FakeNode(respond_with(bad)), FakeNode(respond_with(OK))) as endpoints:
        assert await send_call(endpoints) == {"ok": True}


async def test_warning_that_names_hundreds_of_system_indices_is_accepted() -> None:
    warning = f'299 Elasticsearch "this request accesses system indices: [{".system-index-000001, " * 2000}]"'
    async with serve_nodes(FakeNode(respond_with(replace(OK, warning=warning)))) as endpoints:
        assert await send_call(endpoints) == {"ok": True}


async def test_credentials_are_sent_to_only_two_nodes_that_reject_them() -> None:
    nodes = [FakeNode(respond_with(UNAUTHORIZED)) for _ in range(3)]
    async with serve_nodes(*nodes) as endpoints:
        assert (await expect_engine_error(endpoints, timeout_s=60)).status == 401
    assert [len(node.requests) for node in nodes] == [1, 1, 0]


async def test_rejection_is_final_if_no_other_node_responds() -> None:
    node = FakeNode(respond_with(UNAUTHORIZED))
    async with serve_nodes(node) as endpoints:
        error = await expect_engine_error({**endpoints, "gone": await find_unused_url()}, timeout_s=60)
    assert (error.status, len(node.requests)) == (401, 1)


async def test_rejecting_node_is_skipped_while_others_elect_master() -> None:
    node = FakeNode(respond_with(UNAUTHORIZED))
    async with serve_nodes(node, FakeNode(respond_in_sequence(NO_MASTER, OK))) as endpoints:
        assert await send_call(endpoints, timeout_s=60) == {"ok": True}
    assert len(node.requests) == 1


async def test_fails_over_to_next_node_if_connection_is_refused() -> None:
    async with serve_nodes(FakeNode(respond_with(OK))) as endpoints:
        assert await send_call({"gone": await find_unused_url(), **endpoints}) == {"ok": True}


async def test_last_successful_node_is_tried_first() -> None:
    first, second = FakeNode(respond_with(NO_MASTER)), FakeNode(respond_with(OK))
    async with serve_nodes(first, second) as endpoints:
        await send_call(endpoints, times=4)
    assert (len(first.requests), len(second.requests)) == (1, 4)


async def test_client_error_is_not_retried_and_includes_reason(wording) -> None:
    reason = {"error": {"type": "illegal_argument_exception", "reason": "setting [x], not recognized"}, "status": 400}
    first, second = FakeNode(respond_with(FakeResponse(400, reason))), FakeNode(respond_with(OK))
    async with serve_nodes(first, second) as endpoints:
        error = await expect_engine_error(endpoints, Call("PUT", "/_cluster/settings", body={"a": 1}))
    assert error.status == 400
    assert error.message == wording
    assert "illegal_argument_exception: setting [x], not recognized" in error.message
    assert second.requests == []


async def test_request_is_retried_until_master_is_elected() -> None:
    node = FakeNode(respond_in_sequence(NO_MASTER, NO_MASTER, NO_MASTER, OK))
    async with serve_nodes(node) as endpoints:
        assert await send_call(endpoints) == {"ok": True}
    assert len(node.requests) == 4


async def test_timeout_error_lists_failure_of_each_node() -> None:
    async with serve_nodes(FakeNode(respond_with(NO_MASTER)), FakeNode(respond_with(RESET))) as endpoints:
        error = await expect_engine_error({**endpoints, "n3": await find_unused_url()}, timeout_s=0.5)
    assert error.status == 503
    assert "n1 returned 503: master_not_discovered_exception" in error.message
    assert "n2 dropped the connection" in error.message
    assert "n3 refused the connection" in error.message


async def test_fails_immediately_if_all_nodes_are_down(wording) -> None:
    """A transport that retried until its timeout would never return."""
    error = await expect_engine_error({"a": await find_unused_url(), "b": await find_unused_url()}, timeout_s=1e6)
    assert error.status is None
    assert error.message == wording


async def test_unresponsive_node_error_includes_per_node_timeout() -> None:
    async with serve_nodes(FakeNode(respond_with(HANG))) as endpoints:
        error = await expect_engine_error(endpoints, timeout_s=0.2)
    assert "n1 did not respond within 0." in error.message


async def test_long_poll_selects_responsive_node_and_sends_timeout() -> None:
    hanging, healthy = FakeNode(respond_with(HANG)), FakeNode(respond_with(OK))
    async with serve_nodes(hanging, healthy) as endpoints:
        await send_call(endpoints, Call("GET", "/poll", wait_s=30, accepts_master_timeout=True), timeout_s=1)
    assert [request.path for request in hanging.requests] == ["/_cluster/health", "/"]  # the second is a probe
    poll = healthy.requests[-1]
    assert 28_000 < int(poll.params["timeout"].removesuffix("ms")) <= 30_000
    assert int(poll.params["master_timeout"].removesuffix("ms")) < 1000


async def test_long_poll_fails_over_to_next_node() -> None:
    def reset_on_poll(request: ReceivedRequest) -> FakeResponse:
        return RESET if request.path == "/poll" else OK

    first, second = FakeNode(reset_on_poll), FakeNode(respond_with(OK))
    async with serve_nodes(first, second) as endpoints:
        assert await send_call(endpoints, Call("GET", "/poll", wait_s=30)) == {"ok": True}
    assert [request.path for request in second.requests] == ["/poll"]


async def test_expected_status_code_is_not_an_error() -> None:
    late = FakeResponse(408, {"timed_out": True})
    async with serve_nodes(FakeNode(respond_with(late))) as endpoints:
        assert await send_call(endpoints, Call("GET", "/poll", accepted_statuses=frozenset({408}))) == {
            "timed_out": True
        }


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (OK, True),
        (FakeResponse(401, {}), True),
        (FakeResponse(405, {}), True),
        (FakeResponse(503, {}), False),
        (RESET, False),
        (HANG, False),
    ],
)
async def test_liveness_check_depends_on_node_response(reply: FakeResponse, expected: bool) -> None:
    async with (
        serve_nodes(FakeNode(respond_with(reply)), FakeNode(respond_with(OK))) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        assert await engine.is_reachable("n1") is expected


@pytest.mark.parametrize(
    ("plugin", "status", "expected"),
    [
        ("opensearch-security", 503, True),
        ("opensearch-security", 200, False),
        ("opensearch-security", 400, False),  # the plugin is disabled
        ("analysis-icu", 503, False),
    ],
)
async def test_security_plugin_is_starting_while_it_returns_503(plugin: str, status: int, expected: bool) -> None:
    member = replace(make_observed_node("node-1-1"), name="n1", plugins=(ObservedPlugin(plugin, "2.19.4.0"),))
    async with (
        serve_nodes(FakeNode(respond_with(FakeResponse(status, {}))), FakeNode(respond_with(OK))) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        assert await engine.is_security_starting(member) is expected


@pytest.mark.parametrize(
    ("reply", "expected"),
    [(OK, True), (UNAUTHORIZED, True), (FakeResponse(503, {}), True), (FakeResponse(502, {}), False), (RESET, False)],
)
async def test_node_is_listening_if_it_sends_any_response(reply: FakeResponse, expected: bool) -> None:
    async with (
        serve_nodes(FakeNode(respond_with(reply))) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        assert await engine.is_listening("n1") is expected


@pytest.mark.parametrize(("response", "expected"), [({"nodes": {"id": {"version": "7.10.2"}}}, True), ({}, False)])
async def test_node_without_address_is_checked_through_another_node(
    response: dict[str, object], expected: bool
) -> None:
    node = FakeNode(respond_with(FakeResponse(200, response)))
    async with serve_nodes(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=10)) as engine:
        assert await engine.is_reachable("lab-spare-master") is expected
    assert node.requests[-1].path == "/_nodes/lab-spare-master/none"


async def test_liveness_check_never_raises() -> None:
    async with RestEngine(Transport({"n1": await find_unused_url()}, request_timeout_s=10)) as engine:
        assert await engine.is_reachable("n1") is False
        assert await engine.is_reachable("never heard of") is False
        assert await engine.count_in_flight_requests("n1") is None


async def test_unexpected_response_error_includes_request() -> None:
    async with (
        serve_nodes(FakeNode(respond_with(FakeResponse(200, {"status": "mauve"})))) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        with pytest.raises(EngineError, match="GET /_cluster/health: unexpected response"):
            await engine.fetch_health()


async def test_missing_master_returns_none() -> None:
    node = FakeNode(respond_with(NO_MASTER))
    async with serve_nodes(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=0.3)) as engine:
        assert await engine.fetch_elected_master() is None


def test_empty_node_list_raises_error(wording) -> None:
    with pytest.raises(EngineError) as raised:
        RestEngine(Transport({}, request_timeout_s=10))
    assert raised.value.message == wording


async def test_timeout_error_includes_previous_response() -> None:
    replies = iter([FakeResponse(503, {"error": "no master"})])
    async with serve_nodes(FakeNode(lambda _request: next(replies, FakeResponse(hang=True)))) as endpoints:
        assert "no master" in (await expect_engine_error(endpoints)).message


async def test_oversized_response_is_rejected_without_retry(monkeypatch: pytest.MonkeyPatch, wording) -> None:
    monkeypatch.setattr(transport, "_MAX_RESPONSE_BYTES", 1 << 20)
    node = FakeNode(respond_with(FakeResponse(raw=b'"' + b"x" * (2 << 20) + b'"')))
    async with serve_nodes(node) as endpoints:
        assert (await expect_engine_error(endpoints)).message == wording
    assert len(node.requests) == 1, "a retry would return an equally large response"


async def test_voting_exclusion_accepts_empty_response() -> None:
    async with serve_nodes(
        FakeNode(respond_with(FakeResponse(raw=b"", kind="text/plain; charset=UTF-8")))
    ) as endpoints:
        for call in (calls.CLEAR_VOTING, calls.build_voting_exclusion_call("node_names", "a")):
            assert await send_call(endpoints, call) == {}


@pytest.mark.parametrize(
    ("call", "reply"),
    [
        (PUT, FakeResponse(raw=b"")),
        (PUT, FakeResponse(raw=b"Please sign in", kind="text/plain")),
        (calls.CLEAR_VOTING, FakeResponse(raw=b"Please sign in", kind="text/plain")),
    ],
)
async def test_non_json_proxy_response_is_not_treated_as_success(call: Call, reply: FakeResponse) -> None:
    async with serve_nodes(FakeNode(respond_with(reply))) as endpoints:
        assert "is not JSON" in (await expect_engine_error(endpoints, call, timeout_s=0.2)).message


@pytest.mark.parametrize("status", [301, 302, 307])
async def test_redirect_is_reported_and_not_followed(status: int, wording) -> None:
    elsewhere = FakeNode(respond_with(OK))
    proxy = FakeNode(lambda _request: FakeResponse(status, raw=b"", location=f"{elsewhere.url}/login?state=secret"))
    async with serve_nodes(proxy, elsewhere):
        error = await expect_engine_error({"n1": proxy.url}, PUT)
        with pytest.raises(UsageError) as raised:
            await connect_to_cluster(Access((proxy.url,)))
        assert raised.value.message == wording
        assert raised.value.message.endswith(f"{elsewhere.url}/login")
    assert error.explanation == wording
    assert error.message.endswith(f"{elsewhere.url}/login")
    assert elsewhere.requests == []


@pytest.mark.parametrize(
    "reason",
    [
        "no permissions for [cluster:admin/snapshot/status[nodes]] and User [name=lift, backend_roles=[]]",
        "action [cluster:admin/snapshot/status[nodes]] is unauthorized for user [lift]",
    ],
)
def test_privilege_name_with_brackets_is_parsed(reason: str) -> None:
    assert extract_missing_privilege(reason) == "cluster:admin/snapshot/status[nodes]"


@pytest.mark.parametrize(
    ("days", "ours", "message"), [(-1, True, "certificate has expired"), (9, False, "unable to get local issuer")]
)
async def test_untrusted_certificate_error_includes_reason(
    tmp_path: Path, days: int, ours: bool, message: str, wording
) -> None:
    ca = CertificateAuthority(tmp_path)
    ca.issue_certificate("node", until=NOW + timedelta(days=days))
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
    async with serve_nodes(FakeNode(respond_with(OK)), tls=served) as endpoints:
        client = Transport(
            endpoints,
            request_timeout_s=5,
            tls=make_client_ssl_context(ca.file) if ours else create_default_tls_context(),
        )
        with pytest.raises(EngineError, match=rf"n1 .*\(.*{message}") as refused:
            await client.request(GET)
        await client.close()
    assert refused.value.connection_problem == "certificate"
    assert refused.value.remedy == wording


async def test_deeply_nested_json_is_rejected() -> None:
    async with serve_nodes(FakeNode(respond_with(FakeResponse(raw=b"[" * 200_000)))) as endpoints:
        assert "is not JSON" in (await expect_engine_error(endpoints)).message


@pytest.mark.parametrize(
    ("given", "requested"),
    [
        ("http://[::1]:9201", "http://[::1]:9201"),
        ("http://[::1]", "http://[::1]:9200"),
        ("http://node:80/", "http://node"),
        ("https://proxy/my search", "https://proxy/my%20search"),
    ],
)
def test_base_url_keeps_ipv6_brackets_and_path_and_adds_default_port(given: str, requested: str) -> None:
    """Test the URL helper directly, because not every machine can listen on these addresses and ports."""
    assert transport._normalize_base_url(given) == requested


@pytest.mark.parametrize("first", [OK, RESET], ids=["response", "reset"])
async def test_process_suspension_does_not_cause_timeout(first: FakeResponse) -> None:
    def respond(_request: ReceivedRequest) -> FakeResponse:
        if len(node.requests) > 1:
            return OK
        time.sleep(2)  # blocks the event loop, as SIGSTOP does
        return first

    async with serve_nodes(node := FakeNode(respond)) as endpoints:
        assert await send_call(endpoints, timeout_s=1) == {"ok": True}
    assert len(node.requests) == (1 if first is OK else 2)
