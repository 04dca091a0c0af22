"""Tests for `task rollback` and `task finalize` without a server, and for watching an automatic rollback."""

import io
import re
from collections.abc import Callable
from typing import Any

import pytest

from shardlift.errors import EngineError
from shardlift.hosts.protocol import RollbackDriver
from shardlift.simulator import snapshots
from shardlift.simulator.driver import SimDriver
from tests.support.terminal import parse_log_lines

pytestmark = pytest.mark.slow

Call = Callable[..., tuple[int, Any, str]]
UPGRADE = ("upgrade", "shop", "--to", "3.4", "--downtime", "--watch")


@pytest.fixture
def shop(shardlift: Call) -> Call:
    options = "--image opensearch:2.19.4 --driver sim --nodes 1 --data 1MiB --indices 1 --speed 5000"
    assert shardlift("cluster", "create", "shop", *options.split())[0] == 0
    return shardlift


def test_rollback_requires_confirmation(shop: Call, monkeypatch: pytest.MonkeyPatch, wording) -> None:
    assert shop(*UPGRADE)[0] == 0
    code, out, err = shop("task", "rollback", "shop")
    assert (code, out, err.count("error:")) == (2, "", 1)
    assert err == wording
    assert "`shardlift task rollback shop --yes`" in err

    monkeypatch.setattr("shardlift.cli.display.prompts.is_interactive", lambda: True)
    monkeypatch.setattr("sys.stdin", io.StringIO("y\nshop\n"))
    code, _, err = shop("task", "rollback", "shop")
    assert code == 2
    assert re.sub(r"\d+ \w{3} \d{4}", "<date>", err) == wording
    code, _, err = shop("task", "rollback", "shop", "--watch")
    assert code == 0, err
    assert parse_log_lines(err)[-1].partition(":")[0] == wording  # the duration follows the colon
    assert shop("task", "list", "shop")[1].splitlines()[-1].split("  ")[-1] == wording
    code, refused, _ = shop("task", "rollback", "shop", "--yes", "--json")
    assert (code, refused["message"]) == (3, wording)


def test_status_offers_rollback_until_upgrade_is_finalized(shop: Call) -> None:
    assert shop(*UPGRADE)[0] == 0
    assert {"  shardlift task finalize shop", "  shardlift task rollback shop"} < {
        *shop("status", "shop")[1].splitlines()
    }
    rollback_data = shop("cluster", "show", "shop", "--json")[1]["kept"]
    code, done, _ = shop("task", "finalize", "shop", "--json")
    assert (code, done["kept"], done["left"]) == (0, rollback_data, [])
    assert "rollback" not in shop("status", "shop")[1]


def test_watch_follows_automatic_rollback_and_exits_with_failure(shop: Call, wording) -> None:
    assert shop("fault", "add", "shop", "step", "--order", "9", "--message", "no such plugin")[0] == 0
    code, task, err = shop(*UPGRADE, "--json")
    assert (code, task["kind"], task["status"]) == (1, "UPGRADING", "FAILED")
    assert "2.19.4" in parse_log_lines(err)[-1]
    assert parse_log_lines(err)[-1] == wording
    assert ("no such plugin" in err, "task retry" in err) == (True, False)


@pytest.mark.parametrize("option", ["--rehearse", "--watch", "--no-rehearse"])
def test_inconclusive_rollback_rehearsal_is_reported(
    shop: Call, monkeypatch: pytest.MonkeyPatch, option: str, wording
) -> None:
    assert shop(*UPGRADE)[0] == 0
    monkeypatch.setattr(SimDriver, "rehearse_rollback", RollbackDriver.rehearse_rollback)
    code, out, err = shop("task", "rollback", "shop", "--yes", option, submit_only=option != "--watch")
    warnings = [line for line in (out + err).splitlines() if "opensearch:2.19.4" in line and "shop-ess-esn-1-1" in line]
    assert (code, bool(warnings)) == (0, option != "--no-rehearse")
    assert warnings == wording


def test_rollback_fails_if_repository_is_not_rotated(shop: Call, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_archive(world: Any, name: str, definition: Any) -> None:
        if name != "shardlift":
            raise EngineError("no space left on device", status=500)
        register(world, name, definition)

    assert shop(*UPGRADE)[0] == 0
    assert shop("snapshot", "create", "shop")[0] == 0
    with monkeypatch.context() as patch:
        register = snapshots.register_repository
        patch.setattr(snapshots, "register_repository", refuse_archive)
        code, _, err = shop("task", "rollback", "shop", "--yes")
    assert (code, "shardlift snapshot rotate shop" in err) == (1, True)
    assert shop("status", "shop", "--json")[1]["summary"]["state"] == "needs_operator"
    assert shop("snapshot", "create", "shop")[0] != 0
    assert shop("snapshot", "rotate", "shop")[0] == 0
    assert shop("snapshot", "create", "shop", "--name", "safe")[0] == 0


def test_snapshot_from_before_upgrade_is_listed_and_restored_after_rollback(shop: Call) -> None:
    assert shop("snapshot", "create", "shop", "--name", "before")[0] == 0
    assert shop(*UPGRADE, "--no-snapshot")[0] == 0
    assert shop("snapshot", "create", "shop", "--name", "discarded")[0] == 0
    assert shop("task", "rollback", "shop", "--yes")[0] == 0
    (listed,) = shop("snapshot", "list", "shop", "--json")[1]["snapshots"]
    assert shop("snapshot", "restore", "shop", listed["snapshot_id"], "--rename", "old-*")[0] == 0
