"""Tests that a prompt confirms only the old indices that it has listed."""

import io
from pathlib import Path

import pytest

from tests.support.cli_process import run_cli_command

pytestmark = [pytest.mark.slow, pytest.mark.long]

TARGET = "opensearch:3.4.0"


@pytest.fixture
def books(shardlift, fast_home: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a CLI runner for the cluster `books`, in which another old index is restored during a prompt."""

    class RestoringTerminal(io.StringIO):
        def readline(self, *_: object) -> str:
            run_cli_command(
                fast_home, "snapshot", "restore", "books", "weekly", "--indices", "index-1", "--rename", "late-*"
            )
            return "y\n"

    simulation = ("--driver", "sim", "--data", "1MiB", "--speed", "5000")
    assert shardlift("cluster", "create", "books", "--image", "opensearch:1.3.20", *simulation)[0] == 0
    assert shardlift("cluster", "create", "films", "--image", "opensearch:2.19.4", *simulation)[0] == 0
    assert shardlift("snapshot", "create", "books", "--name", "weekly")[0] == 0
    assert shardlift("upgrade", "books", "--to", "opensearch:2.19.4", "--yes", "--watch")[0] == 0
    for module in ("display.prompts", "commands.upgrade_start", "commands.groups"):
        monkeypatch.setattr(f"shardlift.cli.{module}.is_interactive", lambda: True)
    monkeypatch.setattr("sys.stdin", RestoringTerminal())
    return shardlift


def list_old_indices(books) -> list[str]:
    plan = books("reindex", "books", "--for", TARGET, "--check", "--json")[1]
    return [rebuild["index"] for rebuild in plan["rebuilds"]]


def test_reindex_is_refused(books) -> None:
    code, _, err = books("reindex", "books", "--for", TARGET)
    assert (code, "late-index-1" in err) == (3, True)
    assert len(list_old_indices(books)) == 6


@pytest.mark.parametrize("clusters", [["books"], ["books", "films"]], ids=["path", "group"])
def test_upgrade_waits_before_the_unlisted_index(books, clusters: list[str]) -> None:
    assert books("upgrade", *clusters, "--to", TARGET, "--reindex", "--watch")[0] == 1
    assert list_old_indices(books) == ["late-index-1"]
    assert books("reindex", "books", "--for", TARGET, "--yes")[0] == 0
    assert books("route", "watch", "books")[0] == 0
