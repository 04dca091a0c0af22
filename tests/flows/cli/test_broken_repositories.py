"""A command exits with code 0 only if the repositories that worked before still work."""

import io
from unittest.mock import AsyncMock

import pytest

from shardlift.errors import EngineError
from shardlift.simulator import snapshots
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.engine import SimEngine

pytestmark = pytest.mark.slow

UPGRADE = ("upgrade", "shop", "--to", "3.4", "--watch")


@pytest.fixture
def shop(shardlift):
    options = "--image opensearch:2.19.4 --driver sim --data 1MiB --indices 1 --speed 5000"
    assert shardlift("cluster", "create", "shop", *options.split())[0] == 0
    return shardlift


@pytest.fixture
def failing_versions(monkeypatch) -> set[str]:
    """The versions on which the repository fails verification."""
    versions = {"3.4.0"}

    def verify(world) -> str:
        return "no S3 client" if any(str(node.version) in versions for node in world.nodes.values()) else ""

    monkeypatch.setattr(snapshots, "verify_repository", verify)
    return versions


def get_state(shop) -> str:
    return shop("status", "shop", "--json")[1]["summary"]["state"]


def test_repository_that_fails_on_the_new_version_needs_an_operator_until_it_works(shop, failing_versions, wording):
    code, task, _ = shop(*UPGRADE, "--json")
    assert (code, task["status"]) == (1, "SUCCESS")
    assert task["broken"] == ["repository shardlift fails verification: no S3 client"]
    summary = shop("status", "shop", "--json")[1]["summary"]
    assert summary["state"] == "needs_operator"
    assert [summary["sentence"], *(step["text"] for step in summary["steps"])] == wording
    assert shop(*UPGRADE, "--if-needed")[0] == 1
    failing_versions.clear()
    assert get_state(shop) != "needs_operator"
    assert shop(*UPGRADE, "--if-needed")[0] == 0


def test_repository_that_the_account_may_not_verify_counts_as_repaired_once_it_is_listed(shop, monkeypatch):
    listing, is_repaired = SimEngine.list_snapshots, False

    async def list_snapshots(engine, *arguments):
        if not is_repaired and any(str(node.version) == "3.4.0" for node in await engine.fetch_nodes()):
            raise EngineError("repository_exception", status=500)
        return await listing(engine, *arguments)

    monkeypatch.setattr(SimEngine, "list_snapshots", list_snapshots)
    monkeypatch.setattr(SimEngine, "verify_repository", AsyncMock(side_effect=EngineError("denied", status=403)))
    assert shop("snapshot", "create", "shop", "--name", "first")[0] == 0
    assert shop(*UPGRADE, "--no-snapshot")[0] == 1
    is_repaired = True
    assert get_state(shop) != "needs_operator"


@pytest.mark.usefixtures("failing_versions")
def test_canary_that_breaks_the_repository_stops_a_pipeline(shop):
    assert shop(*UPGRADE, "--canary", "--until", "approval")[0] == 1


@pytest.mark.usefixtures("failing_versions")
def test_last_hop_that_breaks_the_repository_fails_the_command(shop):
    code, path, _ = shop(*UPGRADE, "--via", "opensearch:3.3.2", "--yes", "--json")
    assert (code, path["status"]) == (1, "SUCCESS")


def test_lost_snapshots_are_reported_until_a_new_one_exists(shop, monkeypatch):
    switch_image = SimDriver.switch_image

    async def switch_and_lose_snapshots(driver, node, *arguments, **options):
        driver._get_world(node).snapshots.clear()
        return await switch_image(driver, node, *arguments, **options)

    monkeypatch.setattr(SimDriver, "switch_image", switch_and_lose_snapshots)
    code, task, _ = shop(*UPGRADE, "--downtime", "--json")
    assert (code, task["broken"]) == (1, ["repository shardlift no longer has any of its snapshots"])
    assert get_state(shop) == "needs_operator"
    assert shop("snapshot", "create", "shop")[0] == 0
    assert get_state(shop) != "needs_operator"


def test_finalize_asks_only_if_it_deletes_the_last_way_back(shop, monkeypatch):
    monkeypatch.setattr("shardlift.cli.commands.rollback.is_interactive", lambda: True)
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert shop("upgrade", "shop", "--to", "3.3.2", "--downtime", "--watch")[0] == 0
    assert shop("task", "finalize", "shop")[0] == 0
    (snapshot,) = shop("snapshot", "list", "shop", "--json")[1]["snapshots"]
    assert shop("snapshot", "delete", "shop", snapshot["name"])[0] == 0
    assert shop(*UPGRADE, "--downtime", "--no-snapshot")[0] == 0
    code, _, err = shop("task", "finalize", "shop")
    assert (code, "The rollback data is the last way back" in err) == (2, True)
    assert shop("task", "finalize", "shop", "--json")[0] == 0
