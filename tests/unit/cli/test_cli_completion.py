"""Tests for shell completion of commands, options and cluster names."""

import json
import os
import re
import subprocess
import sys

import pytest

from shardlift.cli.completion.lookup import INDEX_FILE, print_completions
from shardlift.cli.main import run
from tests.support.tool_loader import load_tool


def split_completions(output: str) -> list[str]:
    """Return the parts of a response in a fixed order, because Typer has none for -h and --help."""
    return sorted(re.split(r"\n|\(\(|\)\)", output))


@pytest.fixture
def complete(monkeypatch, capsys, fast_home):
    """Return a function that gives the tab completions for a command line, after comparing the index with Typer."""
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    monkeypatch.delenv("SHARDLIFT_URL", raising=False)
    monkeypatch.setenv("COLUMNS", "10000")  # as the entry point does

    def complete_line(line: str, shell: str = "bash", *, is_indexed: bool = True) -> str:
        monkeypatch.setenv("_SHARDLIFT_COMPLETE", f"complete_{shell}")
        monkeypatch.setenv("COMP_WORDS", line)
        monkeypatch.setenv("COMP_CWORD", str(line.count(" ")))
        monkeypatch.setenv("_TYPER_COMPLETE_ARGS", line)
        monkeypatch.setenv("_TYPER_COMPLETE_FISH_ACTION", "get-args")
        with pytest.raises(SystemExit) as ended:
            run(())
        assert ended.value.code == 0
        from_typer = capsys.readouterr().out
        assert print_completions() == (0 if is_indexed else None), line
        monkeypatch.delenv("_SHARDLIFT_COMPLETE")
        if is_indexed:
            assert split_completions(capsys.readouterr().out) == split_completions(from_typer), line
        return from_typer

    return complete_line


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completes_commands_options_and_cluster_names(books, complete, shell):
    assert "cluster" in complete("shardlift cl", shell)
    assert "--canary" in complete("shardlift upgrade books --ca", shell)
    assert "books" in complete("shardlift upgrade b", shell)


def test_completion_does_not_write_files_or_contact_server(books, complete, fast_home, monkeypatch):
    def get_mtimes():
        return {path: path.stat().st_mtime_ns for path in fast_home.rglob("*")}

    before = get_mtimes()
    assert complete("shardlift cluster show ").split() == ["books"]
    assert get_mtimes() == before
    monkeypatch.setenv("SHARDLIFT_URL", "https://127.0.0.1:1")
    assert complete("shardlift cluster show ").split() == []


def test_completion_does_not_create_state_dir(complete, fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home / "none"))
    assert complete("shardlift cluster show ").split() == []
    assert not (fast_home / "none").exists()


@pytest.mark.slow
def test_completes_versions_and_snapshot_names(books, complete):
    assert books("snapshot", "create", "books", "--name", "nightly")[0] == 0
    assert complete("shardlift snapshot restore books n").split() == ["nightly"]
    assert complete("shardlift snapshot delete other ").split() == []
    offered = complete("shardlift upgrade books --to ").split()
    assert ("3.4.0" in offered, "8.19.21" in offered) == (True, False), (
        "only versions of the cluster's engine are offered"
    )
    assert "8.19.21" in complete("shardlift check other --to 8.").split()
    assert books("snapshot", "list", "books", "--json")[1]["snapshots"][0]["version"] == "2.19.4"
    assert " 2.19.4 " in books("snapshot", "list", "books")[1]


@pytest.mark.slow
def test_completion_index_is_up_to_date(monkeypatch):
    is_current = INDEX_FILE.read_text("utf-8") == load_tool("completion_index", monkeypatch).format_index()
    assert is_current, "run `make docs`"


@pytest.mark.long
@pytest.mark.slow
def test_index_agrees_with_typer_for_every_command_and_option(books, complete):
    for command, entry in json.loads(INDEX_FILE.read_text("utf-8")).items():
        for shell in ("bash", "zsh", "fish"):
            complete(f"{command} ", shell)
            complete(f"{command} -", shell)
        if not entry["commands"]:
            complete(f"{command} books ")
            for name, option in entry["options"].items():
                complete(f"{command} books {name} ")
                complete(f"{command} {name}{' 1' if 'values' in option else ''} -")


def test_unusual_lines_are_left_to_typer(books, complete):
    assert complete("shardlift upgrade books --strategy=dr", is_indexed=False).split() == ["drain"]
    assert complete("shardlift upgrade --window 'sat' b", is_indexed=False).split() == ["books"]
    assert complete("shardlift --url https://127.0.0.1:1 status b", is_indexed=False).split() == []
    assert complete("shardlift misspelled x", is_indexed=False).split() == []


@pytest.mark.slow
@pytest.mark.parametrize(("line", "expected"), [("help up", "upgrade"), ("upgrade b", "books")])
def test_completion_imports_neither_typer_nor_the_model(books, line: str, expected: str):
    request = {"_SHARDLIFT_COMPLETE": "complete_bash", "COMP_WORDS": f"shardlift {line}", "COMP_CWORD": "2"}
    command = [sys.executable, "-X", "importtime", "-m", "shardlift"]
    result = subprocess.run(command, env=os.environ | request, capture_output=True, text=True, check=True, timeout=100)
    assert result.stdout.split() == [expected]
    assert {"typer", "rich", "pydantic", "shardlift.model"}.isdisjoint(result.stderr.split())
