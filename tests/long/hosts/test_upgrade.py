"""Tests that upgrade secured clusters on real hosts over SSH with dnf, apt and archives, under client load."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.quick_start import Shardlift, command
from tests.support.real_hosts.archives import (
    TARGET,
    TARGET_ARCHIVE,
    VERSION,
    make_inside_books,
    make_package_books,
    open_archive_books,
)
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.packages import ELASTICSEARCH_PLUGIN
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import UPGRADE_S, adopt, log_in, plugins_of, upgraded, use_rpm, versions_of


async def test_one_cluster_has_hosts_with_rpm_and_with_deb(
    books: Books, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_rpm(books)
    found = await upgraded(books, "opensearch:3.4.0", fast_home, monkeypatch)
    assert {name: host["kind"] for name, host in found.items()} == {"h1": "rpm", "h2": "deb", "h3": "deb"}
    assert books.rack.run("h1", "sudo rpm -q opensearch").strip() == "opensearch-3.4.0-1.x86_64"


async def test_elasticsearch_is_upgraded_by_dnf_and_apt(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root owns the configuration, one keystore has a password, and the packages try to restart each node."""
    books, plugin = make_package_books(rack, tmp_path), f"archives/{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"
    found = await upgraded(books, f"elasticsearch:{TARGET}", fast_home, monkeypatch, files=(plugin,))
    assert {name: host["kind"] for name, host in found.items()} == {"h1": "rpm", "h2": "deb", "h3": "deb"}
    assert {name: host["keystore"] for name, host in found.items()} == {"h1": "password", "h2": "plain", "h3": "plain"}
    assert plugins_of(books, ELASTICSEARCH_PLUGIN) == [TARGET] * len(HOSTS)


async def test_a_cluster_is_upgraded_by_archive(rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Upgrade from a .tar.gz with default options. The nodes have a plugin that the new archive lacks."""
    books = open_archive_books(rack)
    files = f"archives/{TARGET_ARCHIVE}", f"archives/{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"
    await upgraded(books, f"elasticsearch:{TARGET}", fast_home, monkeypatch, files=files)
    assert rack.run("h1", "readlink /opt/elasticsearch").strip() == f"/opt/elasticsearch-{TARGET}"
    assert plugins_of(books, ELASTICSEARCH_PLUGIN) == [TARGET] * len(HOSTS)


def test_a_command_without_a_server_outlasts_a_database_that_hangs(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the archives are uploaded, the database stays locked for longer than the lease duration."""
    books = open_archive_books(rack)
    log_in(books, monkeypatch)
    for file in (TARGET_ARCHIVE, f"{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"):
        command(fast_home, "image", "add", str(rack.home / "share/archives" / file))
    adopt(books, fast_home)
    words = ("upgrade", "books", "--to", f"elasticsearch:{TARGET}", "--no-canary", "--no-rehearse", "--watch")
    errors = tmp_path / "errors"
    upgrade = Shardlift(fast_home, *words, output=tmp_path / "output", errors=errors)
    rack.run("h1", "timeout 300 sh -c 'until test -e /var/lib/shardlift-host; do sleep 0.1; done'")
    with closing(sqlite3.connect(fast_home / "shardlift.db", timeout=60)) as database:
        database.execute("BEGIN IMMEDIATE")
        assert database.execute("SELECT count(*) FROM task").fetchone() == (0,)
        time.sleep(12)
    assert upgrade.wait(UPGRADE_S) == 0, errors.read_text()
    assert versions_of(books) == [TARGET] * len(HOSTS)


async def test_an_archive_keeps_configuration_and_data_in_its_folder(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = make_inside_books(rack, tmp_path)
    files = f"archives/{TARGET_ARCHIVE}", f"archives/{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"
    await upgraded(books, f"elasticsearch:{TARGET}", fast_home, monkeypatch, files=files)
    assert rack.run("h1", "ls -d /opt/*").split() == [f"/opt/elasticsearch-{VERSION}"]
    assert plugins_of(books, ELASTICSEARCH_PLUGIN) == [TARGET] * len(HOSTS)
