"""Tests that the API accepts a valid signature or token, and only for the key's own project."""

from __future__ import annotations

import itertools
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
import structlog

from shardlift.server.auth.signing import sign
from tests.support.api.api_client import BASE, assert_error
from tests.support.api.api_world import World, make_world

pytestmark = pytest.mark.asyncio(loop_scope="session")


def clusters_of(world: World) -> str:
    return f"/v1.0/{world.mine.project_id}/clusters"


async def test_the_app_accepts_a_signature_and_a_token(world: World) -> None:
    for token in (False, True):
        answer = await world.call("GET", clusters_of(world), token=token)
        assert answer.status_code == 200
        assert [one["id"] for one in answer.json()["clusters"]] == [world.cluster.id]


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"X-Auth-Token": "nobody's"},
        {"X-Auth-Token": ""},
        {"X-Auth-Token": "x" * 5000},
        {"Authorization": "Basic dXNlcjpwYXNz"},
        {"Authorization": ""},
    ],
)
async def test_the_app_refuses_missing_and_wrong_credentials(world: World, headers: dict[str, str]) -> None:
    assert_error(await world.api.send("GET", BASE + clusters_of(world), headers), 401, "APIGW.0301")


async def test_every_call_refuses_a_wrong_key(world: World) -> None:
    paths = (await world.api.send("GET", f"{BASE}/openapi.json", {})).json()["paths"]
    assert len(paths) > 50
    wrong = sign("GET", BASE, ak=world.mine.ak, sk="wrong", now=datetime.now(UTC))
    keys = itertools.cycle([{"X-Auth-Token": "nobody's"}, wrong])
    for path, methods in paths.items():
        url = BASE + re.sub(r"{\w*id}", world.cluster.id, path).replace("{", "").replace("}", "")
        for method in methods:
            assert_error(await world.api.send(method.upper(), url, next(keys)), 401, "APIGW.0301")


async def test_a_right_token_does_not_excuse_a_wrong_signature(world: World) -> None:
    headers = {"Authorization": "Basic dXNlcjpwYXNz", "X-Auth-Token": world.mine.token}
    assert_error(await world.api.send("GET", BASE + clusters_of(world), headers), 401, "APIGW.0301")


async def test_an_unknown_key_and_a_wrong_secret_get_the_same_answer(world: World) -> None:
    answers = [
        assert_error(await world.api.call(who, "GET", clusters_of(world)), 401, "APIGW.0301")
        for who in (replace(world.mine, sk="wrong"), replace(world.mine, ak="UNKNOWN"))
    ]
    assert answers[0] == answers[1]


async def test_an_old_request_is_refused(world: World) -> None:
    url = BASE + clusters_of(world)
    then = datetime.now(UTC) - timedelta(minutes=16)
    headers = sign("GET", url, ak=world.mine.ak, sk=world.mine.sk, now=then)
    body = assert_error(await world.api.send("GET", url, headers), 401, "APIGW.0301")
    assert "15 minutes" in body["error_msg"]


async def test_the_project_of_the_path_counts_and_not_that_of_a_header(world: World) -> None:
    other = await make_world(world.api)
    theirs = clusters_of(other)
    unknown = f"/v1.0/{'0' * 32}/clusters"
    first = assert_error(await world.call("GET", theirs), 403, "CSS.0010")
    assert first == assert_error(await world.call("GET", unknown), 403, "CSS.0010")
    url = BASE + clusters_of(world)
    headers = {"X-Auth-Token": world.mine.token, "X-Project-Id": other.mine.project_id}
    assert (await world.api.send("GET", url, headers)).status_code == 200


async def test_the_app_checks_the_key_before_the_body(world: World) -> None:
    url = BASE + world.path("/inst-type/all/image/upgrade")
    assert_error(await world.api.send("POST", url, {}, b"{not json"), 401, "APIGW.0301")


async def test_a_body_may_have_one_mebibyte(world: World) -> None:
    path = world.path("/inst-type/all/image/upgrade")
    just = await world.call("POST", path, raw=b'"' + b"x" * ((1 << 20) - 2) + b'"')
    assert_error(just, 400, "CSS.0001")
    assert_error(await world.call("POST", path, raw=b"x" * ((1 << 20) + 1)), 413, "CSS.0001")


async def test_secrets_stay_out_of_the_log(world: World) -> None:
    structlog.reset_defaults()  # a CLI test may have changed the log level in this process
    with structlog.testing.capture_logs() as lines:
        await world.call("GET", clusters_of(world), {"secret": "in-the-query"})
        await world.call("GET", clusters_of(world), token=True)
        await world.api.send("GET", BASE + clusters_of(world), {"X-Auth-Token": "guessed-token"})
        await world.api.send("GET", BASE + clusters_of(world), {"Authorization": "SDK-HMAC-SHA256 guessed-header"})
    text = str(lines)
    assert [line["event"] for line in lines] == ["sign_in_refused"] * 2
    for secret in (world.mine.sk, world.mine.token, "in-the-query", "guessed-token", "guessed-header"):
        assert secret not in text
