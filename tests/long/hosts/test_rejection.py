"""Tests that a rejection reverts a canary on a real host to its old package, under client load."""

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer, generate_traffic
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN
from tests.support.real_hosts.rack import get_host_address
from tests.support.real_hosts.small_cluster import TARGETS
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    RestartingServer,
    add_java_option,
    add_plugin,
    approve_and_wait,
    fetch_engine_logs,
    fetch_node_ids,
    fetch_node_versions,
    fetch_plugin_versions,
    fetch_task_from_server,
    wait_for_host_cleanup,
)

_FILES = "sudo sh -c 'cd /etc/{0} && sha256sum jvm.options log4j2.properties {0}.keystore'"
_EXCLUSIONS = "/_cluster/voting_config_exclusions"
_COORDINATION = "/_cluster/state?filter_path=metadata.cluster_coordination"


def wait_for_task(home: Path, task_id: str, holds: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    """Poll the task until it satisfies the condition or ends, and return it."""
    deadline_s = time.monotonic() + UPGRADE_TIMEOUT_S
    while (task := fetch_task_from_server(home, task_id)) is None or (task["status"] == "RUNNING" and not holds(task)):
        assert time.monotonic() < deadline_s, task and task["blocked_by"]
        time.sleep(0.5)
    return task


def elect_master(books: BooksCluster, name: str) -> None:
    others = ",".join(host for host in books.hosts if host != name)
    books.request("POST", f"{_EXCLUSIONS}?node_names={others}").raise_for_status()
    deadline_s = time.monotonic() + 60
    while f'"name":"{name}"' not in books.request("GET", "/_nodes/_master/none?filter_path=nodes.*.name").text:
        assert time.monotonic() < deadline_s, f"{name} is not elected"
        time.sleep(0.5)
    books.request("DELETE", f"{_EXCLUSIONS}?wait_for_removal=false").raise_for_status()


async def upgrade_and_reject_canary(
    books: BooksCluster, home: Path, server: KillableServer, points: Path | None = None
) -> str:
    """Upgrade a canary, make it the elected master, and reject it. Return its name.

    `points` is the server's crash point file. If given, the server crashes after each sub-step takes effect, but before
    it is recorded.
    """
    rack, engine = books.rack, books.engine
    args = ("upgrade", "books", "--to", TARGETS[engine], "--no-rehearse", "--json")
    upgrade = json.loads(await asyncio.to_thread(run_cli_command, home, *args))["task_id"]
    task = await asyncio.to_thread(
        wait_for_task, home, upgrade, lambda current: (current["waits"] or {}).get("kind") == "approval"
    )
    assert task["status"] == "RUNNING", f"{task['fail_message']}\n{fetch_engine_logs(books)}"
    (canary,) = task["current_nodes"]
    assert sorted(fetch_node_versions(books)) == [books.version, books.version, TARGETS[engine].partition(":")[2]]
    await asyncio.to_thread(elect_master, books, canary)
    response = await asyncio.to_thread(books.request, "PUT", "/meanwhile/_doc/1?refresh", {"under": "the new master"})
    response.raise_for_status()
    if points is not None:
        await asyncio.to_thread(points.write_text, json.dumps([["acted", canary, step] for step in SubStep]))
    await asyncio.to_thread(run_cli_command, home, "task", "reject", "books", "--json")
    task = await asyncio.to_thread(wait_for_task, home, upgrade, lambda _: False)
    assert (task["status"], task["rejected"]) == ("FAILED", True)
    rejection = await approve_and_wait(home, server, task["fail_message"].split("task ")[1].split()[0])
    assert rejection["status"] == "SUCCESS", f"{rejection['fail_message']}\n{fetch_engine_logs(books)}"
    await wait_for_host_cleanup(rack, books.hosts, recovered=True)
    return str(canary)


@pytest.mark.parametrize("engine", ["opensearch", "elasticsearch"])
async def test_canary_rejection_causes_no_failed_requests(
    small_books: Callable[[str, int], BooksCluster], fast_home: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    """The OpenSearch case adds a plugin and kills the server after each sub-step.

    All nodes have initial masters set.
    """
    books, points, crashes = small_books(engine, 3), fast_home / "crashes.json", engine == "opensearch"
    rack = books.rack
    add_java_option(books)
    if crashes:
        add_plugin(books, OPENSEARCH_PLUGIN)
        run_cli_command(fast_home, "image", "add", str(rack.home / f"share/plugins/{OPENSEARCH_PLUGIN}-3.4.0.0.zip"))
    files, ids = {name: rack.run(name, _FILES.format(engine)) for name in books.hosts}, fetch_node_ids(books)
    books.request("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_shards": 3}}).raise_for_status()
    points.write_text("[]")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
    server = RestartingServer(fast_home, points)
    try:
        server.start()
        async with generate_traffic([f"https://{get_host_address(name)}:9200" for name in books.hosts], books.ca):
            canary = await upgrade_and_reject_canary(books, fast_home, server, points if crashes else None)
    finally:
        if not server.is_dead:
            server.kill()
    assert (fetch_node_versions(books), json.loads(points.read_text())) == ([books.version] * 3, [])
    assert books.request("GET", "/_cluster/health").json()["status"] == "green"
    assert books.request("GET", "/meanwhile/_doc/1").json()["found"]
    assert canary in books.request("GET", "/_cat/shards?h=node").text.split()
    assert not any(books.request("GET", "/_cluster/settings").json().values())
    now, votes = fetch_node_ids(books), books.request("GET", _COORDINATION).json()["metadata"]["cluster_coordination"]
    assert [name for name in books.hosts if now[name] != ids[name]] == [canary]
    assert (set(votes["last_committed_config"]), votes["voting_config_exclusions"]) == ({*now.values()}, [])
    assert rack.run(canary, _FILES.format(engine)) == files[canary]
    assert "cluster.initial_" not in rack.run(canary, f"sudo cat /etc/{engine}/{engine}.yml")
    assert ".old-" not in rack.run(canary, f"sudo ls -A /var/lib/{engine}")
    assert not crashes or fetch_plugin_versions(books, OPENSEARCH_PLUGIN) == [f"{books.version}.0"]
