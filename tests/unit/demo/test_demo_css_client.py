"""Tests that the demo's CSS API client signs its requests and follows an upgrade."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime

import httpx
import pytest

from shardlift.demo.css_client import CssClient, CssError
from shardlift.model.requests import Credentials
from shardlift.server.auth.signing import WireRequest, parse_authorization, verify

CREDENTIALS = Credentials("http://127.0.0.1:1", "p1", "demo", "AKDEMO", "sk-demo", "token")


def detail(status: str = "RUNNING", *steps: str, node: str = "n-1") -> httpx.Response:
    """Return an UpgradeDetail response whose sub-steps have the given statuses."""
    shown = [{"order": at, "name": f"s{at}", "status": state} for at, state in enumerate(steps)]
    nodes = {"currentNodeName": node, "totalNodes": "n-1", "completedNodes": "" if node else "n-1"}
    return httpx.Response(200, json={"detailList": [{"status": status, **nodes, "currentNodeDetail": shown}]})


def client(answer) -> CssClient:
    return CssClient(CREDENTIALS, transport=httpx.MockTransport(answer))


async def test_an_upgrade_is_signed_and_has_the_type_that_offers_the_image():
    seen = []

    def answer(request: httpx.Request) -> httpx.Response:
        seen.append(request)
        listed = [{"id": "wanted"}] if "/target/cross-engine/" in request.url.path else [{"id": "other"}]
        return httpx.Response(200, json={"imageInfoList": listed} if request.method == "GET" else None)

    async with client(answer) as css:
        assert await css.upgrade("c1", "wanted") == "cross-engine"
        request = seen[-1]
        with pytest.raises(CssError, match="no upgrade type offers image unknown for cluster c1"):
            await css.upgrade("c1", "unknown")
    assert request.url.path == "/v1.0/p1/clusters/c1/inst-type/all/image/upgrade"
    assert json.loads(request.content)["target_image_id"] == "wanted"
    headers = tuple((name.lower(), value) for name, value in request.headers.raw)
    wire = WireRequest(request.method, request.url.raw_path, b"", headers, request.content)
    verify(wire, parse_authorization(request.headers["Authorization"]), CREDENTIALS.sk, datetime.now(UTC))
    assert CREDENTIALS.sk not in str(request.headers)


@pytest.mark.parametrize(
    ("response", "words"),
    [
        (httpx.Response(409, json={"externalMessage": "CSS.0011 : busy"}), "409 CSS.0011 : busy"),
        (httpx.Response(502, text="<html>"), "not JSON"),
        (httpx.ConnectError("refused"), "no response"),
    ],
)
async def test_an_error_of_the_api_is_raised(response, words):
    def answer(_request: httpx.Request) -> httpx.Response:
        if isinstance(response, Exception):
            raise response
        return response

    async with client(answer) as css:
        with pytest.raises(CssError, match=words):
            await css.follow("c1", print, timeout_s=60)


async def test_following_reports_each_change_once_and_ends_with_the_task_or_in_time():
    answers = iter(
        [detail("RUNNING", "RUNNING", "WAITING")] * 2
        + [detail("RUNNING", "SUCCESS", "RUNNING"), detail("SUCCESS", "SUCCESS", "SUCCESS", node="")]
    )
    said: list[str] = []
    async with client(lambda _: next(answers)) as css:
        assert await css.follow("c1", said.append, timeout_s=60) == "SUCCESS"
    assert re.fullmatch(r"n-1 finished after .* s: 1 of 1 nodes", said.pop())
    assert said == ["n-1: s0 ...", "n-1: s1 ..."]
    async with client(lambda _: detail()) as css:
        with pytest.raises(CssError, match="still RUNNING"):
            await css.follow("c1", said.append, timeout_s=0.01)
