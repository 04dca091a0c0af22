"""Tests that the current release finishes the tasks of earlier releases and works with their host agents.

The earlier releases and the hosts are real. The engine is fake.
"""

import asyncio
import gzip
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer
from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.earlier_releases import COMMITS, EarlierRelease
from tests.support.real_hosts.fake_cluster import KINDS, TARGET, break_version, create_fake_cluster
from tests.support.real_hosts.foreign_files import ADD_FOREIGN_FILES, DATA, MOUNT_REPOSITORY, list_foreign_files
from tests.support.real_hosts.installed_agent import INJECTED, InstalledAgent
from tests.support.real_hosts.operators import CliOperator
from tests.support.real_hosts.packages import build_fake_releases, format_archive_name
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import export_credentials, fetch_node_versions, wait_for_host_cleanup

pytestmark = pytest.mark.needs("git")

_UPGRADE = ("upgrade", "books", "--to", f"opensearch:{TARGET}")
_DOWNTIME = (*_UPGRADE, "--downtime", "--watch")
_ROLLBACK = ("task", "rollback", "books", "--yes", "--watch")
_REJECT = ("task", "reject", "books", "--watch")
_RETRY = ("task", "retry", "books", "--watch")
_UNSAFE = {"empty", "discard"}
_WITH_UNSAFE_AGENT = ("3e474f9c", "1f3a1b29")
_WITH_ROLLBACK = ("1f3a1b29", "46806acb", "d123409e", "3c2dd91d", "eb35e7c6", "7dba942f")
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

    def assert_nothing_unsafe_ran(self) -> None:
        assert self.earlier.commit not in _WITH_UNSAFE_AGENT or not self.agent.list_verbs() & _UNSAFE

    def update_agent(self) -> None:
        self.assert_nothing_unsafe_ran()
        self.agent.install(run_cli_command(self.earlier.home, "host", "agent"))

    def list_pids(self) -> list[int]:
        """Return the engine's process id on each host, or 0 if it is stopped."""
        show = "systemctl show --value -p MainPID opensearch"
        return [int(self.books.rack.run(host, show)) for host in self.books.hosts]

    def assert_finished(self, version: str, *, after_recovery: bool = False) -> None:
        """Assert that the cluster is healthy on the given version and that the hosts are clean.

        `after_recovery` allows files set aside by an earlier revert or rollback, which remain after the next upgrade.
        """
        books = self.books
        asyncio.run(wait_for_host_cleanup(books.rack, books.hosts, recovered=after_recovery or version == VERSION))
        assert fetch_node_versions(books) == [version] * len(books.hosts)
        assert books.request("GET", "/_cluster/health").json()["status"] == "green"
        assert books.request("HEAD", "/books").is_success
        assert not any(books.request("GET", "/_cluster/settings").json().values())
        for host in books.hosts:
            assert list_foreign_files(books, host) == self._foreign[host]
            assert not books.rack.run(host, f"sudo find {DATA} -name '.old-*' -o -name 'shardlift*'")


CreateSite = Callable[..., EarlierReleaseSite]


@pytest.fixture
def create_site(rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CreateSite]:
    def create(commit: str = "1f3a1b29", kind: str = "deb", count: int = 3) -> EarlierReleaseSite:
        books = create_fake_cluster(rack, tmp_path, kind, count, prepare=ADD_FOREIGN_FILES + MOUNT_REPOSITORY)
        export_credentials(books, monkeypatch)
        monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
        return EarlierReleaseSite(books, EarlierRelease(commit, fast_home), cleanup)

    with ExitStack() as cleanup:
        yield create


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("commit", _WITH_ROLLBACK)
def test_upgrade_by_earlier_release_can_be_rolled_back(
    create_site: CreateSite, commit: str, kind: str, tmp_path: Path
) -> None:
    site = create_site(commit, kind, count=1)
    if kind == "archive":
        archive = build_fake_releases() / format_archive_name("opensearch", TARGET)
        if commit == "1f3a1b29":  # that release only installs uncompressed archives
            (tmp_path / archive.stem).write_bytes(gzip.decompress(archive.read_bytes()))
            archive = tmp_path / archive.stem
        site.earlier.run("image", "add", str(archive))
    site.earlier.run(*_DOWNTIME)
    site.create_index("newer")
    site.update_shardlift(agent=True).run(*_ROLLBACK)
    site.assert_finished(VERSION)
    assert site.books.request("HEAD", "/newer").status_code == 404


@pytest.mark.parametrize("commit", _WITH_ROLLBACK)
def test_upgrade_by_earlier_release_can_be_finalized(create_site: CreateSite, commit: str) -> None:
    site = create_site(commit, count=1)
    site.earlier.run(*_DOWNTIME)
    site.update_shardlift(agent=True).run("task", "finalize", "books")
    site.assert_finished(TARGET)


@pytest.mark.parametrize("agent", ["updated", "earlier"])
def test_rollback_is_retried_after_failed_package_restore(create_site: CreateSite, agent: str) -> None:
    site = create_site(count=2)
    site.earlier.run(*_DOWNTIME)
    site.create_index("newer")
    site.books.rack.run("h2", "echo pre-invoke=false | sudo tee /etc/dpkg/dpkg.cfg.d/broken")
    site.earlier.run(*_ROLLBACK, code=1)
    assert site.list_pids() == [0, 0]
    site.books.rack.run("h2", "sudo rm /etc/dpkg/dpkg.cfg.d/broken")
    site.update_shardlift(agent=agent == "updated").run(*_RETRY)
    site.assert_finished(VERSION)
    assert site.books.request("HEAD", "/newer").status_code == 404


def test_canary_upgraded_by_earlier_release_can_be_approved(create_site: CreateSite) -> None:
    site = create_site()
    site.upgrade_canary()
    operator = site.update_shardlift(agent=True)
    operator.run("task", "approve", "books")
    operator.run("task", "watch", "books")
    site.assert_finished(TARGET)


@pytest.mark.parametrize("commit", _WITH_UNSAFE_AGENT)
def test_canary_rejection_requires_agent_update(create_site: CreateSite, commit: str) -> None:
    site = create_site(commit)
    site.upgrade_canary()
    operator, pids = site.update_shardlift(agent=False), site.list_pids()
    operator.wait_for(lambda task: (task["waits"] or {}).get("kind") == "approval")
    assert _UPDATE in operator.run(*_REJECT, code=3)
    assert site.list_pids() == pids
    site.update_agent()
    operator.run(*_REJECT)
    site.assert_finished(VERSION)


@pytest.mark.parametrize("call", [f"install:{VERSION}", "discard"])
def test_resumed_canary_rejection_restores_unrelated_files_in_data_path(create_site: CreateSite, call: str) -> None:
    """The canary is stopped if `install` failed, and is already running the old version if `discard` failed."""
    site = create_site()
    canary = site.upgrade_canary()
    site.agent.inject(canary, call)
    assert INJECTED in " ".join(site.earlier.run(*_REJECT, code=1).split())
    assert site.books.rack.run(canary, f"sudo find {DATA} -path '*/.old-*/backups/nfs/index-0'")
    operator = site.update_shardlift(agent=False)
    assert _UPDATE in operator.run(*_RETRY, code=1)
    site.update_agent()
    operator.run(*_RETRY)
    site.assert_finished(VERSION)


@pytest.mark.parametrize("commit", COMMITS)
def test_older_agent_supports_restart_revert_and_upgrade(create_site: CreateSite, commit: str) -> None:
    site = create_site(commit)
    operator, pids = site.update_shardlift(agent=False), site.list_pids()
    operator.run("restart", "books", "--watch")
    assert all(new not in (0, old) for old, new in zip(pids, site.list_pids(), strict=True))
    break_version(site.books, TARGET)
    operator.run(*_UPGRADE, "--no-canary", "--watch", code=1)
    assert fetch_node_versions(site.books) == [VERSION] * 3
    break_version(site.books, "")
    operator.run(*_RETRY)
    site.assert_finished(TARGET, after_recovery=commit not in _WITH_UNSAFE_AGENT)
    site.assert_nothing_unsafe_ran()


@pytest.mark.parametrize("commit", COMMITS)
def test_older_agent_finishes_task_with_stopped_node(create_site: CreateSite, commit: str) -> None:
    site = create_site(commit)
    site.earlier.run(*_UPGRADE, "--no-canary", "--no-rehearse")
    site.earlier.crash_after_step(SubStep.NODE_SHUTDOWN)
    assert site.list_pids().count(0) == 1
    site.update_shardlift(agent=False).run("task", "watch", "books")
    site.assert_finished(TARGET)
    site.assert_nothing_unsafe_ran()


@pytest.mark.parametrize("commit", _WITH_ROLLBACK)
def test_older_agent_supports_downtime_upgrade_rollback_and_finalize(create_site: CreateSite, commit: str) -> None:
    site = create_site(commit, count=1)
    operator = site.update_shardlift(agent=False)
    operator.run(*_DOWNTIME)
    operator.run(*_ROLLBACK)
    site.assert_finished(VERSION)
    operator.run(*_DOWNTIME)
    operator.run("task", "finalize", "books")
    site.assert_finished(TARGET, after_recovery=commit not in _WITH_UNSAFE_AGENT)
    site.assert_nothing_unsafe_ran()


@pytest.mark.parametrize("commit", _WITH_UNSAFE_AGENT)
def test_node_replacement_requires_agent_update(create_site: CreateSite, commit: str) -> None:
    site = create_site(commit)
    operator, pids = site.update_shardlift(agent=False), site.list_pids()
    replace = ("replace", "books", "h2", "--watch")
    assert _UPDATE in operator.run(*replace, code=3)
    if commit == "3e474f9c":  # that release cannot save rollback data
        assert _UPDATE in operator.run(*_DOWNTIME, "--no-rehearse", code=3)  # a rehearsal would leave its digest
    assert site.list_pids() == pids
    site.update_agent()
    operator.run(*replace)
    site.assert_finished(VERSION)
