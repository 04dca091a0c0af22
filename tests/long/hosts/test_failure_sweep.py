"""Tests that fail each agent call of a full-cluster restart upgrade and of a rejection (see `sweep.py`)."""

import asyncio
from pathlib import Path

import httpx
import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.foreign_files import ADD_FOREIGN_FILES, DATA, MOUNT_REPOSITORY, list_foreign_files
from tests.support.real_hosts.installed_agent import InstalledAgent
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.sweep import FailureSweep
from tests.support.real_hosts.upgrades import export_credentials, fetch_node_versions, wait_for_host_cleanup
from tests.support.resume import Checkpoint

# A rejection removes this setting. Without it, the next rejection would make fewer calls.
_ADD_INITIAL_MASTERS = """
file=/etc/opensearch/opensearch.yml setting=cluster.initial_cluster_manager_nodes
sudo grep -q ^$setting $file || echo $setting: '["h1", "h2", "h3"]' | sudo tee -a $file
"""


class HostSweep(FailureSweep):
    name, target = "books", TARGET

    def __init__(self, books: BooksCluster, home: Path) -> None:
        self.books, agent = books, InstalledAgent(books)
        agent.install(run_cli_command(home, "host", "agent"))
        books.request("PUT", "/books", {"settings": {"number_of_replicas": self.node_count // 2}}).raise_for_status()
        run_cli_command(home, *agent.adopt_command)
        super().__init__(CliOperator(books, home), agent, books.hosts[0])

    def request(self, method: str, path: str) -> httpx.Response:
        return self.books.request(method, path, host=self.host)

    def list_foreign_files(self) -> object:
        return list_foreign_files(self.books, self.host)

    def assert_restored(self) -> None:
        books = self.books
        asyncio.run(wait_for_host_cleanup(books.rack, [self.host], recovered=True))
        assert fetch_node_versions(books) == [VERSION] * self.node_count
        assert books.request("HEAD", "/books").is_success
        assert not any(books.request("GET", "/_cluster/settings").json().values())
        assert list_foreign_files(books, self.host) == self._foreign
        assert not books.rack.run(self.host, f"sudo find {DATA} -name '.old-*' -o -name 'shardlift*'")


class HostUpgradeSweep(HostSweep):
    words = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
    node_count = 1

    def prepare(self) -> None:
        """Do nothing, because the cluster needs no preparation."""


class HostRejectionSweep(HostSweep):
    words = ("task", "reject", "books", "--watch")
    node_count = 3

    def prepare(self) -> None:
        if TARGET not in fetch_node_versions(self.books):  # after a refusal, the canary is still waiting
            self.books.rack.run(self.host, _ADD_INITIAL_MASTERS)
            self.host = self.operator.upgrade_canary(TARGET, "--no-rehearse", "--no-snapshot")


@pytest.mark.parametrize("kind", [HostUpgradeSweep, HostRejectionSweep], ids=["downtime", "rejection"])
def test_node_is_recoverable_after_any_failed_agent_call(
    kind: type[HostSweep],
    rack: Rack,
    tmp_path: Path,
    *,
    fast_home: Path,
    monkeypatch: pytest.MonkeyPatch,
    checkpoint: Checkpoint,
) -> None:
    books = create_fake_cluster(rack, tmp_path, count=kind.node_count, prepare=ADD_FOREIGN_FILES + MOUNT_REPOSITORY)
    export_credentials(books, monkeypatch)
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
    server = KillableServer(fast_home)
    server.start()
    try:
        kind(books, fast_home).run_sweep(checkpoint)
    finally:
        server.kill()
