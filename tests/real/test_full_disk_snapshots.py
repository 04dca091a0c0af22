"""Tests on a real node with a small disk that a snapshot neither fills it, nor is skipped when it fails."""

import json
import os
import secrets
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.support import needs
from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir, create_engine_state_dir
from tests.support.engine.rollback_node import NEW, OLD, Node

pytestmark = pytest.mark.timeout(1800)

_DISK_MIB = 600
_ROOM_MIB = 130  # below the high watermark
_MIB = 2**20
_DOCUMENTS, _DOCUMENT_BYTES = 200, _MIB


def run_command(home: Path, line: str) -> tuple[int, str]:
    environment = os.environ | {"SHARDLIFT_HOME": str(home)}
    argv = [sys.executable, "-m", "shardlift", *line.split()]
    result = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False, timeout=600)
    print(f"$ shardlift {line}", result.stdout + result.stderr, sep="\n")
    return result.returncode, " ".join((result.stdout + result.stderr).split())


@pytest.fixture
def node() -> Iterator[Node]:
    """A node whose data and repository share a small file system. The snapshot is larger than the room."""
    needs.require_root()
    with create_engine_state_dir() as home:
        clone_images_dir(home, OLD, NEW)
        (disk := home / "nodes").mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_DISK_MIB}m,mode=755", "tmpfs", disk], check=True)
        try:
            created = run_cli_command(home, "cluster", "create", "small", "--image", OLD, "--nodes", "1", "--json")
            with httpx.Client(base_url=json.loads(created)["nodes"][0]["url"], timeout=150) as client:
                yield Node(home, client)
        finally:
            run_command(home, "cluster delete small --yes")
            subprocess.run(["umount", "--lazy", disk], check=True)


def fill_disk(node: Node) -> None:
    no_merges = {"merge.policy.segments_per_tier": 100, "merge.policy.max_merge_at_once": 100}  # they need room too
    body = {"settings": {"number_of_replicas": 0, **no_merges}, "mappings": {"enabled": False}}
    node.client.put("/books", json=body).raise_for_status()
    for number in range(_DOCUMENTS):
        document = {"noise": secrets.token_urlsafe(_DOCUMENT_BYTES * 3 // 4)}
        node.client.put(f"/books/_doc/{number}", json=document).raise_for_status()
        if number % 25 == 24:
            node.client.post("/books/_flush").raise_for_status()
    usage = shutil.disk_usage(node.home / "nodes")
    (node.home / "nodes" / "other-files").write_bytes(bytes(usage.free - usage.total // 10 - _ROOM_MIB * _MIB))


@contextmanager
def write_and_watch(node: Node) -> Iterator[None]:
    """Assert that no write fails, that the disk stays below the high watermark, and that it has its room back."""
    disk, statuses, used, done = node.home / "nodes", [], [], threading.Event()
    before = shutil.disk_usage(disk)

    def write() -> None:
        while not done.wait(0.05):
            statuses.append(node.client.post("/books/_doc", json={"text": "new"}).status_code)
            used.append(shutil.disk_usage(disk).used)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    print(f"used before: {before.used // _MIB} MiB, at most: {max(used) // _MIB}, after: {used[-1] // _MIB}")
    assert set(statuses) == {201}
    assert max(used) < 0.9 * before.total
    assert shutil.disk_usage(disk).used < before.used + 5 * _MIB


def find_repository(node: Node) -> Path:
    (repository,) = (node.home / "nodes").glob("*/snapshots")
    return repository


@pytest.mark.long
def test_with_host_access_a_snapshot_that_cannot_fit_is_refused_or_omitted(node: Node) -> None:
    fill_disk(node)
    with write_and_watch(node):
        code, output = run_command(node.home, f"upgrade small --to {NEW} --downtime --snapshot")
        assert (code, "the snapshot must copy at least" in output) == (3, True)
        assert run_command(node.home, "snapshot create small")[0] == 3
    code, output = run_command(node.home, f"upgrade small --to {NEW} --downtime")
    assert (code, "starts without a new snapshot" in output) == (0, True)
    assert list(find_repository(node).rglob("__*")) == []
    assert "the last way back" in run_command(node.home, "task finalize small")[1]


@pytest.mark.long_cases("manual")
@pytest.mark.parametrize(
    "command", [f"upgrade small --to {NEW} --downtime --by-hand", "snapshot create small"], ids=["upgrade", "manual"]
)
def test_without_host_access_the_snapshot_is_canceled_in_time(node: Node, tmp_path: Path, command: str) -> None:
    fill_disk(node)
    definition = {"type": "fs", "settings": {"location": str(find_repository(node))}}
    node.client.put("/_snapshot/backups", json=definition).raise_for_status()
    assert run_command(tmp_path, f"cluster adopt small {node.client.base_url}")[0] == 0
    with write_and_watch(node):
        code, output = run_command(tmp_path, command)
    assert (code, "Shardlift canceled it" in output) == (1, True)
    assert run_command(tmp_path, "snapshot list small")[0] == 0


@pytest.mark.long
def test_explicit_snapshot_that_fails_stops_the_upgrade_and_leads_to_its_cause(node: Node) -> None:
    node.client.put("/books/_doc/1", json={"text": "first"}).raise_for_status()
    (find_repository(node) / "indices").mkdir()  # it belongs to root, so only the verification passes
    code, output = run_command(node.home, f"upgrade small --to {NEW} --downtime --snapshot")
    assert code == 1
    assert "AccessDeniedException" in output or "in the log of the elected master" in output
    assert node.client.get("/").json()["version"]["number"] == OLD.partition(":")[2]
