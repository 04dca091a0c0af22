"""Tests that a command without a server or --watch runs the task that it starts."""

import pytest

pytestmark = pytest.mark.slow

TO = ("--to", "3.4")


def create_cluster(shardlift, name: str) -> None:
    options = "--image opensearch:2.19.4 --driver sim --data 1MiB --indices 1 --speed 5000"
    assert shardlift("cluster", "create", name, *options.split())[0] == 0


@pytest.fixture
def shop(shardlift):
    create_cluster(shardlift, "shop")
    return shardlift


def list_tasks(shardlift, name: str = "shop") -> list[tuple[str, str]]:
    return [(task["kind"], task["status"]) for task in shardlift("task", "list", name, "--json")[1]["tasks"]]


@pytest.mark.parametrize(
    ("words", "kind"),
    [
        (("upgrade", "shop", *TO), "UPGRADING"),
        (("upgrade", "shop", *TO, "--snapshot"), "UPGRADING"),
        (("upgrade", "shop", *TO, "--if-needed"), "UPGRADING"),
        (("restart", "shop"), "REBOOTING"),
    ],
)
def test_command_runs_its_task_to_the_end(shop, words: tuple[str, ...], kind: str) -> None:
    assert shop(*words)[0] == 0
    assert list_tasks(shop) == [(kind, "SUCCESS")]


def test_failed_task_fails_the_command(shop) -> None:
    assert shop("fault", "add", "shop", "no-start", "--node", "1")[0] == 0
    assert shop("upgrade", "shop", *TO)[0] == 1


def test_command_ends_at_canary_and_approval_returns_at_once(shop) -> None:
    code, task, _ = shop("upgrade", "shop", *TO, "--canary", "--json")
    assert (code, task["waits"]["kind"]) == (0, "approval")
    code, _, err = shop("task", "approve", "shop")
    assert (code, list_tasks(shop)) == (0, [("UPGRADING", "RUNNING")])
    assert "no server is running" in err


def test_command_ends_at_first_manual_step(shop) -> None:
    code, task, err = shop("upgrade", "shop", *TO, "--by-hand", "--json")
    assert (code, task["waits"]["kind"]) == (0, "host")
    assert "shardlift task watch" in err


@pytest.mark.parametrize("words", [("task", "abort"), ("task", "reject"), ("route", "abort")])
def test_command_reverts_canary(shop, words: tuple[str, str]) -> None:
    assert shop("upgrade", "shop", *TO, "--canary", "--via", "3.3.2", "--yes")[0] == 0
    assert shop(*words, "shop")[0] == 0
    assert list_tasks(shop) == [("REJECTING", "SUCCESS"), ("UPGRADING", "FAILED")]


def test_abort_fails_if_rejection_fails(shop) -> None:
    assert shop("upgrade", "shop", *TO, "--canary")[0] == 0
    assert shop("fault", "add", "shop", "step", "--order", "6")[0] == 0
    assert shop("task", "abort", "shop")[0] == 1


def test_abort_names_canceled_upgrades(shop) -> None:
    create_cluster(shop, "prod")
    assert shop("upgrade", "shop", "prod", *TO, "--canary")[0] == 0
    code, _, err = shop("task", "abort", "shop")
    assert (code, "this also cancels the upgrade of prod" in err) == (0, True)
    assert shop("route", "show", "prod", "--json")[1]["status"] == "ABORTED"
