"""Tests that the demo's CSS API client signs its requests and follows an upgrade."""

import json
import re
from datetime import UTC, datetime

import httpx
import pytest

from shardlift.demo.css_client import CssClient, CssError
from shardlift.model.requests import Credentials
from shardlift.server.auth.signing import WireRequest, parse_authorization, verify_signature

CREDENTIALS = Credentials("http://127.0.0.1:1", "p1", "demo", "AKDEMO", "sk-demo", "token")


def make_detail_response(status: str = "RUNNING", *steps: str, node: str = "n-1") -> httpx.Response:
    """Return an UpgradeDetail response whose sub-steps have the given statuses."""
    shown = [{"order": at, "name": f"s{at}", "status": state} for at, state in enumerate(steps)]
    nodes = {"currentNodeName": node, "totalNodes": "n-1", "completedNodes": "" if node else "n-1"}
    return httpx.Response(200, json={"detailList": [{"status": status, **nodes, "currentNodeDetail": shown}]})


def make_client(handler) -> CssClient:
    return CssClient(CREDENTIALS, transport=httpx.MockTransport(handler))


async def test_upgrade_request_is_signed_and_uses_matching_upgrade_type(wording):
    seen = []

    def handle_request(request: httpx.Request) -> httpx.Response:
        seen.append(request)
        listed = [{"id": "wanted"}] if "/target/cross-engine/" in request.url.path else [{"id": "other"}]
        return httpx.Response(200, json={"imageInfoList": listed} if request.method == "GET" else None)

    async with make_client(handle_request) as css:
        assert await css.start_upgrade("c1", "wanted") == "cross-engine"
        request = seen[-1]
        with pytest.raises(CssError) as raised:
            await css.start_upgrade("c1", "unknown")
        assert str(raised.value) == wording
    assert request.url.path == "/v1.0/p1/clusters/c1/inst-type/all/image/upgrade"
    assert json.loads(request.content)["target_image_id"] == "wanted"
    headers = tuple((name.lower(), value) for name, value in request.headers.raw)
    wire = WireRequest(request.method, request.url.raw_path, b"", headers, request.content)
    verify_signature(wire, parse_authorization(request.headers["Authorization"]), CREDENTIALS.sk, datetime.now(UTC))
    assert CREDENTIALS.sk not in str(request.headers)


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(httpx.Response(409, json={"externalMessage": "CSS.0011 : busy"}), id="css-error"),
        pytest.param(httpx.Response(502, text="<html>"), id="not-json"),
        pytest.param(httpx.ConnectError("refused"), id="no-connection"),
    ],
)
async def test_api_error_is_raised(response, wording):
    def handle_request(_request: httpx.Request) -> httpx.Response:
        if isinstance(response, Exception):
            raise response
        return response

    async with make_client(handle_request) as css:
        with pytest.raises(CssError) as raised:
            await css.follow_upgrade("c1", print, timeout_s=60)
        assert str(raised.value) == wording


@pytest.mark.slow
async def test_upgrade_polling_reports_each_change_once_until_done_or_timeout():
    responses = iter(
        [make_detail_response("RUNNING", "RUNNING", "WAITING")] * 2
        + [
            make_detail_response("RUNNING", "SUCCESS", "RUNNING"),
            make_detail_response("SUCCESS", "SUCCESS", "SUCCESS", node=""),
        ]
    )
    messages: list[str] = []
    async with make_client(lambda _: next(responses)) as css:
        assert await css.follow_upgrade("c1", messages.append, timeout_s=60) == "SUCCESS"
    assert re.fullmatch(r"n-1 finished after .* s: 1 of 1 nodes", messages.pop())
    assert messages == ["n-1: s0 ...", "n-1: s1 ..."]
    async with make_client(lambda _: make_detail_response()) as css:
        with pytest.raises(CssError, match="RUNNING"):
            await css.follow_upgrade("c1", messages.append, timeout_s=0.01)
