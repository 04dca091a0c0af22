"""Tests that upgrade small clusters on real hosts with a full-cluster restart, write data, and roll back."""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift.engine.roles import way_back_role
from shardlift.model import EngineKind, SubStep, TaskKind
from tests.support.engine.secured import ADMIN, LOGIN
from tests.support.engine.shelves import Shelves
from tests.support.fake_hosts.certificates import trusting
from tests.support.quick_start import Shardlift, command
from tests.support.real_hosts.books import Books
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN
from tests.support.real_hosts.small import TARGETS
from tests.support.real_hosts.upgrades import (
    UPGRADE_S,
    RevivingServer,
    add_java_option,
    add_plugin,
    ended,
    logs,
    nothing_left,
    plugins_of,
    use_rpm,
)

SmallBooks = Callable[[str, int], Books]
ROLLBACK = ("task", "rollback", "books", "--yes")
# Lists the package, hold, binaries, plugins, configuration, keystore, environment and unit.
_RELEASE = """sudo sh -c '
dpkg-query -W -f "\\${Status} \\${Version}\\n" ENGINE; rpm -q ENGINE
find /etc/ENGINE /usr/share/ENGINE ! -path "*/logs/*" -printf "%p %y\\n" | sort
find /etc/ENGINE /etc/default/ENGINE /etc/sysconfig/ENGINE /usr/lib/systemd/system/ENGINE.service -type f \
    -exec sha256sum {} + | sort' 2>/dev/null"""
_INSTALLS_OLD = """sudo timeout 600 sh -c '
until ls /var/lib/shardlift-kept/*/*.returning && pgrep -x dpkg; do sleep 0.05; done; sleep 0.3' 2>/dev/null"""


class Way:
    """A cluster with documents and a snapshot, and a record of its initial state to compare after a rollback."""

    def __init__(self, books: Books, home: Path, shelves: Shelves) -> None:
        self.books, self.home, self.shelves = books, home, shelves
        self.target = TARGETS[books.engine]
        if role := way_back_role(EngineKind(books.engine)):
            shelves.call("PUT", "/_plugins/_security/api/roles/way_back", role)
            shelves.call("PUT", "/_plugins/_security/api/rolesmapping/way_back", {"users": [LOGIN[0]]})
        shelves.fill()
        shelves.call("PUT", "/_snapshot/r", {"type": "fs", "settings": {"location": "r"}})
        self._snapshot("before")
        self._documents, self._releases = shelves.documents(), self._release()

    @property
    def upgrade(self) -> tuple[str, ...]:
        return "upgrade", "books", "--to", self.target, "--downtime", "--no-rehearse"

    def watch(self, *words: str, code: int = 0) -> str:
        """Run a CLI command to completion, assert its exit code, and return its output."""
        with tempfile.TemporaryDirectory() as folder:
            output = Path(folder) / "output"
            found = Shardlift(self.home, *words, output=output).wait(UPGRADE_S)
            print(said := output.read_text())
        assert found == code, logs(self.books)
        return " ".join(said.split())

    def use_new_version(self) -> None:
        assert self.shelves.versions() == {self.target.partition(":")[2]}
        assert self.shelves.documents() == self._documents
        self.shelves.change()
        assert self.shelves.documents() != self._documents
        self._snapshot("newer")

    def assert_as_before(self) -> None:
        shelves = self.shelves
        assert (shelves.versions(), shelves.documents()) == ({self.books.version}, self._documents)
        assert not any(shelves.call("GET", "/_cluster/settings").values())
        assert self._release() == self._releases
        asyncio.run(nothing_left(self.books.rack, self.books.hosts, recovered=True))
        self.assert_no_tree()
        self._snapshot("again")
        shelves.call("DELETE", "/_snapshot/r/again")
        renamed = {"indices": "shelf-deleted", "rename_pattern": "shelf", "rename_replacement": "restored"}
        shelves.call("POST", "/_snapshot/r/before/_restore?wait_for_completion=true", renamed)
        restored = {("shelf-deleted", at): one for (_, at), one in shelves.documents("restored-*").items()}
        assert restored == {key: one for key, one in self._documents.items() if key[0] == "shelf-deleted"}
        shelves.call("DELETE", "/restored-deleted")

    def assert_no_tree(self) -> None:
        for name in self.books.hosts:
            assert "shardlift" not in self.books.rack.run(name, f"sudo ls -A /var/lib/{self.books.engine}")

    def _release(self) -> list[list[str]]:
        script = _RELEASE.replace("ENGINE", self.books.engine)
        return [self.books.rack.run(name, script).splitlines() for name in self.books.hosts]

    def _snapshot(self, name: str) -> None:
        made = self.shelves.call("PUT", f"/_snapshot/r/{name}?wait_for_completion=true", {"indices": "shelf-*"})
        assert made["snapshot"]["state"] == "SUCCESS", made


@contextmanager
def way_of(books: Books, home: Path) -> Iterator[Way]:
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=trusting(books.ca), timeout=150) as client:
        yield Way(books, home, Shelves(client))


def tasks(home: Path) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(command(home, "task", "list", "books", "--json"))["tasks"]
    return found


def test_two_nodes_of_opensearch_while_the_server_dies_after_each_sub_step(
    small_books: SmallBooks, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One host has a package hold. The other has no package repository, so Shardlift uploads both releases."""
    books, points = small_books("opensearch", 2), fast_home / "crashes.json"
    books.rack.run("h1", "sudo apt-mark hold opensearch")
    books.rack.run("h2", "sudo rm /etc/apt/sources.list.d/local.list && sudo apt-get update && sudo apt-get clean")
    add_java_option(books)
    points.write_text("[]")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_LEASE_S", "60")  # a busy machine can stall processes for seconds
    server = RevivingServer(fast_home, points)

    def despite_kills(kind: TaskKind, *words: str) -> None:
        points.write_text(json.dumps([["acted", books.hosts[step % 2], step] for step in SubStep]))
        output = fast_home / f"{kind}.log"
        Shardlift(fast_home, *words, output=output).wait(UPGRADE_S)  # the server may die before responding
        task = asyncio.run(ended(fast_home, server, "books"))
        assert (task["kind"], task["status"]) == (kind, "SUCCESS"), f"{output.read_text()}{task['fail_message']}"
        assert json.loads(points.read_text()) == []

    with way_of(books, fast_home) as way:
        server.start()
        try:
            command(fast_home, "image", "add", str(books.rack.home / "share/repo/opensearch_3.4.0_amd64.deb"))
            assert "no package repository of this host provides its current version, opensearch 2.19.4" in way.watch(
                *way.upgrade, code=3
            )
            command(fast_home, "image", "add", str(books.rack.home / "share/repo/opensearch_2.19.4_amd64.deb"))
            despite_kills(TaskKind.UPGRADING, *way.upgrade)
            way.use_new_version()
            books.rack.run("h1", "sudo rm /etc/apt/sources.list.d/local.list")  # rollback needs no repository
            despite_kills(TaskKind.ROLLING_BACK, *ROLLBACK)
            way.assert_as_before()
            assert "it has already been rolled back" in way.watch(*ROLLBACK, code=3)
        finally:
            server.kill()


def test_one_node_of_opensearch_from_rpm_rolls_back_and_then_stays(small_books: SmallBooks, fast_home: Path) -> None:
    books = small_books("opensearch", 1)
    add_plugin(books, OPENSEARCH_PLUGIN)
    use_rpm(books)
    command(fast_home, "image", "add", str(books.rack.home / f"share/plugins/{OPENSEARCH_PLUGIN}-3.4.0.0.zip"))
    with way_of(books, fast_home) as way:
        way.watch(*way.upgrade, "--watch")
        way.use_new_version()
        books.rack.run("h1", "echo FOR_THE_NEW_VERSION=1 | sudo tee -a /etc/sysconfig/opensearch")
        way.watch(*ROLLBACK, "--watch")
        way.assert_as_before()
        assert plugins_of(books, OPENSEARCH_PLUGIN) == ["2.19.4.0"]

        way.watch(*way.upgrade, "--watch")
        way.shelves.change()
        newer = way.shelves.documents()
        way.watch("task", "finalize", "books")
        asyncio.run(nothing_left(books.rack, books.hosts, recovered=True))
        way.assert_no_tree()
        assert "finalize` deleted it" in way.watch(*ROLLBACK, code=3)
        assert (way.shelves.versions(), way.shelves.documents()) == ({"3.4.0"}, newer)


def test_one_node_of_elasticsearch_returns_by_itself_and_then_on_request(
    small_books: SmallBooks, fast_home: Path
) -> None:
    """Elasticsearch 8 migrates the data directory before it rejects the mapping, so 7.17 could not start on it."""
    books = small_books("elasticsearch", 1)
    mapping = {"properties": {"sent": {"type": "date", "format": "week_year"}}}
    books.call("PUT", "/inbox", {"settings": {"number_of_replicas": 0}, "mappings": mapping}).raise_for_status()
    with way_of(books, fast_home) as way:
        assert "Unknown pattern letter" in way.watch(*way.upgrade, "--watch", code=1)
        assert [one["status"] for one in tasks(fast_home)] == ["SUCCESS", "FAILED"]
        way.assert_as_before()

        way.shelves.call("DELETE", "/inbox")
        way.watch(*way.upgrade, "--watch")
        way.use_new_version()
        way.watch(*ROLLBACK, "--watch")
        way.assert_as_before()


def test_two_nodes_of_elasticsearch_while_a_host_dies_in_the_rollback(
    small_books: SmallBooks, fast_home: Path, tmp_path: Path
) -> None:
    """The power fails while the host installs the old package."""
    books = small_books("elasticsearch", 2)
    with way_of(books, fast_home) as way:
        way.watch(*way.upgrade, "--watch")
        way.use_new_version()
        rollback = Shardlift(fast_home, *ROLLBACK, "--watch", output=tmp_path / "output")
        try:
            books.rack.run("h2", _INSTALLS_OLD)
            books.rack.kill("h2")
            assert [*(books.rack.home / "h2/disk/var/lib/shardlift-kept").glob("*/*.returning")]
            books.rack.boot("h2")
            assert rollback.wait(UPGRADE_S) == 0, (tmp_path / "output").read_text() + logs(books)
        finally:
            rollback.kill()
        assert "ConditionPathExists" in books.rack.run("h2", "sudo journalctl -b --no-pager -u elasticsearch")
        way.assert_as_before()
