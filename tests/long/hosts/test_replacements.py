"""Tests that replace a node's data directory or host over SSH, using the fake engine."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import SubStep
from tests.support.engine.server import Server
from tests.support.quick_start import command
from tests.support.real_hosts.books import HOSTS, SPARE, Books
from tests.support.real_hosts.company import OWN_FILES, TRAITS
from tests.support.real_hosts.packages import fakes
from tests.support.real_hosts.rack import address
from tests.support.real_hosts.sameness import all_of, assert_same
from tests.support.real_hosts.spare_host import give_certificate, spare
from tests.support.real_hosts.upgrades import RevivingServer, adopt, ended, log_in, nothing_left, shown, versions_of

__all__ = ["spare"]

# Makes the start fail in ExecStartPre, which the rehearsal skips. Like a real node, it first writes the Performance
# Analyzer's state file.
_REFUSES = """
sudo mkdir -p /etc/systemd/system/opensearch.service.d
printf '[Service]\\nExecStartPre=/bin/touch data/logging_enabled.conf\\nExecStartPre=/bin/false\\n' |
    sudo tee /etc/systemd/system/opensearch.service.d/refuses.conf
"""
_SMALL = "sudo mkdir /var/lib/opensearch && sudo mount -t tmpfs -o size=64k small /var/lib/opensearch"
_OTHER = """
mkdir -p -m 755 other/DEBIAN
printf 'Package: opensearch\\nVersion: 1.3.20\\nArchitecture: all\\n' >other/DEBIAN/control
dpkg-deb -b other && sudo dpkg -i other.deb
"""
# Root owns the configuration, as with Elasticsearch, and has a file there that the engine cannot read.
_MORE_TRAITS = r"""
sudo systemctl stop opensearch
sudo sed -i '/^node.name/d; s,^path.data.*,path.data: /data/search,' /etc/opensearch/opensearch.yml
sudo mv /var/lib/opensearch/nodes /data/search
sudo chown root /etc/opensearch /etc/opensearch/certs && sudo chmod 2750 /etc/opensearch /etc/opensearch/certs
echo secret | put 600 root:root /etc/opensearch/certs/admin.key
plugin=/usr/share/opensearch/plugins/large
echo version=2.19.4.0 | put 644 root:root $plugin/plugin-descriptor.properties
head -c 20M /dev/urandom | put 640 opensearch:adm $plugin/words.bin
echo : | put 755 root:root /usr/share/opensearch/bin/large/tool
sudo systemctl enable -q opensearch-performance-analyzer
sudo systemctl start opensearch
"""
_STATE = """
dpkg-query -W -f '${Package} ${db:Status-Status}\\n' | grep -v not-installed | sha256sum
sudo find /etc/opensearch /etc/systemd/system/opensearch.service.d /var/lib/opensearch -type f | sort
"""


def has_left(home: Path, task_id: str) -> bool:
    """Return whether the node has moved, which is the case once the next sub-step has started."""
    task = shown(home, task_id)
    return task is not None and task["steps"][SubStep.CONFIGURATION_RESTORATION]["status"] != "WAITING"


def begin(home: Path, *words: str) -> str:
    return str(json.loads(command(home, *words, "--json"))["task_id"])


def addresses(home: Path) -> dict[str, Any]:
    nodes = json.loads(command(home, "cluster", "show", "books", "--json"))["nodes"]
    return {node["name"]: (node["id"], node["url"]) for node in nodes}


async def test_a_node_moves_to_another_host_while_the_server_dies_after_each_sub_step(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, points = spare, spare.rack, fast_home / "crashes.json"
    await asyncio.to_thread(points.write_text, json.dumps([["acted", "h2", step] for step in SubStep]))
    log_in(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")
    server = RevivingServer(fast_home, points)
    try:
        server.start()
        adopt(books, fast_home)
        before = addresses(fast_home)
        with pytest.raises(AssertionError, match=f"is valid for {address('h2')}, but not for {address(SPARE)}"):
            begin(fast_home, "replace", "books", "h2", "--with", SPARE)
        give_certificate(books)
        task = await ended(fast_home, server, begin(fast_home, "replace", "books", "h2", "--with", SPARE))
        assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack)
        after = addresses(fast_home)
    finally:
        server.kill()
    assert json.loads(await asyncio.to_thread(points.read_text)) == []
    assert after == before | {"h2": (before["h2"][0], f"https://{address(SPARE)}:9200")}
    assert versions_of(books) == [books.version] * len(HOSTS)
    assert rack.run("h2", "systemctl is-active opensearch; systemctl is-enabled opensearch; true").split() == [
        "inactive",
        "disabled",
    ]
    assert rack.run(SPARE, "systemctl is-active opensearch; systemctl is-enabled opensearch").split() == [
        "active",
        "enabled",
    ]
    for name in ("h1", "h3", SPARE):
        settings = rack.run(name, "sudo cat /etc/opensearch/opensearch.yml")
        assert (address(SPARE) in settings, address("h2") in settings) == (True, False)


async def test_a_node_is_the_same_on_its_new_host(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = spare, spare.rack, Server(fast_home)
    rack.run("h2", TRAITS + _MORE_TRAITS)
    books.wait()
    give_certificate(books)
    old = all_of(rack, "h2")
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        print(command(fast_home, "replace", "books", "h2", "--with", SPARE, "--check"))
        task = await ended(fast_home, server, begin(fast_home, "replace", "books", "h2", "--with", SPARE))
        assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack, (*HOSTS, SPARE))
    finally:
        server.kill()
    assert_same(old, all_of(rack, SPARE), own=OWN_FILES)


async def test_a_dead_host_is_replaced_and_a_host_may_die_when_its_node_has_left(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = spare, spare.rack, Server(fast_home)
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        give_certificate(books, SPARE)
        rack.kill("h2")
        async with asyncio.timeout(120):
            while books.call("GET", "/_cluster/health").json()["number_of_nodes"] == 3:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
        words = ("replace", "books", "h2", "--with", SPARE, "--no-migrate-data")
        task = await ended(fast_home, server, begin(fast_home, *words))
        assert task["status"] == "SUCCESS", task["fail_message"]
        rack.renew("h2")
        rack.boot("h2")
        rack.run("h2", f"sudo sed -i s,/repo,/{fakes().name}, /etc/apt/sources.list.d/local.list")
        give_certificate(books, "h2")
        task_id = begin(fast_home, "replace", "books", "h3", "--with", "h2")
        async with asyncio.timeout(200):
            while not await asyncio.to_thread(has_left, fast_home, task_id):  # noqa: ASYNC110  (no event to await)
                await asyncio.sleep(0.2)
        rack.kill("h3")
        task = await ended(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
    nodes = books.call("GET", "/_nodes?flat_settings=true").json()["nodes"].values()
    assert {node["name"]: node["settings"]["network.host"] for node in nodes} == {
        "h1": address("h1"),
        "h2": address(SPARE),
        "h3": address("h2"),
    }


async def test_an_abort_leaves_the_other_host_as_it_was(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine fails to start on the target host, so the node returns to its old host."""
    books, rack, server = spare, spare.rack, Server(fast_home)
    give_certificate(books)
    rack.run(SPARE, _REFUSES)
    before = rack.run(SPARE, _STATE)
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        task_id = begin(fast_home, "replace", "books", "h2", "--with", SPARE)
        task = await ended(fast_home, server, task_id)
        assert "h2 is running again" in task["fail_message"]
        assert versions_of(books) == [books.version] * len(HOSTS)
        command(fast_home, "task", "abort", task_id)
        await nothing_left(rack)
    finally:
        server.kill()
    assert rack.run(SPARE, _STATE) == before
    assert rack.run("h2", "systemctl is-enabled opensearch").strip() == "enabled"


async def test_a_node_gets_an_empty_data_folder(
    fake_books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = fake_books, fake_books.rack, Server(fast_home)
    rack.run("h2", "sudo -u opensearch touch /var/lib/opensearch/nodes/0/damaged /var/lib/opensearch/notes")
    entries = rack.run("h2", "sudo ls -A /var/lib/opensearch").split()
    assert {"nodes", "notes", "performance_analyzer_enabled.conf"} <= {*entries}
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        task = await ended(fast_home, server, begin(fast_home, "replace", "books", "h2", "--no-migrate-data"))
        assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack)
    finally:
        server.kill()
    assert "damaged" not in rack.run("h2", "sudo ls -A /var/lib/opensearch/nodes/0")
    assert rack.run("h2", "sudo ls -A /var/lib/opensearch").split() == entries
    assert "initial_cluster_manager" not in rack.run("h2", "sudo cat /etc/opensearch/opensearch.yml")


async def test_nodes_change_zones_and_unsuitable_hosts_are_refused(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, server = spare, spare.rack, Server(fast_home)
    for name, zone in zip(HOSTS, "abc", strict=True):
        rack.run(name, f"echo node.attr.zone: {zone} | sudo tee -a /etc/opensearch/opensearch.yml")
        rack.run(name, "sudo systemctl restart opensearch")
    books.wait()
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        for host, says in (
            ("h3", "an engine is already running there"),
            ("10.77.0.99", "cannot reach 10.77.0.99 over SSH"),
        ):
            with pytest.raises(AssertionError, match=says):
                command(fast_home, "host", "add", "books", host, "--zone", "d")
        with pytest.raises(AssertionError, match="which has 0 spare hosts"):
            begin(fast_home, "migrate", "books", "--from", "c", "--to", "a")
        # The package's own file in the data directory does not make the host unsuitable.
        rack.run(SPARE, f"sudo apt-get -qq update && sudo apt-get -qqy install opensearch={books.version}")
        command(fast_home, "host", "add", "books", SPARE, "--zone", "d")
        with pytest.raises(AssertionError, match=f"{SPARE} is in zone d, but h1 is in a"):
            begin(fast_home, "replace", "books", "h1", "--with", SPARE)
        give_certificate(books)
        task = await ended(fast_home, server, begin(fast_home, "migrate", "books", "--from", "c", "--to", "d"))
        assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack)
    finally:
        server.kill()
    assert "node.attr.zone: d" in rack.run(SPARE, "sudo cat /etc/opensearch/opensearch.yml")


async def test_a_host_that_is_too_small_or_has_another_release_is_refused(
    spare: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spare.call("PUT", "/large", {"settings": {"number_of_replicas": 2}}).raise_for_status()
    log_in(spare, monkeypatch)
    adopt(spare, fast_home)
    give_certificate(spare)
    for fault, says in (
        (_SMALL, "not enough disk space for this node's shard copies"),
        (_OTHER, r"it has opensearch 1\.3\.20, and the node runs"),
    ):
        spare.rack.run(SPARE, fault)
        with pytest.raises(AssertionError, match=says):
            begin(fast_home, "replace", "books", "h1", "--with", SPARE, "--no-migrate-data")
