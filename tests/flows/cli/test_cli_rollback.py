"""Tests for `task rollback` and `task finalize` without a server, and for watching an automatic rollback."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any

import pytest

from shardlift.hosts.protocol import RollbackDriver
from shardlift.simulator.driver import SimDriver
from tests.support.terminal import parse_log_lines

Call = Callable[..., tuple[int, Any, str]]
UPGRADE = ("upgrade", "shop", "--to", "3.4", "--downtime", "--watch")


@pytest.fixture
def shop(shardlift: Call) -> Call:
    options = "--image opensearch:2.19.4 --driver sim --nodes 1 --data 1MiB --indices 1 --speed 5000"
    assert shardlift("cluster", "create", "shop", *options.split())[0] == 0
    return shardlift


def test_rollback_requires_confirmation(shop: Call, monkeypatch: pytest.MonkeyPatch) -> None:
    assert shop(*UPGRADE)[0] == 0
    code, out, err = shop("task", "rollback", "shop")
    assert (code, out, err.count("error:")) == (2, "", 1)
    assert "passwords" in err
    assert "`shardlift task rollback shop --yes`" in err

    monkeypatch.setattr("shardlift.cli.display.prompts.is_interactive", lambda: True)
    monkeypatch.setattr("sys.stdin", io.StringIO("y\nshop\n"))
    code, _, err = shop("task", "rollback", "shop")
    assert (code, "will be lost" in err, "own account" in err, "nothing was changed" in err) == (2, True, True, True)
    code, _, err = shop("task", "rollback", "shop", "--watch")
    assert code == 0, err
    assert parse_log_lines(err)[-1].startswith("shop was rolled back to OpenSearch 2.19.4")
    assert shop("task", "list", "shop")[1].splitlines()[-1].endswith("rolled back")
    code, refused, _ = shop("task", "rollback", "shop", "--yes", "--json")
    assert (code, "has already been rolled back" in refused["message"]) == (3, True)


def test_status_offers_rollback_until_upgrade_is_finalized(shop: Call) -> None:
    assert shop(*UPGRADE)[0] == 0
    assert {"  shardlift task finalize shop", "  shardlift task rollback shop"} < {
        *shop("status", "shop")[1].splitlines()
    }
    kept = shop("cluster", "show", "shop", "--json")[1]["kept"]
    code, done, _ = shop("task", "finalize", "shop", "--json")
    assert (code, done["kept"], done["left"]) == (0, kept, [])
    assert "rollback" not in shop("status", "shop")[1]


def test_watch_follows_automatic_rollback_and_exits_with_failure(shop: Call) -> None:
    assert shop("fault", "add", "shop", "step", "--order", "9", "--message", "no such plugin")[0] == 0
    code, task, err = shop(*UPGRADE, "--json")
    assert (code, task["kind"], task["status"]) == (1, "UPGRADING", "FAILED")
    assert "was rolled back to 2.19.4 automatically" in err
    assert parse_log_lines(err)[-1].endswith("failed, and was rolled back to 2.19.4 automatically.")
    assert ("no such plugin" in err, "task retry" in err) == (True, False)


@pytest.mark.parametrize("option", ["--rehearse", "--watch", "--no-rehearse"])
def test_inconclusive_rollback_rehearsal_is_reported(shop: Call, monkeypatch: pytest.MonkeyPatch, option: str) -> None:
    assert shop(*UPGRADE)[0] == 0
    monkeypatch.setattr(SimDriver, "rehearse_rollback", RollbackDriver.rehearse_rollback)
    code, out, err = shop("task", "rollback", "shop", "--yes", option)
    assert (code, "could not verify" in out + err) == (0, option != "--no-rehearse")
