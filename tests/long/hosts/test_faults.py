"""Tests of host failures during an upgrade: failed starts, power loss, network loss and Puppet interference.

They use the fake engine (`tests/support/real_hosts/fake_engine.py`), because none depends on engine behavior.
"""

import asyncio
import json
import re
import time
from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.crashing_serve import expire_leases
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    fetch_node_versions,
    fetch_task_from_server,
    wait_for_host_cleanup,
)

_HOUR_S = 3600
# The fake engine has no repository.
_UPGRADE = ("upgrade", "books", "--to", "opensearch:3.4.0", "--no-canary", "--no-snapshot", "--json")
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


async def test_node_that_fails_to_start_is_reverted_to_old_version(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A systemd drop-in prevents the new version from starting. The rehearsal misses it, as it skips ExecStartPre."""
    books, server = fake_books, KillableServer(fast_home)
    for name in HOSTS:
        books.rack.run(name, _ONLY_OLD)
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task_id = json.loads(run_cli_command(fast_home, *_UPGRADE))["task_id"]
        task = await approve_and_wait(fast_home, server, task_id)
        first = task["steps"][0]["node"]
        assert f"{first} was reverted to opensearch:2.19.4" in task["fail_message"]
        assert fetch_node_versions(books) == ["2.19.4"] * len(HOSTS)
        for name in HOSTS:
            books.rack.run(name, f"sudo rm {_DROP_IN} && sudo systemctl daemon-reload")
        run_cli_command(fast_home, "task", "retry", task_id)
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
    assert fetch_node_versions(books) == ["3.4.0"] * len(HOSTS)


async def test_upgrade_survives_power_loss_network_loss_and_clock_skew(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books, rack = fake_books, fake_books.rack
    rack.set_clock_offset("h2", _HOUR_S)

    def simulate_power_loss(name: str) -> None:
        rack.run(name, _INSTALLING)
        rack.kill(name)
        rack.boot(name)

    def simulate_network_loss(name: str) -> None:
        rack.cut(name)
        time.sleep(10)
        rack.join(name)

    def simulate_network_partition(name: str) -> None:
        rack.part(name)
        time.sleep(30)  # long enough for the node to start and find no peers
        rack.join(name)

    export_credentials(books, monkeypatch)
    books.request("PUT", "/books?wait_for_active_shards=all").raise_for_status()
    server, faults, hit = (
        KillableServer(fast_home),
        [simulate_power_loss, simulate_network_loss, simulate_network_partition],
        set[str](),
    )
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        findings = json.loads(run_cli_command(fast_home, "check", "books", "--to", "opensearch:3.4.0", "--json"))[
            "findings"
        ]
        assert [
            (finding["subject"], finding["evidence"]) for finding in findings if "clock" in finding["reason"]
        ] == wording
        task_id = json.loads(run_cli_command(fast_home, *_UPGRADE))["task_id"]
        async with asyncio.timeout(UPGRADE_TIMEOUT_S):
            while faults:
                task = await asyncio.to_thread(fetch_task_from_server, fast_home, task_id)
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
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack)
    finally:
        server.kill()
    assert fetch_node_versions(books) == ["3.4.0"] * len(HOSTS)


async def test_upgrade_tolerates_external_starts_but_not_config_rewrites(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On each host, one systemd unit restarts the engine immediately, and another overwrites its configuration."""
    books, rack, server = fake_books, fake_books.rack, KillableServer(fast_home)
    for name in HOSTS:
        rack.run(name, _PUPPET)
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task_id = json.loads(run_cli_command(fast_home, *_UPGRADE))["task_id"]
        task = await approve_and_wait(fast_home, server, task_id)
        assert "another program has changed /etc/opensearch/opensearch.yml" in json.dumps(task), task["fail_message"]
        assert fetch_node_versions(books) == ["2.19.4"] * len(HOSTS)
        for name in HOSTS:
            rack.run(name, "sudo systemctl stop puppet-writes")
        run_cli_command(fast_home, "task", "retry", task_id)
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack, recovered=True)
    finally:
        server.kill()
    assert fetch_node_versions(books) == ["3.4.0"] * len(HOSTS)


async def test_operator_can_finish_node_manually_after_server_crash(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server crashes after installing the package. The operator follows only the notes in the systemd drop-in."""
    books, rack, points = fake_books, fake_books.rack, fast_home / "crashes.json"
    await asyncio.to_thread(points.write_text, json.dumps([["acted", name, 7] for name in HOSTS]))
    export_credentials(books, monkeypatch)
    before, server = (
        books.request("GET", "/_cluster/settings?flat_settings=true").json(),
        KillableServer(fast_home, points),
    )
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task_id = json.loads(run_cli_command(fast_home, *_UPGRADE))["task_id"]
        await asyncio.to_thread(server.process.wait, UPGRADE_TIMEOUT_S)
        (name,) = {*HOSTS} - {node for _, node, _ in json.loads(await asyncio.to_thread(points.read_text))}
        unit_text = rack.run(name, "sudo systemctl start opensearch; systemctl cat opensearch")
        assert f"shardlift task watch {task_id}" in unit_text
        rack.run(
            name, "sudo sh -e", "\n".join(re.findall(r"^#     ((?:rm|systemctl) .*)", unit_text, re.MULTILINE)).encode()
        )
        books.request("GET", f"/_cluster/health?wait_for_nodes={len(HOSTS)}&timeout=50s", host=name).raise_for_status()
        for body in re.findall(r"PUT _cluster/settings (.*)", unit_text):
            books.request("PUT", "/_cluster/settings", json.loads(body)).raise_for_status()
        assert books.request("GET", "/_cluster/settings?flat_settings=true").json() == before
        process = rack.run(name, "systemctl show -p MainPID opensearch")
        expire_leases(fast_home)
        server = KillableServer(fast_home)
        server.start()
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
        assert rack.run(name, "systemctl show -p MainPID opensearch") == process
        await wait_for_host_cleanup(rack)
    finally:
        server.kill()
    assert fetch_node_versions(books) == ["3.4.0"] * len(HOSTS)
