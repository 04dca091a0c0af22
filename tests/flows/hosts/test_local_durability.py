"""Tests that the changes to a local node's directory are on disk before their records are."""

import subprocess
from pathlib import Path

import pytest

from shardlift.hosts.agent.node import assemble_script
from shardlift.hosts.local.local_host import PARTS

# Functions replace the programs, and the node's owner is the test's user.
STUBS = """
sync() { printf 'flushed %s\\n' "$@" >>"$node/../events"; }
mv() { command mv "$@" && echo "moved $*" >>"$node/../events"; }
become() { user=$(id -u) identity=; }
"""


@pytest.fixture
def node(tmp_path: Path) -> Path:
    for name in ("run", "data/nodes", "config"):
        (tmp_path / "node" / name).mkdir(parents=True)
    return tmp_path / "node"


def run_agent(*arguments: str | Path, stubs: str = "") -> str:
    """Run a verb of a local node's agent, and return its error output."""
    script = assemble_script(*PARTS).decode().replace('\nmain "$@"', f'{STUBS}{stubs}\nmain "$@"')
    return subprocess.run(["sh", "-c", script, "agent", *arguments], capture_output=True, text=True, check=False).stderr


def list_events(node: Path) -> list[str]:
    return [line.rstrip("/") for line in node.with_name("events").read_text().splitlines()]


def test_link_to_new_engine_is_flushed(node: Path) -> None:
    assert run_agent("switch", "k1", node, "/engines/new", "false") == ""
    assert list_events(node) == [f"moved -f {node}/run/engine {node}", f"flushed {node}"]


def test_emptied_data_directory_is_on_disk_before_its_marker(node: Path) -> None:
    assert run_agent("switch", "k1", node, "/engines/new", "true") == ""
    events = list_events(node)
    marker = events.index(f"flushed {node}/backups/k1.fresh_data_for.new")
    assert {f"flushed {node}", f"flushed {node}/data"} <= {*events[1:marker]}
    assert f"flushed {node}/backups" in events[marker:]


def test_both_nodes_are_on_disk_before_a_handover_is_recorded(node: Path) -> None:
    (spare := node.with_name("spare")).mkdir()
    (node / "data").rename(spare / "data")
    assert run_agent("take", "k1", node, spare) == ""
    events = list_events(node)
    marker = events.index(f"flushed {node}/backups/k1.data_taken_for.new")
    assert {f"flushed {node}", f"flushed {spare}"} <= {*events[1:marker]}


def test_full_disk_is_named(node: Path) -> None:
    (node / "host.log").symlink_to("/dev/full")
    full_df = "df() { echo; echo /dev/loop0 90000 90000 0 100% /home; }"
    assert "the disk at /home is full" in run_agent("switch", "k1", node, "/engines/new", "false", stubs=full_df)
