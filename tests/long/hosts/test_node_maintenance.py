"""Test that restarts, patches, replaces and moves real nodes over SSH, under client load."""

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

from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer, generate_traffic
from tests.support.real_hosts.books import HOSTS, SPARE, BooksCluster
from tests.support.real_hosts.rack import Rack, get_host_address
from tests.support.real_hosts.upgrades import (
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    fetch_engine_logs,
    reset_host,
    wait_for_host_cleanup,
)

# A patch script that assigns a zone to each node.
_ZONES = """#!/bin/sh
case $SHARDLIFT_NODE in h1) zone=a ;; h2) zone=b ;; *) zone=c ;; esac
echo "node.attr.zone: $zone" | sudo tee -a /etc/opensearch/opensearch.yml
"""


def change_zones(home: Path, server_url: str, source: str, target: str) -> None:
    """Request a zone migration through the CSS SDK, as existing CSS automation would."""
    keys = json.loads(run_cli_command(home, "credentials", "--json"))
    credentials = BasicCredentials(keys["ak"], keys["sk"], keys["project_id"])
    client = CssClient.new_builder().with_credentials(credentials).with_endpoint(server_url).build()
    cluster_id = json.loads(run_cli_command(home, "cluster", "show", "books", "--json"))["cluster_id"]
    body = UpdateAzByInstanceTypeReq(source, target, "az_migrate", "css_agency", indices_backup_check=False)
    client.update_az_by_instance_type(UpdateAzByInstanceTypeRequest(cluster_id, "all", body))


def is_listening(host: str) -> bool:
    """Return whether the host's transport port accepts connections. The kernel responds even if the engine is busy."""
    try:
        socket.create_connection((get_host_address(host), 9300), 1).close()
    except OSError:
        return False
    return True


@asynccontextmanager
async def monitor_master_quorum() -> AsyncIterator[None]:
    """Assert that during the block, one of the three masters was sometimes down, but never two."""
    counts = set[int]()

    async def sample_running_nodes() -> None:
        while True:
            counts.add(sum(await asyncio.gather(*(asyncio.to_thread(is_listening, host) for host in (*HOSTS, SPARE)))))
            await asyncio.sleep(0.5)

    watching = asyncio.create_task(sample_running_nodes())
    try:
        yield
    finally:
        watching.cancel()
    assert counts == {2, 3}


async def test_nodes_are_restarted_replaced_and_moved_under_load(
    books: BooksCluster, rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script, server = fast_home / "zones.sh", KillableServer(fast_home)
    await asyncio.to_thread(script.write_text, _ZONES)
    reset_host(books, SPARE)
    books.request(
        "PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}
    ).raise_for_status()
    single = {"settings": {"number_of_shards": 3, "number_of_replicas": 0}}
    books.request("PUT", "/single", single).raise_for_status()
    export_credentials(books, monkeypatch)

    async def run_task(*args: str) -> dict[str, Any]:
        task_id = json.loads(await asyncio.to_thread(run_cli_command, fast_home, *args, "--json"))["task_id"]
        task = await approve_and_wait(fast_home, server, task_id)
        assert task["status"] == "SUCCESS", f"{args}: {task['fail_message']}\n{fetch_engine_logs(books)}"
        return task

    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        urls = [f"https://{get_host_address(name)}:9200" for name in (*HOSTS, SPARE)]
        async with (
            generate_traffic(urls, books.ca, after=[url for url in urls if get_host_address("h3") not in url]),
            monitor_master_quorum(),
        ):
            assert (await run_task("restart", "books"))["bytes_moved"] > 0, (
                "the copies of `single` leave each node first"
            )
            await run_task("restart", "books", "--run", str(script))
            await run_task("restart", "books", "--reboot", "--node", "h1")
            adopt_over_ssh(books, fast_home)  # adopt again to pick up the zones
            await run_task("replace", "books", "h3")
            await run_task("replace", "books", "h2", "--with", SPARE)
            await wait_for_host_cleanup(rack)
            await asyncio.to_thread(reset_host, books, "h2")
            run_cli_command(fast_home, "host", "add", "books", "h2", "--zone", "d")
            url = json.loads(await asyncio.to_thread((fast_home / "serve.json").read_text))["url"]
            await asyncio.to_thread(change_zones, fast_home, url, "c", "d")
            task = json.loads(run_cli_command(fast_home, "task", "list", "books", "--json"))["tasks"][0]
            task = await approve_and_wait(fast_home, server, task["task_id"])
            assert task["status"] == "SUCCESS", f"{task['fail_message']}\n{fetch_engine_logs(books)}"
    finally:
        server.kill()
    shown = json.loads(run_cli_command(fast_home, "cluster", "show", "books", "--json"))["nodes"]
    assert {node["name"]: (node["url"], node["zone"]) for node in shown} == {
        "h1": (f"https://{get_host_address('h1')}:9200", "a"),
        "h2": (f"https://{get_host_address(SPARE)}:9200", "b"),
        "h3": (f"https://{get_host_address('h2')}:9200", "d"),
    }
    nodes = books.request("GET", "/_nodes").json()["nodes"].values()
    assert {node["name"]: node["attributes"]["zone"] for node in nodes} == {"h1": "a", "h2": "b", "h3": "d"}
    assert not any(books.request("GET", "/_cluster/settings").json().values())
