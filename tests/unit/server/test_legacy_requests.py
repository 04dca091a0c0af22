"""Backward compatibility tests for requests that earlier releases accepted.

The emulator still rejects the requests that CSS rejects.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import structlog

from shardlift.emulator.faults import create_app_with_faults
from shardlift.emulator.testing import emulator
from shardlift.errors import deserialize_error
from shardlift.model import InstanceType, Simulation, Strategy
from shardlift.model.requests import CreateClusterRequest, NodeGroup
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_project import NEW, OLD, ApiProject, make_api_project
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

PATCH = "opensearch:2.19.5"


@contextmanager
def enable_emulator_mode(world: ApiProject) -> Iterator[None]:
    """Temporarily make the API validate requests as strictly as the emulator."""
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
    ids=["upgrade", "migrate"],
)
async def test_agency_is_optional_except_in_emulator(
    world: ApiProject, path: str, body: dict[str, Any], wording
) -> None:
    body |= {"target_image_id": world.target.id, "indices_backup_check": False, "agency": None}
    with enable_emulator_mode(world):
        response = assert_error(await world.call("POST", world.get_cluster_path(path), body=body), 400, "CSS.5130")
        assert response["error_msg"] == wording
    with structlog.testing.capture_logs() as logs:
        assert (await world.call("POST", world.get_cluster_path(path), body=body)).status_code == 200
    assert [line["event"] for line in logs if line["log_level"] == "warning"] == ["old_request"]


@pytest.mark.asyncio(loop_scope="session")
async def test_upgrade_type_same_allows_patch_release_except_in_emulator(world: ApiProject) -> None:
    body = {"target_image_id": world.service.backend.get_image(PATCH).id, "upgrade_type": "same", "agency": "a"}
    path = world.get_cluster_path("/inst-type/all/image/upgrade")
    body |= {"indices_backup_check": False}
    with enable_emulator_mode(world):
        assert_error(await world.call("POST", path, body=body), 400, "CSS.0001")
    assert (await world.call("POST", path, body=body)).status_code == 200


async def test_new_zone_is_allowed_if_no_zones_are_configured(fast_home: Path) -> None:
    body = {"source_az": "az-a", "target_az": "az-new", "migrate_type": "az_migrate", "indices_backup_check": False}
    async with open_api(fast_home, key_rate_per_s=0) as api:
        world = await make_api_project(api)
        with structlog.testing.capture_logs() as logs:
            response = await world.call(
                "POST", world.get_cluster_path("/inst-type/ess/azmigrate"), body=body | {"agency": "a"}
            )
        assert response.status_code == 200, response.text
        assert "new_zone" in [line["event"] for line in logs]


@pytest.mark.slow
def test_check_warns_about_new_zone(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, out, _ = books("migrate", "books", "--from", "zone-a", "--to", "zone-z", "--check", "--json")
    new = [(finding["severity"], finding["subject"]) for finding in out["findings"] if finding["rule"] == "zone_known"]
    assert (code, new) == (0, [("warn", "zone-z")])
    code, out, _ = books("migrate", "books", "--from", "zone-a", "--to", "zone-a,zone-z", "--check", "--json")
    assert [finding["subject"] for finding in out["findings"] if finding["rule"] == "zone_known"] == ["zone-z"]


def test_cli_restart_refuses_unknown_node(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, error, _ = books("restart", "books", "--node", "books-ess-esn-1-1", "--node", "books-ess-esn-2", "--json")
    assert (code, error["value"]) == (2, "books-ess-esn-2")
    assert books("task", "list", "books", "--json")[1]["total"] == 0


@pytest.mark.asyncio(loop_scope="session")
async def test_css_restart_refuses_unknown_node(world: ApiProject) -> None:
    body = {"type": "node", "value": f"{world.cluster.nodes[0].id},typo"}
    response = await world.call("POST", world.get_cluster_path("/restart").replace("/v1.0/", "/v2.0/"), body=body)
    assert (response.status_code, "typo" in response.text) == (400, True)


def test_zone_differing_only_in_case_is_rejected_unless_configured(
    books: Callable[..., tuple[int, Any, str]], monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    args = ("migrate", "books", "--from", "zone-a", "--to", "Zone-A", "--check", "--json")
    code, out, _ = books(*args)
    assert (code, "zone-a" in out["message"]) == (4, True)
    assert out["message"] == wording
    monkeypatch.setenv("SHARDLIFT_ZONES", "Zone-A")
    code, out, _ = books(*args)
    assert (code, "zone_known" in str(out["findings"])) == (0, False)


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize(
    ("nodes", "chosen", "used", "together"),
    [
        (3, Strategy.AUTO, Strategy.DRAIN, 1),
        (3, Strategy.IN_PLACE, Strategy.IN_PLACE, 1),
        (6, Strategy.DRAIN, Strategy.DRAIN, 1),
        (6, Strategy.AUTO, Strategy.AUTO, 2),
    ],
)
async def test_batch_size_is_upper_bound_and_keeps_explicit_strategy(
    world: ApiProject, nodes: int, chosen: Strategy, used: Strategy, together: int
) -> None:
    groups, data = (NodeGroup(InstanceType.ESS, nodes),), Simulation(data_bytes=2**20, indices=1, speed=10_000)
    request = CreateClusterRequest(
        world.credentials.project_id, "many", OLD, groups, ("a", "b", "c"), "sim", chosen, simulation=data
    )
    world.cluster = await world.service.create_cluster(request)
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "agency": "a", "batch_size": 2}
    with structlog.testing.capture_logs() as logs:
        response = await world.call(
            "POST", world.get_cluster_path("/inst-type/all/image/upgrade"), body=body | {"indices_backup_check": False}
        )
    assert response.status_code == 200, response.text
    (task,) = (await world.service.list_tasks(world.cluster.id)).items
    assert (task.strategy, max(map(len, task.plan.batches))) == (used, together)
    warned = [line["reason"] for line in logs if line["log_level"] == "warning"]
    assert ["batch_size" in reason for reason in warned] == ([True] if together == 1 else [])


@pytest.mark.asyncio(loop_scope="session")
async def test_check_of_busy_cluster_includes_ok_and_findings_fields(world: ApiProject) -> None:
    await world.start_upgrade()
    upgrade, zones = {"image": NEW}, {"source": "az-a", "target": "az-c"}
    for path, body in {"checks": upgrade, "plan": upgrade, "restart/checks": {}, "migrate/checks": zones}.items():
        response = await world.call("POST", f"/api/v1/clusters/books/{path}", body=body)
        refusal = assert_error(response, 409, "CSS.0011")
        assert refusal["ok"] is False
        assert [(finding["rule"], finding["severity"]) for finding in refusal["findings"]] == [
            ("cluster_free", "block")
        ]
        error = deserialize_error(refusal)  # as the CLI prints it
        assert (error.exit_code, error.as_dict()["ok"], error.as_dict()["findings"]) == (5, False, refusal["findings"])


@pytest.mark.slow
def test_legacy_master_and_client_node_names_are_accepted(shardlift: Callable[..., tuple[int, Any, str]]) -> None:
    options = ("--image", OLD, "--driver", "sim", "--data", "1MiB", "--speed", "5000")
    assert shardlift("cluster", "create", "roles", *options, "--roles", "data=3,master=3,client=1")[0] == 0
    for kind, letters in (("master", "emn"), ("client", "ecn")):
        old = f"roles-ess-{kind}-{letters}-1-1"
        for args in (("restart", "roles", "--node", old), ("replace", "roles", old)):
            _, out, _ = shardlift(*args, "--check", "--json")
            assert [node["name"] for node in out["forecast"]["nodes"]] == [f"roles-ess-{kind}-esn-1-1"]
    assert shardlift("restart", "roles", "--node", "roles-ess-emn-1-1", "--check")[0] == 2


@pytest.mark.slow
def test_restart_check_works_without_ssh(shardlift: Callable[..., tuple[int, Any, str]]) -> None:
    cluster = RestCluster([RestNode(f"data-{at}") for at in range(3)])
    with serve_cluster(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        code, out, err = shardlift("restart", "prod", "--check", "--json")
        assert (code, out.get("ok")) == (0, True), err
        code, out, _ = shardlift("restart", "prod", "--json")
        assert (code, "--by-hand" in out["remedy"]) == (2, True)


@pytest.mark.slow
async def test_server_accepts_fault_injection_for_simulated_clusters(fast_home: Path) -> None:
    async with open_api(fast_home, key_rate_per_s=0) as api:
        world = await make_api_project(api)
        api.app = create_app_with_faults(world.service)
        body = {"cluster": world.cluster.id, "kind": "call", "call": "upgrade_detail", "status": 503}
        assert (await world.call("POST", "/api/v1/faults", body=body, token=True)).status_code == 201
        responses = [await world.call("GET", world.get_cluster_path("/upgrade/detail"), token=True) for _ in range(2)]
        assert [response.status_code for response in responses] == [503, 200]


def test_audit_record_includes_project_id(books: Callable[..., tuple[int, Any, str]]) -> None:
    project = books("project", "list", "--json")[1]["projects"][0]["project_id"]
    record = books("audit", "list", "--json")[1]["records"][0]
    assert (record["project_id"], record["signin"]) == (project, False)


@pytest.mark.slow
def test_emulator_fixture_accepts_deprecated_setting_names() -> None:
    with pytest.warns(DeprecationWarning, match="retention_lease_timeout_s"), emulator(lease_timeout_s=0):
        pass
    with pytest.warns(UserWarning, match="leese_s"), emulator(leese_s=1):
        pass


class LocalClusterServerStub:
    """A stub server that reports one cluster with real nodes and records the HTTP method of each request."""

    name = "a server"

    def __init__(self) -> None:
        self.methods: list[str] = []

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        self.methods.append(method)
        cluster = {"cluster_id": "c", "name": "real", "driver": "local", "busy_with": None, "nodes": [{}, {}, {}]}
        return 200, json.dumps(cluster).encode()

    def sleep(self, seconds: float) -> None:
        raise AssertionError


def test_noninteractive_delete_of_real_cluster_requires_yes_flag(
    shardlift: Callable[..., tuple[int, Any, str]],
    wording,
) -> None:
    server = LocalClusterServerStub()
    code, out, err = shardlift("cluster", "delete", "real", "--json", application=server)
    assert (code, out["error"], server.methods) == (2, "usage", ["GET"])
    assert "`shardlift cluster delete real --yes`" in out["remedy"]
    assert err == wording


def test_deleting_simulated_cluster_needs_no_confirmation(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, out, _ = books("cluster", "delete", "books", "--json")
    assert (code, out["deleted"], books("cluster", "list", "--json")[1]["total"]) == (0, True, 0)
