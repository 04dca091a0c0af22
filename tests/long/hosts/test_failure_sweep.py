"""Tests that fail each agent call of a full-cluster restart upgrade and of a rejection (see `sweep.py`)."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from tests.support.engine.server import Server
from tests.support.quick_start import command
from tests.support.real_hosts.books import VERSION, Books
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.foreign_files import ADD_FOREIGN_FILES, DATA, MOUNT_REPOSITORY, list_foreign_files
from tests.support.real_hosts.installed_agent import InstalledAgent
from tests.support.real_hosts.operators import Operator
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.sweep import Sweep
from tests.support.real_hosts.upgrades import log_in, nothing_left, versions_of

# A rejection removes this setting. Without it, the next rejection would make fewer calls.
_ADD_INITIAL_MASTERS = """
file=/etc/opensearch/opensearch.yml setting=cluster.initial_cluster_manager_nodes
sudo grep -q ^$setting $file || echo $setting: '["h1", "h2", "h3"]' | sudo tee -a $file
"""


class HostSweep(Sweep):
    name, target = "books", TARGET

    def __init__(self, books: Books, home: Path) -> None:
        self.books, agent = books, InstalledAgent(books)
        agent.install(command(home, "host", "agent"))
        books.call("PUT", "/books", {"settings": {"number_of_replicas": self.node_count // 2}}).raise_for_status()
        command(home, *agent.adoption)
        super().__init__(Operator(books, home), agent, books.hosts[0])

    def call(self, method: str, path: str) -> httpx.Response:
        return self.books.call(method, path, host=self.host)

    def list_foreign_files(self) -> object:
        return list_foreign_files(self.books, self.host)

    def assert_restored(self) -> None:
        books = self.books
        asyncio.run(nothing_left(books.rack, [self.host], recovered=True))
        assert versions_of(books) == [VERSION] * self.node_count
        assert books.call("HEAD", "/books").is_success
        assert not any(books.call("GET", "/_cluster/settings").json().values())
        assert list_foreign_files(books, self.host) == self._foreign
        assert not books.rack.run(self.host, f"sudo find {DATA} -name '.old-*' -o -name 'shardlift*'")


class DowntimeSweep(HostSweep):
    words = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
    node_count = 1

    def prepare(self) -> None:
        """Do nothing, because the cluster needs no preparation."""


class RejectionSweep(HostSweep):
    words = ("task", "reject", "books", "--watch")
    node_count = 3

    def prepare(self) -> None:
        if TARGET not in versions_of(self.books):  # after a refusal, the canary is still waiting
            self.books.rack.run(self.host, _ADD_INITIAL_MASTERS)
            self.host = self.operator.upgrade_canary(TARGET, "--no-rehearse")


@pytest.mark.parametrize("kind", [DowntimeSweep, RejectionSweep], ids=["downtime", "rejection"])
def test_no_failed_agent_call_strands_a_node(
    kind: type[HostSweep], rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, count=kind.node_count, prepare=ADD_FOREIGN_FILES + MOUNT_REPOSITORY)
    log_in(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
    server = Server(fast_home)
    server.start()
    try:
        kind(books, fast_home).sweep()
    finally:
        server.kill()
