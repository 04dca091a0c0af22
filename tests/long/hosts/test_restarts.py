"""Tests of rolling restarts on real hosts with reboots and operator scripts, including their failures.

They use the fake engine (`tests/support/real_hosts/fake_engine.py`).
"""

import asyncio
import json
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.keystore import SET_KEYSTORE_PASSWORD
from tests.support.real_hosts.upgrades import (
    RestartingServer,
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    fetch_node_versions,
    fetch_task_from_server,
    wait_for_host_cleanup,
)

_BOOT = "cat /proc/sys/kernel/random/boot_id"
_PATCH = """#!/bin/bash
set -e
test "$(id -un)" = ops
echo "$SHARDLIFT_NODE" | sudo tee -a /etc/patched
! systemctl -q is-active opensearch
"""


def start_rolling_restart(home: Path, *options: str) -> str:
    return str(json.loads(run_cli_command(home, "restart", "books", "--json", *options))["task_id"])


async def test_each_host_is_patched_and_rebooted_once_despite_server_crashes(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books, rack, points, script = fake_books, fake_books.rack, fast_home / "crashes.json", fast_home / "patch.sh"
    before = {name: rack.run(name, _BOOT) for name in HOSTS}
    await asyncio.to_thread(points.write_text, json.dumps([["begun", "h1", 7], ["acted", "h2", 7], ["acted", "h3", 6]]))
    await asyncio.to_thread(script.write_text, _PATCH)
    export_credentials(books, monkeypatch)
    server = RestartingServer(fast_home, points)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task = await approve_and_wait(
            fast_home, server, start_rolling_restart(fast_home, "--run", str(script), "--reboot")
        )
        assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack)
    finally:
        server.kill()
    assert {name: rack.run(name, "cat /etc/patched") for name in HOSTS} == {name: f"{name}\n" for name in HOSTS}
    assert all(rack.run(name, _BOOT) != before[name] for name in HOSTS)
    assert all(not rack.run(name, "ls -A ~/.cache/shardlift") for name in HOSTS)
    assert fetch_node_versions(books) == [books.version] * len(HOSTS)


async def test_script_or_reboot_timeout_fails_task_at_first_node(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books, rack, script = fake_books, fake_books.rack, fast_home / "patch.sh"
    await asyncio.to_thread(script.write_text, "sleep 1000")
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_HOST_COMMAND_TIMEOUT_S", "5")
    monkeypatch.setenv("SHARDLIFT_REBOOT_TIMEOUT_S", "30")
    server = KillableServer(fast_home)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        task_id = start_rolling_restart(fast_home, "--run", str(script), "--reboot")
        task = await approve_and_wait(fast_home, server, task_id)
        first = task["steps"][0]["node"]
        assert task["fail_message"].replace(first, "<node>") == wording
        assert fetch_node_versions(books) == [books.version] * len(HOSTS)
        await asyncio.to_thread(script.write_text, "true")
        run_cli_command(fast_home, "task", "retry", task_id)
        await wait_until_rebooting(fast_home, task_id)
        rack.kill(first)
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["fail_message"].partition("; ")[0].replace(first, "<node>") == wording
        rack.boot(first)
        run_cli_command(fast_home, "task", "retry", task_id)
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()


async def wait_until_rebooting(home: Path, task_id: str) -> None:
    """Poll until the task is waiting for a host to reboot."""

    def is_waiting_for_reboot(task: dict[str, Any] | None) -> bool:
        return task is not None and "the host to reboot" in json.dumps([step["progress"] for step in task["steps"]])

    async with asyncio.timeout(120):
        while not is_waiting_for_reboot(await asyncio.to_thread(fetch_task_from_server, home, task_id)):  # noqa: ASYNC110  (no event to await)
            await asyncio.sleep(0.1)


# Mimics the command line of the real Performance Analyzer agent, which starts through `bin/opensearch-cli`.
_ANALYZER = """
sudo ln -sf /bin/sh /usr/local/bin/java
sudo mkdir -p /etc/systemd/system/opensearch-performance-analyzer.service.d
sudo tee /etc/systemd/system/opensearch-performance-analyzer.service.d/real.conf <<'END'
[Service]
ExecStart=
ExecStart=/usr/local/bin/java -c "sleep infinity; :" -Dopensearch.path.home=/usr/share/opensearch \\
    org.opensearch.performanceanalyzer.PerformanceAnalyzerApp
END
sudo systemctl daemon-reload && sudo systemctl restart opensearch-performance-analyzer
"""


def test_restart_is_blocked_only_if_node_is_certain_to_fail(
    fake_books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    books, rack = fake_books, fake_books.rack
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, fast_home)

    def fetch_start_findings(*options: str) -> set[tuple[str, str, str]]:
        output, errors = fast_home / f"{uuid4()}.json", fast_home / "errors"
        ShardliftProcess(
            fast_home, "restart", "books", "--check", "--json", *options, output=output, errors=errors
        ).wait(300)
        findings = json.loads(output.read_text())["findings"]
        return {
            (finding["subject"], finding["severity"], finding["evidence"])
            for finding in findings
            if finding["rule"] == "node_can_start"
        }

    rack.run("h1", SET_KEYSTORE_PASSWORD)
    rack.run("h2", "echo 'deb file:/srv/share/none ./' | sudo tee /etc/apt/sources.list.d/local.list")
    rack.run("h3", _ANALYZER)
    before = fetch_start_findings()
    assert all(severity == "warn" for _, severity, _ in before), before
    ((host, severity, evidence),) = fetch_start_findings("--reboot") - before
    assert (host, severity) == ("h1", "block")
    assert evidence == wording
    rack.run("h1", "sudo rm /etc/opensearch.secret")
    rack.run("h2", "echo -Xmx1t | sudo tee -a /etc/opensearch/jvm.options")
    keystore, heap = sorted(fetch_start_findings() - before)
    assert keystore[:2] == ("h1", "block")
    assert keystore[2] == wording
    assert heap == ("h2", "warn", "/etc/opensearch/jvm.options")
