"""Tests for the upgrade path commands, using a simulated cluster."""

import io
import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

HOPS = ["opensearch:1.3.20", "opensearch:2.19.6", "opensearch:3.4.0"]


@pytest.fixture
def books(shardlift):
    """Return a CLI runner whose state directory has the simulated cluster `books`."""
    arguments = ("--image", "elasticsearch:6.8.23", "--driver", "sim", "--data", "10MiB", "--speed", "5000")
    assert shardlift("cluster", "create", "books", *arguments)[0] == 0
    return shardlift


def test_upgrade_path_requires_confirmation(books, wording) -> None:
    code, out, err = books("upgrade", "books", "--to", "opensearch:3.4.0")
    assert code == 3
    assert out.splitlines()[0] == wording
    assert out.split("\n\n")[1] == wording
    assert "`shardlift upgrade books --to opensearch:3.4.0 --yes`" in err
    assert books("task", "list", "books", "--json")[1] == {"total": 0, "tasks": []}

    code, document, _ = books("upgrade", "books", "--to", "opensearch:3.4.0", "--json")
    assert code == 3
    assert [hop["to"] for hop in document["route"]["hops"]] == HOPS
    assert document["remedy"].count("--yes") == 1

    code, document, err = books("upgrade", "books", "--to", "opensearch:3.4.0", "--yes", "--json", submit_only=True)
    assert code == 0
    assert [(hop["to"], hop["status"]) for hop in document["hops"]] == [
        (HOPS[0], "RUNNING"),
        (HOPS[1], "WAITING"),
        (HOPS[2], "WAITING"),
    ]
    assert "`shardlift route watch books`" in err
    assert err.splitlines()[-1] == wording
    (task,) = books("task", "list", "books", "--json")[1]["tasks"]
    assert task["task_id"] == document["hops"][0]["task_id"]
    assert task["route"] == {"route_id": document["route_id"], "hop": 1, "hops_total": 3}
    assert "1/3" in books("task", "list", "books")[1]
    assert f"`shardlift task watch {task['task_id']}`" in books("task", "list", "books")[2], (
        "no process is running the task"
    )
    assert "  shardlift route watch books\n" in books("task", "show", task["task_id"])[1]
    assert books("cluster", "show", "books", "--json")[1]["route"]["hop"] == 1
    assert [line for line in books("cluster", "show", "books")[1].splitlines() if "RUNNING" in line] == wording

    assert books("upgrade", "books", "--to", "opensearch:3.4.0", "--yes")[0] == 5
    assert books("upgrade", "books", "--to", "opensearch:3.4.0")[0] == 5, "no path is offered for a busy cluster"
    assert books("restart", "books", "--check")[0] == 5
    assert books("route", "abort", "books", "--json", submit_only=True)[1]["status"] == "ABORTED"
    assert books("task", "show", task["task_id"], "--json")[1]["aborting"] is True
    assert books("route", "resume", "books")[0] == 3
    code, ended, _ = books("route", "watch", "books", "--json")
    assert (code, ended["hops"][0]["status"]) == (1, "FAILED"), "the command waits for the aborted task to end"


def test_upgrade_path_includes_versions_from_via_option(books, tmp_path: Path, wording) -> None:
    args = ("check", "books", "--to", "opensearch:2.19.4", "--via", "elasticsearch:7.10.2", "--json")
    code, document, _ = books(*args, "--report", str(tmp_path / "report.html"))
    assert code == 3, "the target needs more than one hop"
    assert (
        next(finding["rule"] for finding in document["findings"] if finding["severity"] == "block")
        == "version_hop_allowed"
    )
    assert [hop["to"] for hop in document["route"]["hops"]] == ["elasticsearch:7.10.2", "opensearch:2.19.4"]
    assert document["route"]["hops"][1]["rebuild_first"] == [f"index-{at}" for at in range(1, 6)]
    assert document["route"]["ok"] is True
    page = (tmp_path / "report.html").read_text()
    assert re.findall(r"<li>(elasticsearch:7\.10\.2.*?)</li>", page, re.DOTALL)[0] == wording


def test_upgrade_path_prompts_for_confirmation_on_tty(books, monkeypatch, wording) -> None:
    class FakeTerminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr("shardlift.cli.commands.upgrade_start.is_interactive", lambda: True)
    for answer, started in (("n\n", 0), ("y\n", 1)):
        monkeypatch.setattr("sys.stdin", FakeTerminal(answer))
        code, _, err = books("upgrade", "books", "--to", "opensearch:3.4.0", submit_only=True)
        assert re.findall(r".*\[y/N\]", err) == wording
        assert code == (0 if started else 3)
        assert books("task", "list", "books", "--json")[1]["total"] == started


def test_missing_upgrade_path_is_reported(books, wording) -> None:
    code, document, _ = books("upgrade", "books", "--to", "opensearch:3.4.0", "--via", "opensearch:3.6.0", "--json")
    assert (code, document["error"]) == (3, "refused")
    assert "opensearch:3.6.0" in document["message"]
    assert document["message"] == wording
    assert books("route", "show", "books")[0] == 4


def test_watching_blocked_upgrade_path_shows_how_to_continue(books, wording) -> None:
    code, out, err = books("upgrade", "books", "--to", "opensearch:3.4.0", "--yes", "--watch")
    assert code == 1
    assert "index_compatible" in out
    assert "`shardlift route watch books`" in err.splitlines()[-1]
    shown = books("route", "show", "books")[1].splitlines()
    assert shown[0] == wording
    assert shown[2:4] == wording
    _, out, err = books("route", "abort", "books")
    assert out.splitlines()[0] == wording
    assert err == "", "no unfinished task remains"


@pytest.mark.long
def test_watching_blocked_upgrade_path_reruns_checks(books) -> None:
    assert books("upgrade", "books", "--to", "opensearch:2.19.4", "--yes", "--watch")[0] == 1
    assert books("reindex", "books", "--for", "opensearch:2.19.4", "--yes")[0] == 0
    code, path, err = books("route", "watch", "books", "--json")
    assert (code, path["status"]) == (0, "SUCCESS"), err
