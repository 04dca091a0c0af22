"""Tests that upgrade small clusters on real hosts with a full-cluster restart, write data, and roll back."""

import asyncio
import json
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift.engine.roles import get_recovery_role
from shardlift.model import EngineKind, SubStep, TaskKind
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine.rollback_dataset import RollbackDataset
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT
from tests.support.fake_hosts.certificates import make_client_ssl_context
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN
from tests.support.real_hosts.small_cluster import TARGETS
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    RestartingServer,
    add_java_option,
    add_plugin,
    approve_and_wait,
    fetch_engine_logs,
    fetch_plugin_versions,
    reinstall_from_rpm,
    wait_for_host_cleanup,
)

SmallBooks = Callable[[str, int], BooksCluster]
ROLLBACK = ("task", "rollback", "books", "--yes")
# Lists the package, hold, binaries, plugins, configuration, keystore, environment and unit.
_RELEASE = """sudo sh -c '
dpkg-query -W -f "\\${Status} \\${Version}\\n" ENGINE; rpm -q ENGINE
find /etc/ENGINE /usr/share/ENGINE ! -path "*/logs/*" -printf "%p %y\\n" | sort
find /etc/ENGINE /etc/default/ENGINE /etc/sysconfig/ENGINE /usr/lib/systemd/system/ENGINE.service -type f \
    -exec sha256sum {} + | sort' 2>/dev/null"""
_INSTALLS_OLD = """sudo timeout 600 sh -c '
until ls /var/lib/shardlift-kept/*/*.returning && pgrep -x dpkg; do sleep 0.05; done; sleep 0.3' 2>/dev/null"""


class RollbackScenario:
    """A cluster with documents and a snapshot, and a record of its initial state to compare after a rollback."""

    def __init__(self, books: BooksCluster, home: Path, shelves: RollbackDataset) -> None:
        self.books, self.home, self.shelves = books, home, shelves
        self.target = TARGETS[books.engine]
        if role := get_recovery_role(EngineKind(books.engine)):
            shelves.request("PUT", "/_plugins/_security/api/roles/way_back", role)
            shelves.request("PUT", "/_plugins/_security/api/rolesmapping/way_back", {"users": [UPGRADE_ACCOUNT[0]]})
        shelves.populate()
        shelves.request("PUT", "/_snapshot/r", {"type": "fs", "settings": {"location": "r"}})
        self._take_snapshot("before")
        self._documents, self._releases = shelves.fetch_documents(), self._read_installation_state()

    @property
    def upgrade_args(self) -> tuple[str, ...]:
        return "upgrade", "books", "--to", self.target, "--downtime", "--no-rehearse"

    def run_command(self, *args: str, code: int = 0) -> str:
        """Run a CLI command to completion, assert its exit code, and return its output."""
        with tempfile.TemporaryDirectory() as directory:
            output = Path(directory) / "output"
            exit_code = ShardliftProcess(self.home, *args, output=output).wait(UPGRADE_TIMEOUT_S)
            print(printed := output.read_text())
        assert exit_code == code, fetch_engine_logs(self.books)
        return " ".join(printed.split())

    def write_on_new_version(self) -> None:
        assert self.shelves.fetch_versions() == {self.target.partition(":")[2]}
        assert self.shelves.fetch_documents() == self._documents
        self.shelves.modify_data()
        assert self.shelves.fetch_documents() != self._documents
        self._take_snapshot("newer")

    def assert_rolled_back(self) -> None:
        shelves = self.shelves
        assert (shelves.fetch_versions(), shelves.fetch_documents()) == ({self.books.version}, self._documents)
        assert not any(shelves.request("GET", "/_cluster/settings").values())
        assert self._read_installation_state() == self._releases
        asyncio.run(wait_for_host_cleanup(self.books.rack, self.books.hosts, recovered=True))
        self.assert_no_rollback_data()
        self._take_snapshot("again")
        shelves.request("DELETE", "/_snapshot/r/again")
        renamed = {"indices": "shelf-deleted", "rename_pattern": "shelf", "rename_replacement": "restored"}
        # If the new version took a snapshot, the rollback has moved the earlier ones to a read-only repository.
        (repository,) = (
            name
            for name in shelves.request("GET", "/_snapshot")
            if shelves.request("GET", f"/_snapshot/{name}/before?ignore_unavailable=true")["snapshots"]
        )
        shelves.request("POST", f"/_snapshot/{repository}/before/_restore?wait_for_completion=true", renamed)
        restored = {
            ("shelf-deleted", at): document for (_, at), document in shelves.fetch_documents("restored-*").items()
        }
        assert restored == {key: document for key, document in self._documents.items() if key[0] == "shelf-deleted"}
        shelves.request("DELETE", "/restored-deleted")

    def assert_no_rollback_data(self) -> None:
        for name in self.books.hosts:
            assert "shardlift" not in self.books.rack.run(name, f"sudo ls -A /var/lib/{self.books.engine}")

    def _read_installation_state(self) -> list[list[str]]:
        script = _RELEASE.replace("ENGINE", self.books.engine)
        return [self.books.rack.run(name, script).splitlines() for name in self.books.hosts]

    def _take_snapshot(self, name: str) -> None:
        response = self.shelves.request("PUT", f"/_snapshot/r/{name}?wait_for_completion=true", {"indices": "shelf-*"})
        assert response["snapshot"]["state"] == "SUCCESS", response


@contextmanager
def open_rollback_scenario(books: BooksCluster, home: Path) -> Iterator[RollbackScenario]:
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=make_client_ssl_context(books.ca), timeout=150) as client:
        yield RollbackScenario(books, home, RollbackDataset(client))


def list_tasks(home: Path) -> list[dict[str, Any]]:
    tasks: list[dict[str, Any]] = json.loads(run_cli_command(home, "task", "list", "books", "--json"))["tasks"]
    return tasks


def test_upgrade_and_rollback_survive_server_crash_after_each_sub_step(
    small_books: SmallBooks, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One host has a package hold. The other has no package repository, so Shardlift uploads both releases."""
    books, points = small_books("opensearch", 2), fast_home / "crashes.json"
    books.rack.run("h1", "sudo apt-mark hold opensearch")
    books.rack.run("h2", "sudo rm /etc/apt/sources.list.d/local.list && sudo apt-get update && sudo apt-get clean")
    add_java_option(books)
    points.write_text("[]")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
    server = RestartingServer(fast_home, points)

    def run_with_crashes(kind: TaskKind, *args: str) -> None:
        points.write_text(json.dumps([["acted", books.hosts[step % 2], step] for step in SubStep]))
        output = fast_home / f"{kind}.log"
        ShardliftProcess(fast_home, *args, output=output).wait(
            UPGRADE_TIMEOUT_S
        )  # the server may die before responding
        task = asyncio.run(approve_and_wait(fast_home, server, "books"))
        assert (task["kind"], task["status"]) == (kind, "SUCCESS"), f"{output.read_text()}{task['fail_message']}"
        assert json.loads(points.read_text()) == []

    with open_rollback_scenario(books, fast_home) as scenario:
        server.start()
        try:
            run_cli_command(fast_home, "image", "add", str(books.rack.home / "share/repo/opensearch_3.4.0_amd64.deb"))
            assert (
                "no package repository of this host provides its current version, opensearch 2.19.4"
                in scenario.run_command(*scenario.upgrade_args, code=3)
            )
            run_cli_command(fast_home, "image", "add", str(books.rack.home / "share/repo/opensearch_2.19.4_amd64.deb"))
            run_with_crashes(TaskKind.UPGRADING, *scenario.upgrade_args)
            scenario.write_on_new_version()
            books.rack.run("h1", "sudo rm /etc/apt/sources.list.d/local.list")  # rollback needs no repository
            run_with_crashes(TaskKind.ROLLING_BACK, *ROLLBACK)
            scenario.assert_rolled_back()
            assert "it has already been rolled back" in scenario.run_command(*ROLLBACK, code=3)
        finally:
            server.kill()


def test_rpm_upgrade_can_be_rolled_back_until_finalized(small_books: SmallBooks, fast_home: Path) -> None:
    books = small_books("opensearch", 1)
    add_plugin(books, OPENSEARCH_PLUGIN)
    reinstall_from_rpm(books)
    run_cli_command(fast_home, "image", "add", str(books.rack.home / f"share/plugins/{OPENSEARCH_PLUGIN}-3.4.0.0.zip"))
    with open_rollback_scenario(books, fast_home) as scenario:
        scenario.run_command(*scenario.upgrade_args, "--watch")
        scenario.write_on_new_version()
        books.rack.run("h1", "echo FOR_THE_NEW_VERSION=1 | sudo tee -a /etc/sysconfig/opensearch")
        scenario.run_command(*ROLLBACK, "--watch")
        scenario.assert_rolled_back()
        assert fetch_plugin_versions(books, OPENSEARCH_PLUGIN) == ["2.19.4.0"]

        scenario.run_command(*scenario.upgrade_args, "--watch")
        scenario.shelves.modify_data()
        newer = scenario.shelves.fetch_documents()
        scenario.run_command("task", "finalize", "books")
        asyncio.run(wait_for_host_cleanup(books.rack, books.hosts, recovered=True))
        scenario.assert_no_rollback_data()
        assert "finalize` deleted it" in scenario.run_command(*ROLLBACK, code=3)
        assert (scenario.shelves.fetch_versions(), scenario.shelves.fetch_documents()) == ({"3.4.0"}, newer)


def test_elasticsearch_is_rolled_back_automatically_and_on_request(small_books: SmallBooks, fast_home: Path) -> None:
    """Elasticsearch 8 migrates the data directory before it rejects the mapping, so 7.17 could not start on it."""
    books = small_books("elasticsearch", 1)
    mapping = {"properties": {"sent": {"type": "date", "format": "week_year"}}}
    books.request("PUT", "/inbox", {"settings": {"number_of_replicas": 0}, "mappings": mapping}).raise_for_status()
    with open_rollback_scenario(books, fast_home) as scenario:
        assert "Unknown pattern letter" in scenario.run_command(*scenario.upgrade_args, "--watch", code=1)
        assert [task["status"] for task in list_tasks(fast_home)] == ["SUCCESS", "FAILED"]
        scenario.assert_rolled_back()

        scenario.shelves.request("DELETE", "/inbox")
        scenario.run_command(*scenario.upgrade_args, "--watch")
        scenario.write_on_new_version()
        scenario.run_command(*ROLLBACK, "--watch")
        scenario.assert_rolled_back()


def test_rollback_survives_host_power_loss(small_books: SmallBooks, fast_home: Path, tmp_path: Path) -> None:
    """The power fails while the host installs the old package."""
    books = small_books("elasticsearch", 2)
    with open_rollback_scenario(books, fast_home) as scenario:
        scenario.run_command(*scenario.upgrade_args, "--watch")
        scenario.write_on_new_version()
        rollback = ShardliftProcess(fast_home, *ROLLBACK, "--watch", output=tmp_path / "output")
        try:
            books.rack.run("h2", _INSTALLS_OLD)
            books.rack.kill("h2")
            assert [*(books.rack.home / "h2/disk/var/lib/shardlift-kept").glob("*/*.returning")]
            books.rack.boot("h2")
            assert rollback.wait(UPGRADE_TIMEOUT_S) == 0, (tmp_path / "output").read_text() + fetch_engine_logs(books)
        finally:
            rollback.kill()
        assert "ConditionPathExists" in books.rack.run("h2", "sudo journalctl -b --no-pager -u elasticsearch")
        scenario.assert_rolled_back()
