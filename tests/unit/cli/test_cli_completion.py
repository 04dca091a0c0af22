"""Tests for shell completion of commands, options and cluster names."""

from __future__ import annotations

import pytest

from shardlift.cli.main import run


@pytest.fixture
def complete(monkeypatch, capsys, fast_home):
    """Return a function that gives the shell's tab completions for a command line."""
    monkeypatch.setenv("SHARDLIFT_HOME", str(fast_home))
    monkeypatch.delenv("SHARDLIFT_URL", raising=False)

    def complete_line(line: str, shell: str = "bash") -> str:
        monkeypatch.setenv("_SHARDLIFT_COMPLETE", f"complete_{shell}")
        monkeypatch.setenv("COMP_WORDS", line)
        monkeypatch.setenv("COMP_CWORD", str(line.count(" ")))
        monkeypatch.setenv("_TYPER_COMPLETE_ARGS", line)
        monkeypatch.setenv("_TYPER_COMPLETE_FISH_ACTION", "get-args")
        with pytest.raises(SystemExit) as ended:
            run(())
        assert ended.value.code == 0
        monkeypatch.delenv("_SHARDLIFT_COMPLETE")
        return capsys.readouterr().out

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
