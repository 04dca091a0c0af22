"""Calls that only earlier releases accepted still work. The emulator refuses those that CSS refuses, too."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import structlog

from shardlift.emulator.faults import create_app_with_faults
from shardlift.emulator.testing import emulator
from tests.api_client import assert_error, open_api
from tests.api_world import World, make_world

PATCH = "opensearch:2.19.5"


@contextmanager
def emulated(world: World) -> Iterator[None]:
    """Let the API be as strict as the emulator."""
    world.api.app.state.emulation = object()
    try:
        yield
    finally:
        world.api.app.state.emulation = None


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/inst-type/all/image/upgrade", {"upgrade_type": "cross"}),
        ("/inst-type/ess/azmigrate", {"source_az": "az-a", "target_az": "az-c", "migrate_type": "az_migrate"}),
    ],
)
async def test_an_agency_may_be_missing_except_in_the_emulator(world: World, path: str, body: dict[str, Any]) -> None:
    body |= {"target_image_id": world.target.id, "indices_backup_check": False, "agency": None}
    with emulated(world):
        answer = assert_error(await world.call("POST", world.path(path), body=body), 400, "CSS.5130")
        assert "agency is required" in answer["error_msg"]
    with structlog.testing.capture_logs() as logs:
        assert (await world.call("POST", world.path(path), body=body)).status_code == 200
    assert [line["event"] for line in logs if line["log_level"] == "warning"] == ["old_request"]


@pytest.mark.asyncio(loop_scope="session")
async def test_same_installs_a_patch_release_except_in_the_emulator(world: World) -> None:
    body = {"target_image_id": world.service.backend.image(PATCH).id, "upgrade_type": "same", "agency": "a"}
    path = world.path("/inst-type/all/image/upgrade")
    body |= {"indices_backup_check": False}
    with emulated(world):
        assert_error(await world.call("POST", path, body=body), 400, "CSS.0001")
    assert (await world.call("POST", path, body=body)).status_code == 200


async def test_without_a_list_of_zones_nodes_can_move_to_a_new_one(fast_home: Path) -> None:
    body = {"source_az": "az-a", "target_az": "az-new", "migrate_type": "az_migrate", "indices_backup_check": False}
    async with open_api(fast_home, key_rate_per_s=0) as api:
        world = await make_world(api)
        with structlog.testing.capture_logs() as logs:
            answer = await world.call("POST", world.path("/inst-type/ess/azmigrate"), body=body | {"agency": "a"})
        assert answer.status_code == 200, answer.text
        assert "new_zone" in [line["event"] for line in logs]


async def test_serve_accepts_faults_of_simulated_clusters(fast_home: Path) -> None:
    async with open_api(fast_home, key_rate_per_s=0) as api:
        world = await make_world(api)
        api.app = create_app_with_faults(world.service)
        body = {"cluster": world.cluster.id, "kind": "call", "call": "upgrade_detail", "status": 503}
        assert (await world.call("POST", "/api/v1/faults", body=body, token=True)).status_code == 201
        answers = [await world.call("GET", world.path("/upgrade/detail"), token=True) for _ in range(2)]
        assert [answer.status_code for answer in answers] == [503, 200]


def test_the_audit_log_names_the_project(books: Callable[..., tuple[int, Any, str]]) -> None:
    project = books("project", "list", "--json")[1]["projects"][0]["project_id"]
    record = books("audit", "list", "--json")[1]["records"][0]
    assert (record["project_id"], record["signin"]) == (project, False)


def test_the_fixture_knows_the_earlier_names_of_settings() -> None:
    with pytest.warns(DeprecationWarning, match="retention_lease_timeout_s"), emulator(lease_timeout_s=0):
        pass
    with pytest.warns(UserWarning, match="there is no setting leese_s"), emulator(leese_s=1):
        pass


class RealCluster:
    """A server with one cluster of real nodes. It keeps the methods of all requests."""

    name = "a server"

    def __init__(self) -> None:
        self.methods: list[str] = []

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        self.methods.append(method)
        found = {"cluster_id": "c", "name": "real", "driver": "local", "busy_with": None, "nodes": [{}, {}, {}]}
        return 200, json.dumps(found).encode()

    def sleep(self, seconds: float) -> None:
        raise AssertionError


def test_a_script_deletes_real_clusters_only_with_yes(shardlift: Callable[..., tuple[int, Any, str]]) -> None:
    server = RealCluster()
    code, out, err = shardlift("cluster", "delete", "real", "--json", application=server)
    assert (code, out["error"], server.methods) == (2, "usage", ["GET"])
    assert "3 nodes, and all their data" in err
    assert "remedy: run `shardlift cluster delete real --yes`" in err


def test_a_script_deletes_simulated_clusters_as_before(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, out, _ = books("cluster", "delete", "books", "--json")
    assert (code, out["deleted"], books("cluster", "list", "--json")[1]["total"]) == (0, True, 0)
