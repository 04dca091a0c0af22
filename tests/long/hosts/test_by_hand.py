"""Tests of manual upgrades under client load, in which a script runs each printed command on its host."""

from __future__ import annotations

import asyncio
import json
import re
import time
from pathlib import Path

import pytest

from tests.support.engine.secured import LOGIN
from tests.support.engine.server import Server, probed
from tests.support.quick_start import command
from tests.support.real_hosts.archives import TARGET, make_package_books
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.rack import Rack, address
from tests.support.real_hosts.upgrades import (
    UPGRADE_S,
    add_java_option,
    keep_java_option,
    log_in,
    shown,
    use_rpm,
    versions_of,
)

# Matches the instructions in the terminal output.
_PRINTED = re.compile(r"on (\w+), .*?run `(.+?)`(?:;|\.|$)", re.MULTILINE)


async def paste_all(books: Books, target: str, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Upgrade the cluster using only the commands that Shardlift prints.

    The package repository is already configured on each host.
    """
    add_java_option(books)
    books.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    log_in(books, monkeypatch)
    server, done, end_s = Server(home), set[str](), time.monotonic() + UPGRADE_S
    try:
        server.start()
        command(home, "cluster", "adopt", "books", books.url, "--user", LOGIN[0], "--ca", str(books.ca))
        async with probed([f"https://{address(name)}:9200" for name in HOSTS], books.ca):
            words = ("upgrade", "books", "--to", target, "--by-hand", "--no-canary", "--json")
            task_id = json.loads(await asyncio.to_thread(command, home, *words))["task_id"]
            while (task := await asyncio.to_thread(shown, home, task_id)) is None or task["status"] == "RUNNING":
                assert time.monotonic() < end_s, task and task["blocked_by"]
                if task is not None and (task["waits"] or {"kind": ""})["kind"] == "host":
                    text = await asyncio.to_thread(command, home, "task", "show", task_id, "--verbose")
                    for name, line in _PRINTED.findall(text):
                        if name not in done:
                            print(name, line)
                            # dnf prompts for confirmation.
                            await asyncio.to_thread(books.rack.run, name, line, b"y\n" * 9)
                            done.add(name)
                await asyncio.sleep(0.5)
            assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
    assert done == set(HOSTS)
    assert versions_of(books) == [target.partition(":")[2]] * len(HOSTS)
    assert keep_java_option(books)


async def test_opensearch(books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_rpm(books)
    await paste_all(books, "opensearch:3.4.0", fast_home, monkeypatch)


async def test_elasticsearch(rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await paste_all(make_package_books(rack, tmp_path, plugin=False), f"elasticsearch:{TARGET}", fast_home, monkeypatch)
