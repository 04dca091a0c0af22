"""Tests that the API accepts a valid signature or token, and only for the key's own project."""

import itertools
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
import structlog

from shardlift.server.auth.signing import sign_request
from tests.support.api.api_client import BASE, assert_error
from tests.support.api.api_project import ApiProject, make_api_project

pytestmark = pytest.mark.asyncio(loop_scope="session")


def get_clusters_path(world: ApiProject) -> str:
    return f"/v1.0/{world.credentials.project_id}/clusters"


async def test_valid_signature_or_token_is_accepted(world: ApiProject) -> None:
    for token in (False, True):
        response = await world.call("GET", get_clusters_path(world), token=token)
        assert response.status_code == 200
        assert [cluster["id"] for cluster in response.json()["clusters"]] == [world.cluster.id]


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
async def test_missing_or_invalid_credentials_return_401(world: ApiProject, headers: dict[str, str]) -> None:
    assert_error(await world.api.send("GET", BASE + get_clusters_path(world), headers), 401, "APIGW.0301")


@pytest.mark.slow
async def test_every_endpoint_rejects_invalid_key(world: ApiProject) -> None:
    paths = (await world.api.send("GET", f"{BASE}/openapi.json", {})).json()["paths"]
    assert len(paths) > 50
    invalid = sign_request("GET", BASE, ak=world.credentials.ak, sk="wrong", now=datetime.now(UTC))
    keys = itertools.cycle([{"X-Auth-Token": "nobody's"}, invalid])
    for path, methods in paths.items():
        url = BASE + re.sub(r"{\w*id}", world.cluster.id, path).replace("{", "").replace("}", "")
        for method in methods:
            assert_error(await world.api.send(method.upper(), url, next(keys)), 401, "APIGW.0301")


async def test_invalid_signature_is_rejected_despite_valid_token(world: ApiProject) -> None:
    headers = {"Authorization": "Basic dXNlcjpwYXNz", "X-Auth-Token": world.credentials.token}
    assert_error(await world.api.send("GET", BASE + get_clusters_path(world), headers), 401, "APIGW.0301")


async def test_unknown_key_and_wrong_secret_get_same_response(world: ApiProject) -> None:
    responses = [
        assert_error(await world.api.call(key, "GET", get_clusters_path(world)), 401, "APIGW.0301")
        for key in (replace(world.credentials, sk="wrong"), replace(world.credentials, ak="UNKNOWN"))
    ]
    assert responses[0] == responses[1]


async def test_expired_signature_is_rejected(world: ApiProject) -> None:
    url = BASE + get_clusters_path(world)
    then = datetime.now(UTC) - timedelta(minutes=16)
    headers = sign_request("GET", url, ak=world.credentials.ak, sk=world.credentials.sk, now=then)
    body = assert_error(await world.api.send("GET", url, headers), 401, "APIGW.0301")
    assert "15 minutes" in body["error_msg"]


async def test_project_id_is_taken_from_path_not_header(world: ApiProject) -> None:
    other = await make_api_project(world.api)
    other_path = get_clusters_path(other)
    unknown = f"/v1.0/{'0' * 32}/clusters"
    first = assert_error(await world.call("GET", other_path), 403, "CSS.0010")
    assert first == assert_error(await world.call("GET", unknown), 403, "CSS.0010")
    url = BASE + get_clusters_path(world)
    headers = {"X-Auth-Token": world.credentials.token, "X-Project-Id": other.credentials.project_id}
    assert (await world.api.send("GET", url, headers)).status_code == 200


async def test_authentication_precedes_body_validation(world: ApiProject) -> None:
    url = BASE + world.get_cluster_path("/inst-type/all/image/upgrade")
    assert_error(await world.api.send("POST", url, {}, b"{not json"), 401, "APIGW.0301")


async def test_body_size_is_limited_to_1_mib(world: ApiProject) -> None:
    path = world.get_cluster_path("/inst-type/all/image/upgrade")
    at_limit = await world.call("POST", path, raw=b'"' + b"x" * ((1 << 20) - 2) + b'"')
    assert_error(at_limit, 400, "CSS.0001")
    assert_error(await world.call("POST", path, raw=b"x" * ((1 << 20) + 1)), 413, "CSS.0001")


async def test_secrets_are_not_logged(world: ApiProject) -> None:
    structlog.reset_defaults()  # a CLI test may have changed the log level in this process
    with structlog.testing.capture_logs() as lines:
        await world.call("GET", get_clusters_path(world), {"secret": "in-the-query"})
        await world.call("GET", get_clusters_path(world), token=True)
        await world.api.send("GET", BASE + get_clusters_path(world), {"X-Auth-Token": "guessed-token"})
        await world.api.send(
            "GET", BASE + get_clusters_path(world), {"Authorization": "SDK-HMAC-SHA256 guessed-header"}
        )
    text = str(lines)
    assert [line["event"] for line in lines] == ["sign_in_refused"] * 2
    for secret in (world.credentials.sk, world.credentials.token, "in-the-query", "guessed-token", "guessed-header"):
        assert secret not in text
