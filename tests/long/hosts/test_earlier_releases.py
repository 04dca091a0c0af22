"""Tests that the current release finishes the tasks of earlier releases and refuses another agent protocol.

The earlier releases and the hosts are real. The engine is fake.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from shardlift.hosts.agent.compatibility import PROTOCOL
from shardlift.hosts.agent.systemd import build_agent_script
from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.earlier_releases import COMMITS, EarlierRelease
from tests.support.real_hosts.fake_cluster import KINDS, TARGET, create_fake_cluster
from tests.support.real_hosts.foreign_files import ADD_FOREIGN_FILES, DATA, MOUNT_REPOSITORY, list_foreign_files
from tests.support.real_hosts.installed_agent import InstalledAgent
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.packages import build_fake_releases, format_archive_name
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import export_credentials, fetch_node_versions, wait_for_host_cleanup

pytestmark = [pytest.mark.needs("git"), pytest.mark.parametrize("commit", COMMITS)]

_UPGRADE = ("upgrade", "books", "--to", f"opensearch:{TARGET}")
_DOWNTIME = (*_UPGRADE, "--downtime", "--watch")
_ROLLBACK = ("task", "rollback", "books", "--yes", "--watch")
_RETRY = ("task", "retry", "books", "--watch")
_UPDATE = "shardlift host agent"


class EarlierReleaseSite:
    """A cluster that an earlier release has adopted. Sudo allows only that release's agent."""

    def __init__(self, books: BooksCluster, earlier: EarlierRelease, cleanup: ExitStack) -> None:
        self.books, self.earlier, self._cleanup = books, earlier, cleanup
        self.agent = InstalledAgent(books)
        self.create_index("books")
        self.agent.install(earlier.run("host", "agent"))
        earlier.run(*self.agent.adopt_command)
        self._foreign = {host: list_foreign_files(books, host) for host in books.hosts}

    def create_index(self, name: str) -> None:
        settings = {"number_of_replicas": min(1, len(self.books.hosts) - 1)}
        self.books.request("PUT", f"/{name}", {"settings": settings}).raise_for_status()

    def upgrade_canary(self) -> str:
        """Upgrade a canary with the earlier release, and return its name."""
        self.earlier.run_until_output("shardlift task approve", *_UPGRADE, "--no-rehearse", "--watch")
        (canary,) = (host for host in self.books.hosts if TARGET in self.books.request("GET", "/", host=host).text)
        return canary

    def update_shardlift(self, *, agent: bool) -> CliOperator:
        """Remove injected faults, and start the current server on the state directory."""
        for host in self.books.hosts:
            self.agent.reset(host)
        if agent:
            self.update_agent()
        server = KillableServer(self.earlier.home)
        server.start()
        self._cleanup.callback(server.kill)
        return CliOperator(self.books, self.earlier.home)

    def update_agent(self) -> None:
        self.agent.install(run_cli_command(self.earlier.home, "host", "agent"))

    def install_agent_with_other_protocol(self) -> None:
        self.agent.install(build_agent_script().decode().replace(f"\nPROTOCOL={PROTOCOL} ", "\nPROTOCOL=8 "))

    def list_pids(self) -> list[int]:
        """Return the engine's process id on each host, or 0 if it is stopped."""
        show = "systemctl show --value -p MainPID opensearch"
        return [int(self.books.rack.run(host, show)) for host in self.books.hosts]

    def assert_finished(self, version: str) -> None:
        """Assert that the cluster is healthy on the given version and that the hosts are clean."""
        books = self.books
        asyncio.run(wait_for_host_cleanup(books.rack, books.hosts, recovered=version == VERSION))
        assert fetch_node_versions(books) == [version] * len(books.hosts)
        assert books.request("GET", "/_cluster/health").json()["status"] == "green"
        assert books.request("HEAD", "/books").is_success
        assert not any(books.request("GET", "/_cluster/settings").json().values())
        for host in books.hosts:
            assert list_foreign_files(books, host) == self._foreign[host]
            assert not books.rack.run(host, f"sudo find {DATA} -name '.old-*' -o -name 'shardlift*'")


CreateSite = Callable[..., EarlierReleaseSite]


@pytest.fixture
def create_site(
    commit: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[CreateSite]:
    def create(kind: str = "deb", count: int = 3) -> EarlierReleaseSite:
        books = create_fake_cluster(rack, tmp_path, kind, count, prepare=ADD_FOREIGN_FILES + MOUNT_REPOSITORY)
        export_credentials(books, monkeypatch)
        monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
        return EarlierReleaseSite(books, EarlierRelease(commit, fast_home), cleanup)

    with ExitStack() as cleanup:
        yield create


@pytest.mark.parametrize("kind", KINDS)
def test_upgrade_by_earlier_release_can_be_rolled_back(create_site: CreateSite, kind: str) -> None:
    site = create_site(kind, count=1)
    if kind == "archive":
        site.earlier.run("image", "add", str(build_fake_releases() / format_archive_name("opensearch", TARGET)))
    site.earlier.run(*_DOWNTIME)
    site.create_index("newer")
    site.update_shardlift(agent=True).run(*_ROLLBACK)
    site.assert_finished(VERSION)
    assert site.books.request("HEAD", "/newer").status_code == 404


def test_upgrade_by_earlier_release_can_be_finalized(create_site: CreateSite) -> None:
    site = create_site(count=1)
    site.earlier.run(*_DOWNTIME)
    site.update_shardlift(agent=True).run("task", "finalize", "books")
    site.assert_finished(TARGET)


def test_rollback_is_retried_after_failed_package_restore(create_site: CreateSite) -> None:
    site = create_site(count=2)
    site.earlier.run(*_DOWNTIME)
    site.create_index("newer")
    site.books.rack.run("h2", "echo pre-invoke=false | sudo tee /etc/dpkg/dpkg.cfg.d/broken")
    site.earlier.run(*_ROLLBACK, code=1)
    assert site.list_pids() == [0, 0]
    site.books.rack.run("h2", "sudo rm /etc/dpkg/dpkg.cfg.d/broken")
    site.update_shardlift(agent=True).run(*_RETRY)
    site.assert_finished(VERSION)
    assert site.books.request("HEAD", "/newer").status_code == 404


def test_canary_upgraded_by_earlier_release_can_be_approved(create_site: CreateSite) -> None:
    site = create_site()
    site.upgrade_canary()
    operator = site.update_shardlift(agent=True)
    operator.run("task", "approve", "books")
    operator.run("task", "watch", "books")
    site.assert_finished(TARGET)


def test_agent_with_other_protocol_is_refused_before_any_node_stops(create_site: CreateSite) -> None:
    site = create_site()
    site.install_agent_with_other_protocol()
    operator, pids = site.update_shardlift(agent=False), site.list_pids()
    assert _UPDATE in operator.run("restart", "books", "--watch", code=1)
    assert _UPDATE in operator.run("replace", "books", "h2", "--watch", code=1)
    assert _UPDATE in operator.run(*_UPGRADE, "--no-canary", "--no-snapshot", "--watch", code=1)
    assert site.list_pids() == pids


def test_task_with_stopped_node_continues_once_the_agent_is_updated(create_site: CreateSite) -> None:
    site = create_site()
    site.earlier.run(*_UPGRADE, "--no-canary", "--no-rehearse")
    site.earlier.crash_after_step(SubStep.NODE_SHUTDOWN)
    site.install_agent_with_other_protocol()
    operator = site.update_shardlift(agent=False)
    operator.wait_for(lambda task: _UPDATE in (task["waits"] or {}).get("reason", ""))
    assert site.list_pids().count(0) == 1
    site.update_agent()
    operator.run("task", "watch", "books")
    site.assert_finished(TARGET)
