"""Tests that upgrade secured clusters on real hosts over SSH with dnf, apt and archives, under client load."""

import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.real_hosts.archives import (
    TARGET,
    TARGET_ARCHIVE,
    VERSION,
    create_package_cluster,
    create_self_contained_cluster,
    open_archive_cluster,
)
from tests.support.real_hosts.books import HOSTS
from tests.support.real_hosts.packages import ELASTICSEARCH_PLUGIN
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import (
    UPGRADE_TIMEOUT_S,
    adopt_over_ssh,
    ensure_repository,
    export_credentials,
    fetch_node_versions,
    fetch_plugin_versions,
    upgrade_and_verify,
)


async def test_elasticsearch_is_upgraded_by_dnf_and_apt(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Root owns the configuration, one keystore has a password, and the packages try to restart each node."""
    books, plugin = create_package_cluster(rack, tmp_path), f"archives/{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"
    hosts = await upgrade_and_verify(books, f"elasticsearch:{TARGET}", fast_home, monkeypatch, files=(plugin,))
    assert {name: host["kind"] for name, host in hosts.items()} == {"h1": "rpm", "h2": "deb", "h3": "deb"}
    assert {name: host["keystore"] for name, host in hosts.items()} == {"h1": "password", "h2": "plain", "h3": "plain"}
    assert fetch_plugin_versions(books, ELASTICSEARCH_PLUGIN) == [TARGET] * len(HOSTS)


def test_upgrade_without_server_survives_locked_database(
    rack: Rack, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the archives are uploaded, the database stays locked for longer than the lease duration."""
    books = open_archive_cluster(rack)
    export_credentials(books, monkeypatch)
    for file in (TARGET_ARCHIVE, f"{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"):
        run_cli_command(fast_home, "image", "add", str(rack.home / "share/archives" / file))
    adopt_over_ssh(books, fast_home)
    args = ("upgrade", "books", "--to", f"elasticsearch:{TARGET}", "--no-canary", "--no-rehearse", "--watch")
    errors = tmp_path / "errors"
    upgrade = ShardliftProcess(fast_home, *args, *ensure_repository(books), output=tmp_path / "output", errors=errors)
    rack.run("h1", "timeout 300 sh -c 'until test -e /var/lib/shardlift-host; do sleep 0.1; done'")
    with closing(sqlite3.connect(fast_home / "shardlift.db", timeout=60)) as database:
        database.execute("BEGIN IMMEDIATE")
        assert database.execute("SELECT count(*) FROM task").fetchone() == (0,)
        time.sleep(12)
    assert upgrade.wait(UPGRADE_TIMEOUT_S) == 0, errors.read_text()
    assert fetch_node_versions(books) == [TARGET] * len(HOSTS)
    assert rack.run("h1", "readlink /opt/elasticsearch").strip() == f"/opt/elasticsearch-{TARGET}"
    assert fetch_plugin_versions(books, ELASTICSEARCH_PLUGIN) == [TARGET] * len(HOSTS)


async def test_archive_upgrade_preserves_config_and_data_in_install_dir(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_self_contained_cluster(rack, tmp_path)
    files = f"archives/{TARGET_ARCHIVE}", f"archives/{ELASTICSEARCH_PLUGIN}-{TARGET}.zip"
    await upgrade_and_verify(books, f"elasticsearch:{TARGET}", fast_home, monkeypatch, files=files)
    assert rack.run("h1", "ls -d /opt/*").split() == [f"/opt/elasticsearch-{VERSION}"]
    assert fetch_plugin_versions(books, ELASTICSEARCH_PLUGIN) == [TARGET] * len(HOSTS)
