"""Test that restarts, patches, replaces and moves real nodes over SSH, under client load."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcss.v1 import CssClient, UpdateAzByInstanceTypeReq, UpdateAzByInstanceTypeRequest

from tests.support.engine.server import Server, probed
from tests.support.quick_start import command
from tests.support.real_hosts.books import HOSTS, SPARE, Books
from tests.support.real_hosts.rack import Rack, address
from tests.support.real_hosts.upgrades import adopt, ended, log_in, logs, nothing_left, renew

# A patch script that assigns a zone to each node.
_ZONES = """#!/bin/sh
case $SHARDLIFT_NODE in h1) zone=a ;; h2) zone=b ;; *) zone=c ;; esac
echo "node.attr.zone: $zone" | sudo tee -a /etc/opensearch/opensearch.yml
"""


def change_zones(home: Path, server_url: str, source: str, target: str) -> None:
    """Request a zone migration through the CSS SDK, as existing CSS automation would."""
    keys = json.loads(command(home, "credentials", "--json"))
    credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
    client = CssClient.new_builder().with_credentials(credentials).with_endpoint(server_url).build()
    cluster_id = json.loads(command(home, "cluster", "show", "books", "--json"))["cluster_id"]
    body = UpdateAzByInstanceTypeReq(source, target, "az_migrate", "css_agency", indices_backup_check=False)
    client.update_az_by_instance_type(UpdateAzByInstanceTypeRequest(cluster_id, "all", body))


def listens(host: str) -> bool:
    """Return whether the host's transport port accepts connections. The kernel responds even if the engine is busy."""
    try:
        socket.create_connection((address(host), 9300), 1).close()
    except OSError:
        return False
    return True


@asynccontextmanager
async def majority_watched() -> AsyncIterator[None]:
    """Assert that during the block, one of the three masters was sometimes down, but never two."""
    counts = set[int]()

    async def watch() -> None:
        while True:
            counts.add(sum(await asyncio.gather(*(asyncio.to_thread(listens, host) for host in (*HOSTS, SPARE)))))
            await asyncio.sleep(0.5)

    watching = asyncio.create_task(watch())
    try:
        yield
    finally:
        watching.cancel()
    assert counts == {2, 3}


async def test_the_work_of_a_year(books: Books, rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script, server = fast_home / "zones.sh", Server(fast_home)
    await asyncio.to_thread(script.write_text, _ZONES)
    renew(books, SPARE)
    books.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    single = {"settings": {"number_of_shards": 3, "number_of_replicas": 0}}
    books.call("PUT", "/single", single).raise_for_status()
    log_in(books, monkeypatch)

    async def done(*words: str) -> dict[str, Any]:
        task_id = json.loads(await asyncio.to_thread(command, fast_home, *words, "--json"))["task_id"]
        task = await ended(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", f"{words}: {task['fail_message']}\n{logs(books)}"
        return task

    try:
        server.start()
        adopt(books, fast_home)
        urls = [f"https://{address(name)}:9200" for name in (*HOSTS, SPARE)]
        async with probed(urls, books.ca, after=[url for url in urls if address("h3") not in url]), majority_watched():
            assert (await done("restart", "books"))["bytes_moved"] > 0, "the copies of `single` leave each node first"
            await done("restart", "books", "--run", str(script))
            await done("restart", "books", "--reboot", "--node", "h1")
            adopt(books, fast_home)  # adopt again to pick up the zones
            await done("replace", "books", "h3")
            await done("replace", "books", "h2", "--with", SPARE)
            await nothing_left(rack)
            await asyncio.to_thread(renew, books, "h2")
            command(fast_home, "host", "add", "books", "h2", "--zone", "d")
            url = json.loads(await asyncio.to_thread((fast_home / "serve.json").read_text))["url"]
            await asyncio.to_thread(change_zones, fast_home, url, "c", "d")
            task = json.loads(command(fast_home, "task", "list", "books", "--json"))["tasks"][0]
            task = await ended(fast_home, server, task["task_id"])
            assert task["status"] == "SUCCESS", f"{task['fail_message']}\n{logs(books)}"
    finally:
        server.kill()
    shown = json.loads(command(fast_home, "cluster", "show", "books", "--json"))["nodes"]
    assert {node["name"]: (node["url"], node["zone"]) for node in shown} == {
        "h1": (f"https://{address('h1')}:9200", "a"),
        "h2": (f"https://{address(SPARE)}:9200", "b"),
        "h3": (f"https://{address('h2')}:9200", "d"),
    }
    nodes = books.call("GET", "/_nodes").json()["nodes"].values()
    assert {one["name"]: one["attributes"]["zone"] for one in nodes} == {"h1": "a", "h2": "b", "h3": "d"}
    assert not any(books.call("GET", "/_cluster/settings").json().values())
