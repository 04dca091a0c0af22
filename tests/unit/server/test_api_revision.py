"""Tests that the server refuses a CLI with a different API revision, and serves all other clients."""

import json

import httpx
import pytest

from shardlift.api_revision import API_REVISION, REVISION_HEADER
from shardlift.errors import deserialize_error
from tests.support.api.api_client import BASE
from tests.support.api.api_project import NEW, ApiProject

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def start_upgrade(world: ApiProject, headers: dict[str, str]) -> httpx.Response:
    url, body = f"{BASE}/api/v1/clusters/books/upgrade", json.dumps({"image": NEW}).encode()
    return await world.api.send("POST", url, {"X-Auth-Token": world.credentials.token, **headers}, body)


@pytest.mark.parametrize(
    ("headers", "outdated"),
    [
        pytest.param({REVISION_HEADER: str(API_REVISION + 1)}, "the server", id="newer"),
        pytest.param({"X-Shardlift-User": "alice"}, "this command", id="local-without-revision"),
        pytest.param({REVISION_HEADER: "one"}, "this command", id="invalid"),
    ],
)
async def test_command_with_different_revision_starts_nothing(
    world: ApiProject, headers: dict[str, str], outdated: str
) -> None:
    response = await start_upgrade(world, headers)
    assert response.status_code == 400
    assert deserialize_error(response.json()).remedy.startswith(f"update {outdated} ")
    assert not (await world.service.list_tasks(world.cluster.id)).items


@pytest.mark.parametrize("headers", [{}, {REVISION_HEADER: str(API_REVISION)}], ids=["script", "same"])
async def test_script_and_command_with_same_revision_are_served(world: ApiProject, headers: dict[str, str]) -> None:
    assert (await start_upgrade(world, headers)).status_code == 202


async def test_revision_is_reported_without_credentials_or_a_route(world: ApiProject) -> None:
    response = await world.api.send("GET", f"{BASE}/api/v1/", {}, b"")
    assert response.headers[REVISION_HEADER] == str(API_REVISION)
