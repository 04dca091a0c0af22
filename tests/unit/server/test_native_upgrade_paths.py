"""Tests for upgrade paths in the native API."""

from pathlib import Path
from typing import Any

import pytest

from shardlift.model import InstanceType, Simulation
from shardlift.model.requests import CreateClusterRequest, Credentials, NodeGroup
from tests.support.api.api_client import ApiClient, open_api

pytestmark = pytest.mark.slow


async def create_books_cluster(api: ApiClient) -> tuple[Credentials, str]:
    key = await api.service.create_project("mine")
    groups = (NodeGroup(InstanceType.ESS, 3),)
    request = CreateClusterRequest(
        key.project_id,
        "books",
        "elasticsearch:6.8.23",
        groups,
        ("a", "b", "c"),
        driver="sim",
        simulation=Simulation(data_bytes=2**20, indices=1, speed=10_000),
    )
    await api.service.create_cluster(request)
    return key, "/api/v1/clusters/books/route"


@pytest.mark.parametrize("via", [[], ["elasticsearch:7.10.2"]])
async def test_upgrade_path_is_checked_started_and_aborted(fast_home: Path, via: list[str]) -> None:
    async with open_api(fast_home) as api:
        key, path = await create_books_cluster(api)

        async def call_api(method: str, rest: str = "", body: bytes = b"", status: int = 200) -> Any:
            response = await api.call(key, method, path + rest, body=body)
            assert response.status_code == status, response.text
            return response.json()

        assert (await call_api("GET", status=404))["error"] == "not_found"
        named = f'"via": ["{via[0]}"],' if via else ""
        payload = f'{{{named} "image": "opensearch:2.19.4", "strategy": "in_place", "snapshot": false}}'.encode()
        report = await call_api("POST", "/checks", payload)
        targets = [*(via or ["opensearch:1.3.20"]), "opensearch:2.19.4"]
        assert [hop["to"] for hop in report["hops"]] == targets
        assert [hop["rebuild_first"] for hop in report["hops"]] == [[], ["index-1"]]
        assert [hop["not_in_snapshot"] for hop in report["hops"]] == [[], ["index-1"]]
        assert report["ok"] is True
        assert (await call_api("GET", status=404))["error"] == "not_found", "a check starts nothing"

        started = await call_api("POST", "", payload, 202)
        assert [(hop["to"], hop["status"]) for hop in started["hops"]] == [
            (targets[0], "RUNNING"),
            (targets[1], "WAITING"),
        ]
        assert len(started.pop("snapshot_warnings")) == 1
        assert started.pop("findings") == []
        assert await call_api("GET") == started
        assert (await call_api("POST", "", payload, 409))["error"] == "busy"
        assert (await call_api("POST", "/resume"))["status"] == "RUNNING"
        ended = await call_api("POST", "/abort")
        assert (ended["status"], ended["ended_at"] is None) == ("ABORTED", False)
        assert (await call_api("POST", "/abort", status=412))["error"] == "refused"
        records = (await api.service.audit.list()).items
        assert {"route.begin", "route.resume", "route.abort"} <= {record.action for record in records}


async def test_invalid_upgrade_path_is_rejected_with_reason(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key, path = await create_books_cluster(api)
        for body, status, expected in (
            (b'{"image": "elasticsearch:6.8.23"}', 412, "there is no upgrade path"),
            (b'{"image": "opensearch:9.9.9"}', 404, "no image"),
            (b'{"image": "opensearch:3.4.0", "via": ["nonsense"]}', 404, "no image"),
            (b'{"image": "opensearch:3.4.0", "via": "opensearch:1.3.20"}', 400, "via"),
            (b"{}", 400, "image"),
        ):
            response = await api.call(key, "POST", f"{path}/checks", body=body)
            assert response.status_code == status, response.text
            assert expected in response.text
