"""Tests of host failures during an upgrade: failed starts, power loss, network loss and Puppet interference.

They use the fake engine (`tests/support/real_hosts/fake_engine.py`), because none depends on engine behavior.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.engine.crashing_serve import end_leases
from tests.support.engine.server import Server
from tests.support.quick_start import command
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.upgrades import UPGRADE_S, adopt, ended, log_in, nothing_left, shown, versions_of

_HOUR_S = 3600
_DROP_IN = "/etc/systemd/system/opensearch.service.d/only-old.conf"
_ONLY_OLD = f"""
sudo mkdir -p /etc/systemd/system/opensearch.service.d
printf '[Service]\\nExecStartPre=/bin/sh -c "! test -e /usr/share/opensearch/lib/opensearch-3.4.0.jar"\\n' |
    sudo tee {_DROP_IN}
sudo systemctl daemon-reload
"""
# Wait until the package is being installed. A power cut before that would start the old version again.
_INSTALLING = """
timeout 20 sh -c 'until test -e /etc/systemd/system/opensearch.service.d/shardlift-installs.conf; do sleep 0.05; done'
true
"""
# The new version rejects the last line of this configuration, so Shardlift removes it.
_PUPPET = """
set -e
echo 'gateway.recover_after_nodes: 1' | sudo tee -a /etc/opensearch/opensearch.yml
sudo cp -p /etc/opensearch/opensearch.yml /root/
cat <<'END' | sudo tee /run/systemd/system/puppet-starts.service
[Unit]
Upholds=opensearch.service
[Service]
ExecStart=/bin/sleep infinity
END
cat <<'END' | sudo tee /run/systemd/system/puppet-writes.service
[Service]
ExecStart=/bin/sh -c 'while sleep 0.2; do cmp -s /root/opensearch.yml /etc/opensearch/opensearch.yml || \
    cp -p /root/opensearch.yml /etc/opensearch/opensearch.yml; done'
END
sudo systemctl daemon-reload
sudo systemctl start puppet-starts puppet-writes
"""


async def test_a_node_that_fails_gets_its_old_version_again(
    fake_books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A systemd drop-in prevents the new version from starting. The rehearsal misses it, as it skips ExecStartPre."""
    books, server = fake_books, Server(fast_home)
    for name in HOSTS:
        books.rack.run(name, _ONLY_OLD)
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        words = ("upgrade", "books", "--to", "opensearch:3.4.0", "--no-canary", "--json")
        task_id = json.loads(command(fast_home, *words))["task_id"]
        task = await ended(fast_home, server, task_id)
        first = task["steps"][0]["node"]
        assert f"{first} was reverted to opensearch:2.19.4" in task["fail_message"]
        assert versions_of(books) == ["2.19.4"] * len(HOSTS)
        for name in HOSTS:
            books.rack.run(name, f"sudo rm {_DROP_IN} && sudo systemctl daemon-reload")
        command(fast_home, "task", "retry", task_id)
        task = await ended(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
    assert versions_of(books) == ["3.4.0"] * len(HOSTS)


async def test_lost_power_lost_networks_and_a_wrong_clock_only_delay_the_upgrade(
    fake_books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack = fake_books, fake_books.rack
    rack.clock("h2", _HOUR_S)

    def lose_power(name: str) -> None:
        rack.run(name, _INSTALLING)
        rack.kill(name)
        rack.boot(name)

    def lose_network(name: str) -> None:
        rack.cut(name)
        time.sleep(10)
        rack.join(name)

    def lose_other_hosts(name: str) -> None:
        rack.part(name)
        time.sleep(30)  # long enough for the node to start and find no peers
        rack.join(name)

    log_in(books, monkeypatch)
    books.call("PUT", "/books?wait_for_active_shards=all").raise_for_status()
    server, faults, hit = Server(fast_home), [lose_power, lose_network, lose_other_hosts], set[str]()
    try:
        server.start()
        adopt(books, fast_home)
        findings = json.loads(command(fast_home, "check", "books", "--to", "opensearch:3.4.0", "--json"))["findings"]
        assert [(one["subject"], one["evidence"]) for one in findings if "clock" in one["reason"]] == [
            ("h2", "they differ by 60 minutes; the host is ahead")
        ]
        words = ("upgrade", "books", "--to", "opensearch:3.4.0", "--no-canary", "--json")
        task_id = json.loads(command(fast_home, *words))["task_id"]
        async with asyncio.timeout(UPGRADE_S):
            while faults:
                task = await asyncio.to_thread(shown, fast_home, task_id)
                assert task is not None
                assert task["status"] == "RUNNING", task["fail_message"]
                installing = {
                    step["node"]
                    for step in task["steps"]
                    if (step["order"], step["status"]) == (SubStep.NODE_REPLACEMENT, "RUNNING")
                }
                for name in installing - hit:
                    hit.add(name)
                    await asyncio.to_thread(faults.pop(0), name)
        task = await ended(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack)
    finally:
        server.kill()
    assert versions_of(books) == ["3.4.0"] * len(HOSTS)


async def test_a_program_may_start_the_engine_at_any_time_but_not_rewrite_its_configuration(
    fake_books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On each host, one systemd unit restarts the engine immediately, and another overwrites its configuration."""
    books, rack, server = fake_books, fake_books.rack, Server(fast_home)
    for name in HOSTS:
        rack.run(name, _PUPPET)
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        words = ("upgrade", "books", "--to", "opensearch:3.4.0", "--no-canary", "--json")
        task_id = json.loads(command(fast_home, *words))["task_id"]
        task = await ended(fast_home, server, task_id)
        assert "another program has changed /etc/opensearch/opensearch.yml" in json.dumps(task), task["fail_message"]
        assert versions_of(books) == ["2.19.4"] * len(HOSTS)
        for name in HOSTS:
            rack.run(name, "sudo systemctl stop puppet-writes")
        command(fast_home, "task", "retry", task_id)
        task = await ended(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack, recovered=True)
    finally:
        server.kill()
    assert versions_of(books) == ["3.4.0"] * len(HOSTS)


async def test_a_stranger_finishes_the_node_while_shardlift_is_lost(
    fake_books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server crashes after installing the package. The operator follows only the notes in the systemd drop-in."""
    books, rack, points = fake_books, fake_books.rack, fast_home / "crashes.json"
    await asyncio.to_thread(points.write_text, json.dumps([["acted", name, 7] for name in HOSTS]))
    log_in(books, monkeypatch)
    before, server = books.call("GET", "/_cluster/settings?flat_settings=true").json(), Server(fast_home, points)
    try:
        server.start()
        adopt(books, fast_home)
        words = ("upgrade", "books", "--to", "opensearch:3.4.0", "--no-canary", "--json")
        task_id = json.loads(command(fast_home, *words))["task_id"]
        await asyncio.to_thread(server.process.wait, UPGRADE_S)
        (name,) = {*HOSTS} - {node for _, node, _ in json.loads(await asyncio.to_thread(points.read_text))}
        said = rack.run(name, "sudo systemctl start opensearch; systemctl cat opensearch")
        assert f"shardlift task watch {task_id}" in said
        rack.run(
            name, "sudo sh -e", "\n".join(re.findall(r"^#     ((?:rm|systemctl) .*)", said, re.MULTILINE)).encode()
        )
        books.call("GET", f"/_cluster/health?wait_for_nodes={len(HOSTS)}&timeout=50s", host=name).raise_for_status()
        for body in re.findall(r"PUT _cluster/settings (.*)", said):
            books.call("PUT", "/_cluster/settings", json.loads(body)).raise_for_status()
        assert books.call("GET", "/_cluster/settings?flat_settings=true").json() == before
        process = rack.run(name, "systemctl show -p MainPID opensearch")
        end_leases(fast_home)
        server = Server(fast_home)
        server.start()
        task = await ended(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        assert rack.run(name, "systemctl show -p MainPID opensearch") == process
        await nothing_left(rack)
    finally:
        server.kill()
    assert versions_of(books) == ["3.4.0"] * len(HOSTS)
