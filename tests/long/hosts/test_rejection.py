"""Tests that a rejection reverts a canary on a real host to its old package, under client load."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from shardlift.model import SubStep
from tests.support.engine.server import Server, probed
from tests.support.quick_start import command
from tests.support.real_hosts.books import Books
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN
from tests.support.real_hosts.rack import address
from tests.support.real_hosts.small import TARGETS
from tests.support.real_hosts.upgrades import (
    UPGRADE_S,
    RevivingServer,
    add_java_option,
    add_plugin,
    ended,
    logs,
    node_ids,
    nothing_left,
    plugins_of,
    shown,
    versions_of,
)

_FILES = "sudo sh -c 'cd /etc/{0} && sha256sum jvm.options log4j2.properties {0}.keystore'"
_EXCLUSIONS = "/_cluster/voting_config_exclusions"
_COORDINATION = "/_cluster/state?filter_path=metadata.cluster_coordination"


def until(home: Path, task_id: str, holds: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
    """Poll the task until it satisfies the condition or ends, and return it."""
    end_s = time.monotonic() + UPGRADE_S
    while (task := shown(home, task_id)) is None or (task["status"] == "RUNNING" and not holds(task)):
        assert time.monotonic() < end_s, task and task["blocked_by"]
        time.sleep(0.5)
    return task


def elect(books: Books, name: str) -> None:
    others = ",".join(host for host in books.hosts if host != name)
    books.call("POST", f"{_EXCLUSIONS}?node_names={others}").raise_for_status()
    end_s = time.monotonic() + 60
    while f'"name":"{name}"' not in books.call("GET", "/_nodes/_master/none?filter_path=nodes.*.name").text:
        assert time.monotonic() < end_s, f"{name} is not elected"
        time.sleep(0.5)
    books.call("DELETE", f"{_EXCLUSIONS}?wait_for_removal=false").raise_for_status()


async def reject(books: Books, home: Path, server: Server, points: Path | None = None) -> str:
    """Upgrade a canary, make it the elected master, and reject it. Return its name.

    `points` is the server's crash point file. If given, the server crashes after each sub-step takes effect, but before
    it is recorded.
    """
    rack, engine = books.rack, books.engine
    words = ("upgrade", "books", "--to", TARGETS[engine], "--no-rehearse", "--json")
    upgrade = json.loads(await asyncio.to_thread(command, home, *words))["task_id"]
    task = await asyncio.to_thread(until, home, upgrade, lambda one: (one["waits"] or {}).get("kind") == "approval")
    assert task["status"] == "RUNNING", f"{task['fail_message']}\n{logs(books)}"
    (canary,) = task["current_nodes"]
    assert sorted(versions_of(books)) == [books.version, books.version, TARGETS[engine].partition(":")[2]]
    await asyncio.to_thread(elect, books, canary)
    made = await asyncio.to_thread(books.call, "PUT", "/meanwhile/_doc/1?refresh", {"under": "the new master"})
    made.raise_for_status()
    if points is not None:
        await asyncio.to_thread(points.write_text, json.dumps([["acted", canary, step] for step in SubStep]))
    await asyncio.to_thread(command, home, "task", "reject", "books", "--json")
    task = await asyncio.to_thread(until, home, upgrade, lambda _: False)
    assert (task["status"], task["rejected"]) == ("FAILED", True)
    rejection = await ended(home, server, task["fail_message"].split("task ")[1].split()[0])
    assert rejection["status"] == "SUCCESS", f"{rejection['fail_message']}\n{logs(books)}"
    await nothing_left(rack, books.hosts, recovered=True)
    return str(canary)


@pytest.mark.parametrize("engine", ["opensearch", "elasticsearch"])
async def test_a_rejected_canary_costs_no_request(
    small_books: Callable[[str, int], Books], fast_home: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    """The OpenSearch case adds a plugin and kills the server after each sub-step.

    All nodes have initial masters set.
    """
    books, points, crashes = small_books(engine, 3), fast_home / "crashes.json", engine == "opensearch"
    rack = books.rack
    add_java_option(books)
    if crashes:
        add_plugin(books, OPENSEARCH_PLUGIN)
        command(fast_home, "image", "add", str(rack.home / f"share/plugins/{OPENSEARCH_PLUGIN}-3.4.0.0.zip"))
    files, ids = {name: rack.run(name, _FILES.format(engine)) for name in books.hosts}, node_ids(books)
    books.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_shards": 3}}).raise_for_status()
    points.write_text("[]")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
    server = RevivingServer(fast_home, points)
    try:
        server.start()
        async with probed([f"https://{address(name)}:9200" for name in books.hosts], books.ca):
            canary = await reject(books, fast_home, server, points if crashes else None)
    finally:
        if not server.is_dead:
            server.kill()
    assert (versions_of(books), json.loads(points.read_text())) == ([books.version] * 3, [])
    assert books.call("GET", "/_cluster/health").json()["status"] == "green"
    assert books.call("GET", "/meanwhile/_doc/1").json()["found"]
    assert canary in books.call("GET", "/_cat/shards?h=node").text.split()
    assert not any(books.call("GET", "/_cluster/settings").json().values())
    now, votes = node_ids(books), books.call("GET", _COORDINATION).json()["metadata"]["cluster_coordination"]
    assert [name for name in books.hosts if now[name] != ids[name]] == [canary]
    assert (set(votes["last_committed_config"]), votes["voting_config_exclusions"]) == ({*now.values()}, [])
    assert rack.run(canary, _FILES.format(engine)) == files[canary]
    assert "cluster.initial_" not in rack.run(canary, f"sudo cat /etc/{engine}/{engine}.yml")
    assert ".old-" not in rack.run(canary, f"sudo ls -A /var/lib/{engine}")
    assert not crashes or plugins_of(books, OPENSEARCH_PLUGIN) == [f"{books.version}.0"]
