"""Tests of manual upgrades under client load, in which a script runs each printed command on its host."""

import asyncio
import json
import re
import time
from pathlib import Path

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.engine.server import KillableServer, generate_traffic
from tests.support.real_hosts.archives import TARGET, create_package_cluster
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.rack import Rack, get_host_address
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    add_java_option,
    ensure_repository,
    export_credentials,
    fetch_node_versions,
    fetch_task_from_server,
    has_custom_jvm_option,
    reinstall_from_rpm,
)

# Matches the instructions in the terminal output.
_PRINTED = re.compile(r"run this command on (\w+)\..*?^( *sudo bash -ec '$.*?^ *')$", re.MULTILINE | re.DOTALL)


async def run_printed_commands(books: BooksCluster, target: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Upgrade the cluster using only the commands that Shardlift prints.

    The package repository is already configured on each host.
    """
    add_java_option(books)
    books.request(
        "PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}
    ).raise_for_status()
    export_credentials(books, monkeypatch)
    server, done, deadline_s = KillableServer(home), set[str](), time.monotonic() + UPGRADE_TIMEOUT_S
    try:
        server.start()
        run_cli_command(
            home, "cluster", "adopt", "books", books.url, "--user", UPGRADE_ACCOUNT[0], "--ca", str(books.ca)
        )
        async with generate_traffic([f"https://{get_host_address(name)}:9200" for name in HOSTS], books.ca):
            args = ("upgrade", "books", "--to", target, "--by-hand", "--no-canary", "--json", *ensure_repository(books))
            task_id = json.loads(await asyncio.to_thread(run_cli_command, home, *args))["task_id"]
            while (task := await asyncio.to_thread(fetch_task_from_server, home, task_id)) is None or task[
                "status"
            ] == "RUNNING":
                assert time.monotonic() < deadline_s, task and task["blocked_by"]
                if task is not None and (task["waits"] or {"kind": ""})["kind"] == "host":
                    text = await asyncio.to_thread(run_cli_command, home, "task", "show", task_id, "--verbose")
                    for name, script in _PRINTED.findall(text):
                        if name not in done:
                            print(name, script)
                            # dnf prompts for confirmation.
                            await asyncio.to_thread(books.rack.run, name, script, b"y\n" * 9)
                            done.add(name)
                await asyncio.sleep(0.5)
            assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
    assert done == set(HOSTS)
    assert fetch_node_versions(books) == [target.partition(":")[2]] * len(HOSTS)
    assert has_custom_jvm_option(books)


async def test_printed_commands_upgrade_opensearch_cluster(
    books: BooksCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reinstall_from_rpm(books)
    await run_printed_commands(books, "opensearch:3.4.0", fast_home, monkeypatch)


async def test_printed_commands_upgrade_elasticsearch_cluster(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run_printed_commands(
        create_package_cluster(rack, tmp_path, plugin=False), f"elasticsearch:{TARGET}", fast_home, monkeypatch
    )
