"""Tests that adopt an externally created, secured cluster and upgrade it manually and with Ansible.

A client writes and searches throughout. The server is killed with `kill -9` while it waits for the operator, and again
while the playbook runs.
"""

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import (
    UPGRADE_ACCOUNT,
    SecuredCluster,
    install_engine,
    run_secured_cluster,
    start_node,
    stop_node,
    unpack_engine_with_jdk,
)
from tests.support.engine.server import KillableServer, generate_traffic

_PLAYBOOK = Path(__file__).parents[3] / "docs" / "examples" / "upgrade.yml"
_START_TIMEOUT_S = 300
_UPGRADE_TIMEOUT_S = 1200


def fetch_task(home: Path, task_id: str) -> dict[str, Any]:
    task: dict[str, Any] = json.loads(run_cli_command(home, "task", "show", task_id, "--json"))
    return task


async def upgrade_nodes_manually(
    home: Path, server: KillableServer, cluster: SecuredCluster, task_id: str, engine: Path, *, most: int
) -> dict[str, Any]:
    """Perform the manual steps of a task until it ends, and return the task.

    The server is killed once, during the upgrade of the first node. The task is aborted after `most` nodes.
    """
    done: set[str] = set()
    deadline_s = time.monotonic() + _UPGRADE_TIMEOUT_S
    while (task := await asyncio.to_thread(fetch_task, home, task_id))["status"] == "RUNNING":
        assert time.monotonic() < deadline_s, task["blocked_by"]
        waits = task["waits"] or {"kind": ""}
        if waits["kind"] == "approval":
            run_cli_command(home, "task", "approve", task_id)
        if task["nodes_completed"] == most and not task["aborting"]:
            run_cli_command(home, "task", "abort", task_id)
        elif waits["kind"] == "host" and waits["evidence"]["todo"] and waits["evidence"]["node"] not in done:
            node = next(candidate for candidate in cluster.nodes if candidate.name == waits["evidence"]["node"])
            if not done:
                server.kill()
            await asyncio.to_thread(stop_node, node)
            install_engine(node, engine)
            start_node(node)
            if not done:
                await asyncio.to_thread(server.start)
            done.add(node.name)
        await asyncio.sleep(1)
    return task


def write_inventory(cluster: SecuredCluster, engine: Path) -> Path:
    """Write an Ansible inventory for the nodes of the test cluster, and return its path."""
    script = f"env PYTHONPATH={Path(__file__).parents[3]} {sys.executable} -m tests.support.engine.secured"
    commands = {
        action: f"{script} {action} {cluster.directory}/{{{{ inventory_hostname }}}} {engine}"
        for action in ("stop", "install", "start")
    }
    variables = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable, "as_root": False}
    hosts: dict[str, dict[str, str]] = {node.name: {} for node in cluster.nodes}
    file = cluster.directory / "hosts.json"
    file.write_text(json.dumps({"all": {"hosts": hosts, "vars": {**variables, "commands": commands}}}))
    return file


def configure_credentials(
    home: Path, cluster: SecuredCluster, monkeypatch: pytest.MonkeyPatch, *, api_key: bool
) -> tuple[str, ...]:
    """Export a password or an API key to the environment, and return the matching CLI options.

    The API key has the role that `shardlift cluster role` prints.
    """
    if not api_key:
        monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", UPGRADE_ACCOUNT[1])
        return ("--user", UPGRADE_ACCOUNT[0])
    role = json.loads(run_cli_command(home, "cluster", "role", "elasticsearch", "--upgrade", "--json"))
    response = cluster.request(
        "POST", "/_security/api_key", {"name": "shardlift", "role_descriptors": {"shardlift": role}}
    )
    monkeypatch.setenv("SHARDLIFT_CLUSTER_API_KEY", response.raise_for_status().json()["encoded"])
    return ()


async def kill_server_during_playbook(home: Path, server: KillableServer, task_id: str) -> dict[str, Any]:
    """Kill the server once while the playbook is running, then wait for the task to finish."""
    deadline_s, killed = time.monotonic() + _UPGRADE_TIMEOUT_S, False
    while (task := await asyncio.to_thread(fetch_task, home, task_id))["status"] == "RUNNING":
        assert time.monotonic() < deadline_s, task["blocked_by"]
        if (task["waits"] or {"kind": ""})["kind"] == "approval":
            run_cli_command(home, "task", "approve", task_id)
        if not killed and "your script" in (task["blocked_by"] or ""):
            server.kill()
            await asyncio.to_thread(server.start)
            killed = True
        await asyncio.sleep(0.3)
    assert killed
    return task


@pytest.mark.parametrize(
    ("first", "by_hand", "by_program"),
    [
        # Only two releases of the security plugin are available, so one node is upgraded manually and the others by the
        # playbook.
        ("opensearch:2.19.4", "opensearch:3.4.0", "opensearch:3.4.0"),
        ("elasticsearch:8.19.0", "elasticsearch:8.19.14", "elasticsearch:9.5.3"),
    ],
)
async def test_adopted_cluster_is_upgraded_manually_and_by_playbook(
    fast_home: Path, monkeypatch: pytest.MonkeyPatch, first: str, by_hand: str, by_program: str
) -> None:
    with run_secured_cluster(first, upgrades=True) as cluster:
        created = cluster.request("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}})
        created.raise_for_status()
        url, ca = cluster.nodes[0].url, str(cluster.directory / "certs" / "ca.pem")
        login = configure_credentials(fast_home, cluster, monkeypatch, api_key=first.startswith("elasticsearch"))
        access = (*login, "--ca", ca)
        run_cli_command(fast_home, "check", url, "--to", by_program, "--no-snapshot", *access)
        run_cli_command(fast_home, "cluster", "adopt", "books", url, *access)
        before = cluster.request("GET", "/_cluster/settings").json()
        server = KillableServer(fast_home)
        try:
            server.start()
            async with generate_traffic([node.url for node in cluster.nodes], Path(ca)):
                task = json.loads(
                    run_cli_command(
                        fast_home, "upgrade", "books", "--to", by_hand, "--by-hand", "--no-snapshot", "--json"
                    )
                )
                engine = await asyncio.to_thread(unpack_engine_with_jdk, by_hand, cluster.directory)
                part = by_hand == by_program
                ended = await upgrade_nodes_manually(
                    fast_home, server, cluster, task["task_id"], engine, most=1 if part else 99
                )
                assert ended["status"] == ("PARTIAL_FAILED" if part else "SUCCESS"), ended["fail_message"]
                if not part:
                    engine = await asyncio.to_thread(unpack_engine_with_jdk, by_program, cluster.directory)
                program = (
                    f"{Path(sys.executable).parent}/ansible-playbook -i {write_inventory(cluster, engine)} {_PLAYBOOK}"
                )
                args = ("upgrade", "books", "--to", by_program, "--no-canary", "--host-command", program, "--json")
                task = json.loads(run_cli_command(fast_home, *args, "--no-snapshot"))
                ended = await kill_server_during_playbook(fast_home, server, task["task_id"])
                assert ended["status"] == "SUCCESS", ended["fail_message"]
            assert cluster.request("GET", "/_cluster/settings").json() == before
            versions = {
                node["version"] for node in cluster.request("GET", "/_nodes/_all/none").json()["nodes"].values()
            }
            assert versions == {by_program.partition(":")[2]}
            run_cli_command(fast_home, "cluster", "forget", "books")
        finally:
            server.kill()
