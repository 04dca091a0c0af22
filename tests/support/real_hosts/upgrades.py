"""Helpers for tests that upgrade the `books` cluster over SSH."""

import asyncio
import json
import shutil
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.connection.local_server import find_local_server
from shardlift.errors import ShardliftError
from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.rollback_dataset import RollbackDataset
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT
from tests.support.engine.server import KillableServer, generate_traffic
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.packages import build_opensearch_rpms
from tests.support.real_hosts.rack import Rack, get_host_address

UPGRADE_TIMEOUT_S = 1500
REPLACED = "/var/lib/shardlift-replaced"
_CLEANUP_TIMEOUT_S = 120
# Lists the files that the agent has left behind. There must be none.
_FIND_LEFTOVERS = (
    "sudo find /run/shardlift* /var/lib/shardlift* /etc/systemd/system -path '*shardlift*' 2>/dev/null; true"
)
_HASH_CONFIG_FILES = "sudo sh -c 'cd /etc/{0} && find certs jvm.options.d {0}.yml -type f | sort | xargs sha256sum'"
# Reinstalls the package with dnf instead of apt, preserving the node's data and configuration.
_REINSTALL_AS_RPM = """
set -e
sudo systemctl stop opensearch
sudo cp -a /etc/opensearch /root/saved
sudo apt-get -qqy purge opensearch >/dev/null 2>&1
sudo rm -rf /etc/opensearch
sudo cp -a /root/saved /etc/opensearch
sudo dnf -qy install opensearch-2.19.4 >/dev/null 2>&1
sudo find /etc/opensearch -name '*.rpmnew' -delete
sudo systemctl enable -q --now opensearch
"""
_CERTS = "/etc/opensearch/certs"
_CUSTOM_JVM_OPTION = "-Dbooks.mark=own"


class RestartingServer(KillableServer):
    """A server that kills itself at the given events and restarts each time (see `reviving_serve.py`)."""

    def __init__(self, home: Path, points: Path) -> None:
        super().__init__(home)
        self._arguments = ("tests.support.real_hosts.reviving_serve", str(home), str(points))


def fetch_task_from_server(home: Path, task_id: str) -> dict[str, Any] | None:
    """Return the task, or None if no server responds. This uses far less CPU time than a CLI command."""
    server = find_local_server(home)
    try:
        return None if server is None else dict(NativeApiClient(server).get("tasks", task_id))
    except ShardliftError:
        return None


def try_approve_task(home: Path, task_id: str) -> None:
    """Approve the waiting task. Errors are ignored, because the next poll shows whether the approval was stored."""
    server = find_local_server(home)
    with suppress(ShardliftError):
        if server is not None:
            NativeApiClient(server).post("tasks", task_id, "approve")


async def approve_and_wait(home: Path, server: KillableServer, task_id: str) -> dict[str, Any]:
    """Wait for the task to end, approving the canary when needed, and return the task."""
    deadline_s = time.monotonic() + UPGRADE_TIMEOUT_S
    while True:
        task = await asyncio.to_thread(fetch_task_from_server, home, task_id)
        if task is not None and task["status"] != "RUNNING":
            return task
        assert time.monotonic() < deadline_s, task and task["blocked_by"]
        assert not server.is_dead, (home / "server.log").read_text()[-3000:]
        if task is not None and (task["waits"] or {"kind": ""})["kind"] == "approval":
            await asyncio.to_thread(try_approve_task, home, task_id)
        await asyncio.sleep(0.5)


def run_blocked_command(home: Path, *arguments: str) -> str:
    """Run a command, assert that a rule blocks it, and return its stdout. The timeout allows for a rehearsal."""
    return run_cli_command(home, *arguments, code=3, timeout_s=UPGRADE_TIMEOUT_S)


def delete_trust_store_copy(rack: Rack, host: str) -> None:
    """Assert that the host has a copy of the old trust store, and delete it with the directories that become empty."""
    copies = rack.run(host, f"sudo find {REPLACED} -path '*/jdk/lib/security/cacerts' -print -delete").split()
    assert len(copies) == 1
    rack.run(host, f"sudo find {REPLACED} -type d -empty -delete")


async def wait_for_host_cleanup(rack: Rack, hosts: Sequence[str] = HOSTS, *, recovered: bool = False) -> None:
    """Wait until Shardlift has removed all its files from the hosts, which happens after a task ends.

    `recovered`: allow the configuration files that a revert, rejection or rollback has set aside.
    """
    script = f"({_FIND_LEFTOVERS}) | sed '\\,^{REPLACED},d'" if recovered else _FIND_LEFTOVERS
    async with asyncio.timeout(_CLEANUP_TIMEOUT_S):
        while leftovers := "".join([await asyncio.to_thread(rack.run, name, script) for name in hosts]):
            print(leftovers)
            await asyncio.sleep(1)


def add_plugin(books: BooksCluster, plugin: str) -> None:
    """Install an extra plugin on all hosts."""
    plugins, directory = books.rack.home / "share/plugins", f"/usr/share/{books.engine}/plugins"
    with tempfile.TemporaryDirectory() as temporary:
        shutil.unpack_archive(plugins / f"{plugin}-{books.version}.0.zip", Path(temporary) / plugin)
        archive = subprocess.run(["tar", "c", "-C", temporary, plugin], stdout=subprocess.PIPE, check=True).stdout
    for name in books.hosts:
        books.rack.run(name, f"sudo tar x --no-same-owner -C {directory}", archive)


def reset_host(books: BooksCluster, host: str) -> None:
    """Boot the host with a fresh disk, and install a certificate for its future node."""
    rack = books.rack
    rack.reset_disk(host)
    rack.boot(host)
    for file in ("pem", "key"):
        content = (books.ca.parent / f"{host}.{file}").read_bytes()
        rack.run(host, f"sudo mkdir -p {_CERTS} && sudo tee {_CERTS}/node.{file} >/dev/null", content)


def reinstall_from_rpm(books: BooksCluster) -> None:
    """Reinstall the first node from an rpm package."""
    build_opensearch_rpms()
    books.rack.run(HOSTS[0], _REINSTALL_AS_RPM)
    books.wait_until_ready()


def add_java_option(books: BooksCluster) -> None:
    """Append a custom option to the jvm.options file that the package installed and edited."""
    for name in books.hosts:
        books.rack.run(name, f"echo {_CUSTOM_JVM_OPTION} | sudo tee -a /etc/{books.engine}/jvm.options")


def has_custom_jvm_option(books: BooksCluster) -> bool:
    """Return whether every node is running with the custom JVM option."""
    nodes = books.request("GET", "/_nodes/jvm").raise_for_status().json()["nodes"].values()
    return all(_CUSTOM_JVM_OPTION in node["jvm"]["input_arguments"] for node in nodes)


def fetch_plugin_versions(books: BooksCluster, plugin: str) -> list[str]:
    """Return the versions of this plugin that the nodes have loaded."""
    lines = books.request("GET", "/_cat/plugins?h=component,version").text.splitlines()
    return [line.split()[1] for line in lines if line.split()[0] == plugin]


def fetch_engine_logs(books: BooksCluster) -> str:
    """Return the recent systemd journal of the engine on each host, to diagnose failures that are hard to reproduce."""
    show = f"sudo journalctl --no-pager --lines 300 --unit {books.engine} | grep -v WARNING | tail -n 80"
    return "\n".join(f"---- {name} ----\n{books.rack.run(name, f'({show}) 2>&1 || true')}" for name in books.hosts)


def fetch_node_versions(books: BooksCluster) -> list[str]:
    return books.request("GET", "/_cat/nodes?h=version").text.split()


def fetch_node_ids(books: BooksCluster) -> dict[str, str]:
    nodes = books.request("GET", "/_nodes/jvm").raise_for_status().json()["nodes"]
    return {node["name"]: node_id for node_id, node in nodes.items()}


def fetch_start_times(books: BooksCluster) -> dict[str, int]:
    """Return the start time of each running node. Equal results prove that no node was restarted in between."""
    nodes = books.request("GET", "/_nodes/jvm").raise_for_status().json()["nodes"]
    return {node["name"]: node["jvm"]["start_time_in_millis"] for node in nodes.values()}


@contextmanager
def open_shelves(books: BooksCluster) -> Iterator[RollbackDataset]:
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=make_client_ssl_context(books.ca), timeout=150) as client:
        yield RollbackDataset(client)


def export_credentials(books: BooksCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set the cluster password and SSH configuration in the environment of later servers and commands."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", UPGRADE_ACCOUNT[1])
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(books.rack.home / "ssh_config"))


def ensure_repository(books: BooksCluster) -> tuple[str, ...]:
    """Give a rolling upgrade a repository, unless the test has its own. Return `--no-snapshot` if none is possible."""
    nodes = books.request("GET", "/_nodes/settings?flat_settings=true").raise_for_status().json()["nodes"].values()
    registered = books.request("GET", "/_snapshot")  # the fake engine does not know this request
    if len(nodes) < len(HOSTS) or not registered.is_success or any("path.repo" not in n["settings"] for n in nodes):
        return ("--no-snapshot",)
    if not registered.json():
        settings = {"location": f"upgrades-{uuid.uuid4().hex}"}
        books.request("PUT", "/_snapshot/shardlift", {"type": "fs", "settings": settings}).raise_for_status()
    return ()


def adopt_over_ssh(books: BooksCluster, home: Path) -> None:
    ensure_repository(books)
    access = ("--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca), "--ssh", "ops@")
    run_cli_command(home, "cluster", "adopt", "books", books.url, *access)


async def upgrade_and_verify(
    books: BooksCluster,
    target: str,
    home: Path,
    monkeypatch: pytest.MonkeyPatch,
    *options: str,
    files: Sequence[str] = (),
) -> dict[str, Any]:
    """Adopt and upgrade the cluster, and assert that no data is lost and no files are left behind.

    Return the hosts' inspection results from before the upgrade. A client writes and searches throughout. The server is
    killed with `kill -9` after each of the 13 sub-steps has taken effect, but before its result is recorded.

    `options`: extra arguments for `shardlift upgrade`.
    `files`: files to add with `image add`, relative to /srv/share on the hosts.
    """
    rack, hash_config = books.rack, _HASH_CONFIG_FILES.format(books.engine)
    add_java_option(books)
    before = {name: rack.run(name, hash_config) for name in books.hosts}
    response = books.request("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}})
    response.raise_for_status()
    points = home / "crashes.json"
    points.write_text(json.dumps([["acted", books.hosts[step % len(books.hosts)], step] for step in SubStep]))
    options += ensure_repository(books)
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    server = RestartingServer(home, points)
    try:
        server.start()
        for file in files:
            run_cli_command(home, "image", "add", str(rack.home / "share" / file))
        adopt_over_ssh(books, home)
        inspection: dict[str, Any] = json.loads(run_cli_command(home, "cluster", "inspect", "books", "--json"))
        assert {name: host["version"] for name, host in inspection.items()} == dict.fromkeys(books.hosts, books.version)
        async with generate_traffic([f"https://{get_host_address(name)}:9200" for name in books.hosts], books.ca):
            arguments = ("upgrade", "books", "--to", target, "--json", *options)
            task = json.loads(await asyncio.to_thread(run_cli_command, home, *arguments))
            task = await approve_and_wait(home, server, task["task_id"])
            assert task["status"] == "SUCCESS", f"{task['fail_message']}\n{fetch_engine_logs(books)}"
            for name in books.hosts:
                if inspection[name]["kind"] == "archive":  # without the original archive, the store may be modified
                    await asyncio.to_thread(delete_trust_store_copy, rack, name)
            await wait_for_host_cleanup(rack, books.hosts)
    finally:
        if not server.is_dead:
            server.kill()
    assert fetch_node_versions(books) == [target.partition(":")[2]] * len(books.hosts)
    assert json.loads(points.read_text()) == []
    assert sum(stage["name"] == "Snapshot" for stage in task["stage_results"]) == ("--no-snapshot" not in options)
    assert not any(books.request("GET", "/_cluster/settings").json().values())
    assert {name: rack.run(name, hash_config) for name in books.hosts} == before
    assert has_custom_jvm_option(books)
    return inspection
