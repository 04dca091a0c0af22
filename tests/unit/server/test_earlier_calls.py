"""Backward compatibility tests for requests that earlier releases accepted.

The emulator still rejects the requests that CSS rejects.
"""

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
from shardlift.errors import error_of
from shardlift.model import InstanceType, Simulation, Strategy, WaitKind
from shardlift.model.requests import CreateCluster, NodeGroup
from shardlift.store.codec import wait_from
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_world import NEW, OLD, World, make_world
from tests.support.clusters.rest_cluster import Member, RestCluster, serving

PATCH = "opensearch:2.19.5"


@contextmanager
def emulated(world: World) -> Iterator[None]:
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


def test_a_new_zone_is_a_finding(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, out, _ = books("migrate", "books", "--from", "zone-a", "--to", "zone-z", "--check", "--json")
    new = [(one["severity"], one["subject"]) for one in out["findings"] if one["rule"] == "zone_known"]
    assert (code, new) == (0, [("warn", "zone-z")])
    code, out, _ = books("migrate", "books", "--from", "zone-a", "--to", "zone-a,zone-z", "--check", "--json")
    assert [one["subject"] for one in out["findings"] if one["rule"] == "zone_known"] == ["zone-z"]


def test_a_restart_skips_an_unknown_node_and_warns(books: Callable[..., tuple[int, Any, str]]) -> None:
    words = ("restart", "books", "--node", "books-ess-esn-1-1,books-ess-esn-2", "--json")
    code, out, _ = books(*words, "--check")
    assert (code, [one["subject"] for one in out["findings"] if one["rule"] == "names_known"]) == (
        0,
        ["books-ess-esn-2"],
    )
    code, out, err = books(*words)
    assert (code, out["batches"], err.count("warning")) == (0, [["books-ess-esn-1-1"]], 1)
    assert "warning: cluster books has no node 'books-ess-esn-2', so the restart skips it; did you mean books-" in err


@pytest.mark.asyncio(loop_scope="session")
async def test_a_restart_through_css_skips_an_unknown_node_and_warns(world: World) -> None:
    body = {"type": "node", "value": f"{world.cluster.nodes[0].id},typo"}
    with structlog.testing.capture_logs() as logs:
        answer = await world.call("POST", world.path("/restart").replace("/v1.0/", "/v2.0/"), body=body)
    assert answer.status_code == 200, answer.text
    assert "unknown_name" in [line["event"] for line in logs]


def test_a_zone_in_another_case_is_a_mistake_unless_the_setting_names_it(
    books: Callable[..., tuple[int, Any, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    words = ("migrate", "books", "--from", "zone-a", "--to", "Zone-A", "--check", "--json")
    code, out, _ = books(*words)
    assert (code, out.get("message")) == (4, "there is no zone Zone-A, but there is a zone zone-a")
    monkeypatch.setenv("SHARDLIFT_ZONES", "Zone-A")
    code, out, _ = books(*words)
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
async def test_a_batch_size_is_an_upper_bound_and_keeps_a_chosen_strategy(
    world: World, nodes: int, chosen: Strategy, used: Strategy, together: int
) -> None:
    groups, data = (NodeGroup(InstanceType.ESS, nodes),), Simulation(data_bytes=2**20, indices=1, speed=10_000)
    asked = CreateCluster(world.mine.project_id, "many", OLD, groups, ("a", "b", "c"), "sim", chosen, simulation=data)
    world.cluster = await world.service.create_cluster(asked)
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "agency": "a", "batch_size": 2}
    with structlog.testing.capture_logs() as logs:
        answer = await world.call(
            "POST", world.path("/inst-type/all/image/upgrade"), body=body | {"indices_backup_check": False}
        )
    assert answer.status_code == 200, answer.text
    (task,) = (await world.service.tasks(world.cluster.id)).items
    assert (task.strategy, max(map(len, task.plan.batches))) == (used, together)
    warned = [line["reason"] for line in logs if line["log_level"] == "warning"]
    assert ["batch_size is 2" in reason for reason in warned] == ([True] if together == 1 else [])


@pytest.mark.asyncio(loop_scope="session")
async def test_the_check_of_a_busy_cluster_has_ok_and_findings(world: World) -> None:
    await world.upgrade()
    upgrade, zones = {"image": NEW}, {"source": "az-a", "target": "az-c"}
    for path, body in {"checks": upgrade, "plan": upgrade, "restart/checks": {}, "migrate/checks": zones}.items():
        answer = await world.call("POST", f"/api/v1/clusters/books/{path}", body=body)
        found = assert_error(answer, 409, "CSS.0011")
        assert found["ok"] is False
        assert [(one["rule"], one["severity"]) for one in found["findings"]] == [("cluster_free", "block")]
        error = error_of(found)  # as the CLI prints it
        assert (error.exit_code, error.as_dict()["ok"], error.as_dict()["findings"]) == (5, False, found["findings"])


def test_masters_and_clients_answer_to_their_earlier_names(shardlift: Callable[..., tuple[int, Any, str]]) -> None:
    options = ("--image", OLD, "--driver", "sim", "--data", "1MiB", "--speed", "5000")
    assert shardlift("cluster", "create", "roles", *options, "--roles", "data=3,master=3,client=1")[0] == 0
    for kind, letters in (("master", "emn"), ("client", "ecn")):
        old = f"roles-ess-{kind}-{letters}-1-1"
        for words in (("restart", "roles", "--node", old), ("replace", "roles", old)):
            _, out, _ = shardlift(*words, "--check", "--json")
            assert [one["name"] for one in out["forecast"]["nodes"]] == [f"roles-ess-{kind}-esn-1-1"]
    assert shardlift("restart", "roles", "--node", "roles-ess-emn-1-1", "--check")[0] == 2


def test_a_restart_without_ssh_can_be_checked(shardlift: Callable[..., tuple[int, Any, str]]) -> None:
    cluster = RestCluster([Member(f"data-{at}") for at in range(3)])
    with serving(cluster) as url:
        cluster.http_address = url.removeprefix("http://")
        assert shardlift("cluster", "adopt", "prod", url)[0] == 0
        code, out, err = shardlift("restart", "prod", "--check", "--json")
        assert (code, out.get("ok")) == (0, True), err
        code, out, _ = shardlift("restart", "prod", "--json")
        assert (code, "--by-hand" in out["remedy"]) == (2, True)


@pytest.mark.parametrize(
    ("stored", "kind", "shown"),
    [
        (
            "its maintenance window (...), which opens at 01:00 UTC; to go on before that, `shardlift task policy t1 --no-windows`",  # noqa: E501
            WaitKind.WINDOW,
            "which opens at 01:00 UTC; you can run `shardlift task policy t1 --no-windows`",
        ),
        (
            "it is paused: `shardlift task resume t1` lets it go on",
            WaitKind.PAUSE,
            "an operator to resume it; you can run `shardlift task resume t1`",
        ),
        (
            "paused by its gates, closed (gate_heap: n1: 91 %): put right what loads the cluster, then `shardlift task resume t1`",  # noqa: E501
            WaitKind.PAUSE,
            "its gates were closed (gate_heap: n1: 91 %); you can run `shardlift task resume t1`",
        ),
        ("something else", WaitKind.OTHER, "something else"),
    ],
)
def test_a_wait_that_was_stored_as_text_has_its_kind_and_actions(stored: str, kind: WaitKind, shown: str) -> None:
    waits = wait_from(stored, None)
    assert waits is not None
    assert (waits.kind, str(waits).endswith(shown)) == (kind, True), str(waits)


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
    with pytest.warns(UserWarning, match="unknown setting leese_s"), emulator(leese_s=1):
        pass


class RealCluster:
    """A stub server that reports one cluster with real nodes and records the HTTP method of each request."""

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
