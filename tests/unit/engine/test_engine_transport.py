"""Tests for the engine transport: node selection, retries, and the error raised if no node responds."""

from __future__ import annotations

import asyncio
import ssl
import time
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.engine import calls, transport
from shardlift.engine.calls import Call
from shardlift.engine.rest import RestEngine, enter
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError, UsageError
from shardlift.model import Access
from shardlift.system.tls import default_context
from tests.support.clusters.engine_servers import (
    HANG,
    NO_MASTER,
    RESET,
    Asked,
    FakeNode,
    Reply,
    always,
    in_turn,
    listening,
    unused_url,
)
from tests.support.fake_hosts.certificates import NOW, Authority, trusting

OK = Reply(200, {"ok": True})
GET = Call("GET", "/thing")
PUT = calls.put_setting("persistent", "a", "b")


async def ask(endpoints: dict[str, str], call: Call = GET, *, times: int = 1, timeout_s: float = 3) -> object:
    transport = Transport(endpoints, request_timeout_s=timeout_s)
    try:
        answer = None
        for _ in range(times):
            answer = await transport.ask(call)
        return answer
    finally:
        await transport.close()


async def failure(endpoints: dict[str, str], call: Call = GET, *, timeout_s: float = 3) -> EngineError:
    with pytest.raises(EngineError) as caught:
        await ask(endpoints, call, timeout_s=timeout_s)
    return caught.value


@pytest.mark.parametrize(
    "bad",
    [
        RESET,
        NO_MASTER,
        Reply(500, {"error": "node closed"}),
        HANG,
        Reply(200, raw=b"<html>"),
        Reply(429, {"error": {"type": "circuit_breaking_exception", "reason": "Data too large"}}),
    ],
)
async def test_the_next_node_answers_for_one_that_cannot(bad: Reply) -> None:
    async with listening(FakeNode(always(bad)), FakeNode(always(OK))) as endpoints:
        assert await ask(endpoints) == {"ok": True}


async def test_the_next_node_answers_for_a_stopped_one() -> None:
    async with listening(FakeNode(always(OK))) as endpoints:
        assert await ask({"gone": await unused_url(), **endpoints}) == {"ok": True}


async def test_the_node_that_answered_is_asked_first_from_then_on() -> None:
    first, second = FakeNode(always(RESET)), FakeNode(always(OK))
    async with listening(first, second) as endpoints:
        await ask(endpoints, Call("POST", "/thing"), times=4)
    assert (len(first.asked), len(second.asked)) == (1, 4)


async def test_a_refusal_is_final_and_has_the_engines_reason() -> None:
    reason = {"error": {"type": "illegal_argument_exception", "reason": "setting [x], not recognized"}, "status": 400}
    first, second = FakeNode(always(Reply(400, reason))), FakeNode(always(OK))
    async with listening(first, second) as endpoints:
        error = await failure(endpoints, Call("PUT", "/_cluster/settings", body={"a": 1}))
    assert error.status == 400
    assert (
        error.message
        == "PUT /_cluster/settings: n1 returned 400: illegal_argument_exception: setting [x], not recognized"
    )
    assert second.asked == []


async def test_nodes_without_a_master_are_asked_again_until_one_is_elected() -> None:
    node = FakeNode(in_turn(NO_MASTER, NO_MASTER, NO_MASTER, OK))
    async with listening(node) as endpoints:
        assert await ask(endpoints) == {"ok": True}
    assert len(node.asked) == 4


async def test_after_the_time_limit_the_error_has_the_answer_of_each_node() -> None:
    async with listening(FakeNode(always(NO_MASTER)), FakeNode(always(RESET))) as endpoints:
        error = await failure({**endpoints, "n3": await unused_url()}, timeout_s=0.5)
    assert error.status == 503
    assert "n1 returned 503: master_not_discovered_exception" in error.message
    assert "n2 dropped the connection" in error.message
    assert "n3 refused the connection" in error.message


async def test_a_cluster_without_running_nodes_fails_at_once() -> None:
    loop = asyncio.get_running_loop()
    begin = loop.time()
    error = await failure({"a": await unused_url(), "b": await unused_url()}, timeout_s=600)
    assert error.status is None
    assert "a refused the connection; b refused the connection" in error.message
    assert loop.time() - begin < 300


async def test_the_error_for_a_silent_node_has_its_share_of_the_time() -> None:
    async with listening(FakeNode(always(HANG))) as endpoints:
        error = await failure(endpoints, timeout_s=0.2)
    assert "n1 did not respond within 0." in error.message


async def test_a_long_poll_asks_a_living_node_first_and_says_how_long_it_waits() -> None:
    silent, living = FakeNode(always(HANG)), FakeNode(always(OK))
    async with listening(silent, living) as endpoints:
        await ask(endpoints, Call("GET", "/poll", wait_s=30, master=True), timeout_s=1)
    assert [asked.path for asked in silent.asked] == ["/_cluster/health"]
    poll = living.asked[-1]
    assert 28_000 < int(poll.params["timeout"].removesuffix("ms")) <= 30_000
    assert int(poll.params["master_timeout"].removesuffix("ms")) < 1000


async def test_a_long_poll_continues_at_the_next_node() -> None:
    def cut(asked: Asked) -> Reply:
        return RESET if asked.path == "/poll" else OK

    first, second = FakeNode(cut), FakeNode(always(OK))
    async with listening(first, second) as endpoints:
        assert await ask(endpoints, Call("POST", "/poll", wait_s=30)) == {"ok": True}
    assert [asked.path for asked in second.asked] == ["/poll"]


async def test_a_status_that_is_an_answer_is_no_error() -> None:
    late = Reply(408, {"timed_out": True})
    async with listening(FakeNode(always(late))) as endpoints:
        assert await ask(endpoints, Call("GET", "/poll", answers=frozenset({408}))) == {"timed_out": True}


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (OK, True),
        (Reply(401, {}), True),
        (Reply(405, {}), True),
        (Reply(503, {}), False),
        (RESET, False),
        (HANG, False),
    ],
)
async def test_answers_says_whether_this_node_works(reply: Reply, expected: bool) -> None:
    async with (
        listening(FakeNode(always(reply)), FakeNode(always(OK))) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        assert await engine.answers("n1") is expected


@pytest.mark.parametrize(("heard", "expected"), [({"nodes": {"id": {"version": "7.10.2"}}}, True), ({}, False)])
async def test_a_node_without_an_address_is_asked_through_another(heard: dict[str, object], expected: bool) -> None:
    node = FakeNode(always(Reply(200, heard)))
    async with listening(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=10)) as engine:
        assert await engine.answers("lab-spare-master") is expected
    assert node.asked[-1].path == "/_nodes/lab-spare-master/none"


async def test_answers_never_raises() -> None:
    async with RestEngine(Transport({"n1": await unused_url()}, request_timeout_s=10)) as engine:
        assert await engine.answers("n1") is False
        assert await engine.answers("never heard of") is False
        assert await engine.in_flight("n1") is None


async def test_the_error_for_an_unknown_answer_names_the_call() -> None:
    async with (
        listening(FakeNode(always(Reply(200, {"status": "mauve"})))) as endpoints,
        RestEngine(Transport(endpoints, request_timeout_s=10)) as engine,
    ):
        with pytest.raises(EngineError, match="GET /_cluster/health: unexpected response"):
            await engine.health()


async def test_no_elected_master_is_none_rather_than_an_error() -> None:
    node = FakeNode(always(NO_MASTER))
    async with listening(node) as endpoints, RestEngine(Transport(endpoints, request_timeout_s=0.3)) as engine:
        assert await engine.elected() is None


def test_a_cluster_without_nodes_cannot_be_asked() -> None:
    with pytest.raises(EngineError, match="has no address for any node"):
        RestEngine(Transport({}, request_timeout_s=10))


async def test_a_timeout_does_not_hide_what_the_node_said_before() -> None:
    replies = iter([Reply(503, {"error": "no master"})])
    async with listening(FakeNode(lambda _asked: next(replies, Reply(hang=True)))) as endpoints:
        assert "no master" in (await failure(endpoints)).message


async def test_an_answer_without_an_end_fills_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "_ANSWER_MAX", 1 << 20)
    node = FakeNode(always(Reply(raw=b'"' + b"x" * (2 << 20) + b'"')))
    async with listening(node) as endpoints:
        assert "sent a response larger than 1 MiB" in (await failure(endpoints)).message
    assert len(node.asked) == 1, "the next answer would be as large"


async def test_a_voting_exclusion_has_an_empty_answer() -> None:
    async with listening(FakeNode(always(Reply(raw=b"", kind="text/plain; charset=UTF-8")))) as endpoints:
        for call in (calls.CLEAR_VOTING, calls.exclude_from_voting("node_names", "a")):
            assert await ask(endpoints, call) == {}


@pytest.mark.parametrize(
    ("call", "reply"),
    [
        (PUT, Reply(raw=b"")),
        (PUT, Reply(raw=b"Please sign in", kind="text/plain")),
        (calls.CLEAR_VOTING, Reply(raw=b"Please sign in", kind="text/plain")),
    ],
)
async def test_a_page_of_a_proxy_confirms_no_change(call: Call, reply: Reply) -> None:
    async with listening(FakeNode(always(reply))) as endpoints:
        assert "is not JSON" in (await failure(endpoints, call, timeout_s=0.2)).message


@pytest.mark.parametrize("status", [301, 302, 307])
async def test_a_redirect_is_named_and_not_followed(status: int) -> None:
    elsewhere = FakeNode(always(OK))
    proxy = FakeNode(lambda _asked: Reply(status, raw=b"", location=f"{elsewhere.url}/login?state=secret"))
    async with listening(proxy, elsewhere):
        error = await failure({"n1": proxy.url}, PUT)
        with pytest.raises(UsageError, match=f"with a redirect to {elsewhere.url}/login$"):
            await enter(Access((proxy.url,)))
    assert error.message == f"PUT /_cluster/settings: n1 returned {status}, with a redirect to {elsewhere.url}/login"
    assert "does not follow redirects" in (error.remedy or "")
    assert elsewhere.asked == []


@pytest.mark.parametrize(
    "reason",
    [
        "no permissions for [cluster:admin/snapshot/status[nodes]] and User [name=lift, backend_roles=[]]",
        "action [cluster:admin/snapshot/status[nodes]] is unauthorized for user [lift]",
    ],
)
def test_the_name_of_a_privilege_may_have_brackets(reason: str) -> None:
    assert transport.missing_privilege(reason) == "cluster:admin/snapshot/status[nodes]"


@pytest.mark.parametrize(
    ("days", "ours", "says"), [(-1, True, "certificate has expired"), (9, False, "unable to get local issuer")]
)
async def test_a_refused_certificate_is_named(tmp_path: Path, days: int, ours: bool, says: str) -> None:
    authority = Authority(tmp_path)
    authority.issue("node", until=NOW + timedelta(days=days))
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
    async with listening(FakeNode(always(OK)), tls=served) as endpoints:
        client = Transport(endpoints, request_timeout_s=5, tls=trusting(authority.file) if ours else default_context())
        with pytest.raises(
            EngineError, match=rf"n1 has a certificate that Shardlift does not trust \(.*{says}"
        ) as refused:
            await client.ask(GET)
        await client.close()
    assert "adopt the cluster again" in (refused.value.remedy or "")


async def test_json_that_nests_without_an_end_is_named() -> None:
    async with listening(FakeNode(always(Reply(raw=b"[" * 200_000)))) as endpoints:
        assert "is not JSON" in (await failure(endpoints)).message


@pytest.mark.parametrize(
    ("given", "asked"),
    [
        ("http://[::1]:9201", "http://[::1]:9201"),
        ("http://[::1]", "http://[::1]:9200"),
        ("http://node:80/", "http://node"),
        ("https://proxy/my search", "https://proxy/my%20search"),
    ],
)
def test_a_url_keeps_its_brackets_and_its_path_and_gets_the_port_of_the_engines(given: str, asked: str) -> None:
    """Test the URL helper directly, because not every machine can listen on these addresses and ports."""
    assert transport._base(given) == asked


@pytest.mark.parametrize("first", [OK, RESET], ids=["response", "reset"])
async def test_a_suspension_of_this_process_is_not_a_timeout(first: Reply) -> None:
    def respond(_asked: Asked) -> Reply:
        if len(node.asked) > 1:
            return OK
        time.sleep(2)  # blocks the event loop, as SIGSTOP does
        return first

    async with listening(node := FakeNode(respond)) as endpoints:
        assert await ask(endpoints, timeout_s=1) == {"ok": True}
    assert len(node.asked) == (1 if first is OK else 2)
