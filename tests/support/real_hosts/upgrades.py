"""Helpers for tests that upgrade the `books` cluster over SSH."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from shardlift.cli.connection.client import Client
from shardlift.cli.connection.home_server import own_server
from shardlift.errors import ShardliftError
from shardlift.model import SubStep
from tests.support.engine.secured import LOGIN
from tests.support.engine.server import Server, probed
from tests.support.quick_start import Shardlift, command
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.packages import rpms
from tests.support.real_hosts.rack import Rack, address

UPGRADE_S = 1500
REPLACED = "/var/lib/shardlift-replaced"
_TIDY_S = 120
# Lists the files that the agent has left behind. There must be none.
_LEFT = "sudo find /run/shardlift* /var/lib/shardlift* /etc/systemd/system -path '*shardlift*' 2>/dev/null; true"
_OWN = "sudo sh -c 'cd /etc/{0} && find certs jvm.options.d {0}.yml -type f | sort | xargs sha256sum'"
# Reinstalls the package with dnf instead of apt, preserving the node's data and configuration.
_AS_RPM = """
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
_OWN_OPTION = "-Dbooks.mark=own"


class RevivingServer(Server):
    """A server that kills itself at the given events and restarts each time (see `reviving_serve.py`)."""

    def __init__(self, home: Path, points: Path) -> None:
        super().__init__(home)
        self._words = ("tests.support.real_hosts.reviving_serve", str(home), str(points))


def shown(home: Path, task_id: str) -> dict[str, Any] | None:
    """Return the task, or None if no server responds. This uses far less CPU time than a CLI command."""
    server = own_server(home)
    try:
        return None if server is None else Client(server).get("tasks", task_id)
    except ShardliftError:
        return None


def approve(home: Path, task_id: str) -> None:
    """Approve the waiting task. Errors are ignored, because the next poll shows whether the approval was stored."""
    server = own_server(home)
    with suppress(ShardliftError):
        if server is not None:
            Client(server).post("tasks", task_id, "approve")


async def ended(home: Path, server: Server, task_id: str) -> dict[str, Any]:
    """Wait for the task to end, approving the canary when needed, and return the task."""
    end_s = time.monotonic() + UPGRADE_S
    while True:
        task = await asyncio.to_thread(shown, home, task_id)
        if task is not None and task["status"] != "RUNNING":
            return task
        assert time.monotonic() < end_s, task and task["blocked_by"]
        assert not server.is_dead, (home / "server.log").read_text()[-3000:]
        if task is not None and (task["waits"] or {"kind": ""})["kind"] == "approval":
            await asyncio.to_thread(approve, home, task_id)
        await asyncio.sleep(0.5)


def refused(home: Path, *words: str) -> str:
    """Run a command, assert that a rule blocks it, and return its stdout."""
    with tempfile.TemporaryDirectory() as folder:
        output, errors = Path(folder) / "output", Path(folder) / "errors"
        assert Shardlift(home, *words, output=output, errors=errors).wait(UPGRADE_S) == 3, errors.read_text()
        return output.read_text()


async def nothing_left(rack: Rack, hosts: Sequence[str] = HOSTS, *, recovered: bool = False) -> None:
    """Wait until Shardlift has removed all its files from the hosts, which happens after a task ends.

    `recovered`: allow the configuration files that a revert, rejection or rollback has set aside.
    """
    script = f"({_LEFT}) | sed '\\,^{REPLACED},d'" if recovered else _LEFT
    async with asyncio.timeout(_TIDY_S):
        while left := "".join([await asyncio.to_thread(rack.run, name, script) for name in hosts]):
            print(left)
            await asyncio.sleep(1)


def add_plugin(books: Books, plugin: str) -> None:
    """Install an extra plugin on all hosts."""
    plugins, folder = books.rack.home / "share/plugins", f"/usr/share/{books.engine}/plugins"
    with tempfile.TemporaryDirectory() as temporary:
        shutil.unpack_archive(plugins / f"{plugin}-{books.version}.0.zip", Path(temporary) / plugin)
        archive = subprocess.run(["tar", "c", "-C", temporary, plugin], stdout=subprocess.PIPE, check=True).stdout
    for name in books.hosts:
        books.rack.run(name, f"sudo tar x --no-same-owner -C {folder}", archive)


def renew(books: Books, host: str) -> None:
    """Boot the host with a fresh disk, and install a certificate for its future node."""
    rack = books.rack
    rack.renew(host)
    rack.boot(host)
    for file in ("pem", "key"):
        content = (books.ca.parent / f"{host}.{file}").read_bytes()
        rack.run(host, f"sudo mkdir -p {_CERTS} && sudo tee {_CERTS}/node.{file} >/dev/null", content)


def use_rpm(books: Books) -> None:
    """Reinstall the first node from an rpm package."""
    rpms()
    books.rack.run(HOSTS[0], _AS_RPM)
    books.wait()


def add_java_option(books: Books) -> None:
    """Append a custom option to the jvm.options file that the package installed and edited."""
    for name in books.hosts:
        books.rack.run(name, f"echo {_OWN_OPTION} | sudo tee -a /etc/{books.engine}/jvm.options")


def keep_java_option(books: Books) -> bool:
    """Return whether every node is running with the custom JVM option."""
    nodes = books.call("GET", "/_nodes/jvm").raise_for_status().json()["nodes"].values()
    return all(_OWN_OPTION in node["jvm"]["input_arguments"] for node in nodes)


def plugins_of(books: Books, plugin: str) -> list[str]:
    """Return the versions of this plugin that the nodes have loaded."""
    lines = books.call("GET", "/_cat/plugins?h=component,version").text.splitlines()
    return [line.split()[1] for line in lines if line.split()[0] == plugin]


def logs(books: Books) -> str:
    """Return the recent systemd journal of the engine on each host, to diagnose failures that are hard to reproduce."""
    show = f"sudo journalctl --no-pager --lines 300 --unit {books.engine} | grep -v WARNING | tail -n 80"
    return "\n".join(f"---- {name} ----\n{books.rack.run(name, f'({show}) 2>&1 || true')}" for name in books.hosts)


def versions_of(books: Books) -> list[str]:
    return books.call("GET", "/_cat/nodes?h=version").text.split()


def node_ids(books: Books) -> dict[str, str]:
    nodes = books.call("GET", "/_nodes/jvm").raise_for_status().json()["nodes"]
    return {node["name"]: node_id for node_id, node in nodes.items()}


def start_times(books: Books) -> dict[str, int]:
    """Return the start time of each running node. Equal results prove that no node was restarted in between."""
    nodes = books.call("GET", "/_nodes/jvm").raise_for_status().json()["nodes"]
    return {node["name"]: node["jvm"]["start_time_in_millis"] for node in nodes.values()}


def log_in(books: Books, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set the cluster password and SSH configuration in the environment of later servers and commands."""
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", LOGIN[1])
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(books.rack.home / "ssh_config"))


def adopt(books: Books, home: Path) -> None:
    access = ("--user", LOGIN[0], "--ca", str(books.ca), "--ssh", "ops@")
    command(home, "cluster", "adopt", "books", books.url, *access)


async def upgraded(
    books: Books, target: str, home: Path, monkeypatch: pytest.MonkeyPatch, *options: str, files: Sequence[str] = ()
) -> dict[str, Any]:
    """Adopt and upgrade the cluster, and assert that no data is lost and no files are left behind.

    Return the hosts' inspection results from before the upgrade. A client writes and searches throughout. The server is
    killed with `kill -9` after each of the 13 sub-steps has taken effect, but before its result is recorded.

    `options`: extra arguments for `shardlift upgrade`.
    `files`: files to add with `image add`, relative to /srv/share on the hosts.
    """
    rack, own = books.rack, _OWN.format(books.engine)
    add_java_option(books)
    before = {name: rack.run(name, own) for name in books.hosts}
    made = books.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}})
    made.raise_for_status()
    points = home / "crashes.json"
    points.write_text(json.dumps([["acted", books.hosts[step % len(books.hosts)], step] for step in SubStep]))
    log_in(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # processes can stall for seconds on a busy machine
    server = RevivingServer(home, points)
    try:
        server.start()
        for file in files:
            command(home, "image", "add", str(rack.home / "share" / file))
        adopt(books, home)
        found: dict[str, Any] = json.loads(command(home, "cluster", "inspect", "books", "--json"))
        assert {name: host["version"] for name, host in found.items()} == dict.fromkeys(books.hosts, books.version)
        async with probed([f"https://{address(name)}:9200" for name in books.hosts], books.ca):
            words = ("upgrade", "books", "--to", target, "--json", *options)
            task = json.loads(await asyncio.to_thread(command, home, *words))
            task = await ended(home, server, task["task_id"])
            assert task["status"] == "SUCCESS", f"{task['fail_message']}\n{logs(books)}"
            await nothing_left(rack, books.hosts)
    finally:
        if not server.is_dead:
            server.kill()
    assert versions_of(books) == [target.partition(":")[2]] * len(books.hosts)
    assert json.loads(points.read_text()) == []
    assert not any(books.call("GET", "/_cluster/settings").json().values())
    assert {name: rack.run(name, own) for name in books.hosts} == before
    assert keep_java_option(books)
    return found
