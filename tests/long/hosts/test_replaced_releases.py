"""Tests of tasks on hosts where the installed release differs from the running one, using the fake engine."""

import asyncio
from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.fake_cluster import KINDS, TARGET, add_fake_images, create_fake_cluster, replace_release
from tests.support.real_hosts.fake_release import PLUGIN
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import (
    fetch_node_versions,
    fetch_start_times,
    wait_for_host_cleanup,
)

_TO = ("books", "--to", f"opensearch:{TARGET}")
_RESTART = ("restart", "books", "--downtime", "--watch")
_UPGRADE = ("upgrade", *_TO, "--downtime", "--watch")
_ROLLBACK = ("task", "rollback", "books", "--yes", "--watch")
_CHECK = ("check", *_TO, "--downtime")
_NO_ROLLBACK = "Rollback Not available"
_ADD_PLUGIN = f"sudo python3 -m zipfile -e $releases/{PLUGIN}-{VERSION}.zip $home/plugins/{PLUGIN}"
_SHOW_DEFAULTS = "sudo cat /etc/opensearch/log4j2.properties && systemctl cat opensearch"
_HIDE_OLD_PACKAGE = f"""
source=$(grep -o '/srv/share/[^ ]*' /etc/apt/sources.list.d/local.list)
sudo cp -r $source /srv/newer
sudo sed -i "s,$source,/srv/newer," /etc/apt/sources.list.d/local.list
awk -v RS= -v ORS='\\n\\n' '!/Version: {VERSION}/' $source/Packages | sudo tee /srv/newer/Packages
"""


def create_replaced_node(rack: Rack, directory: Path, kind: str = "deb", prepare: str = "") -> BooksCluster:
    """Create a single node whose installed release differs from the running one.

    Its index is in no snapshot, so an upgrade needs rollback data.
    """
    books = create_fake_cluster(rack, directory, kind, 1, prepare=prepare)
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    replace_release(books, "h1", kind)
    return books


@pytest.mark.parametrize("kind", KINDS)
def test_preinstalled_target_blocks_restart_and_rollback_restores_old_version(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind, 1, prepare="" if kind == "archive" else _ADD_PLUGIN)
    defaults, started = rack.run("h1", _SHOW_DEFAULTS), fetch_start_times(books)
    replace_release(books, "h1", kind)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        assert f"--to opensearch:{TARGET}" in operator.run(*_RESTART, code=3)
        assert fetch_start_times(books) == started
        assert "could not verify" not in operator.run(*_UPGRADE)
        assert fetch_node_versions(books) == [TARGET]
        assert "could not verify" not in operator.run(*_ROLLBACK)
        asyncio.run(wait_for_host_cleanup(rack, books.hosts, recovered=True))
    assert fetch_node_versions(books) == [VERSION]
    assert rack.run("h1", _SHOW_DEFAULTS) == defaults
    if kind == "archive":
        rack.run("h1", f"test -e /opt/opensearch-{TARGET}/lib/opensearch-{TARGET}.jar")  # the operator installed it


def test_rollback_is_unavailable_without_package_of_running_release(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_replaced_node(rack, tmp_path, prepare=_ADD_PLUGIN)
    started, descriptor = (
        fetch_start_times(books),
        f"/usr/share/opensearch/plugins/{PLUGIN}/plugin-descriptor.properties",
    )
    rack.run("h1", _HIDE_OLD_PACKAGE)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        assert _NO_ROLLBACK in operator.run(*_CHECK, code=3)

        rack.run("h1", f"sudo cp /srv/newer/opensearch_{VERSION}_amd64.deb /var/cache/apt/archives/")
        assert "Rollback Available" in operator.run(*_CHECK, "--rehearse")

        rack.run("h1", f"sudo sed -i s/{VERSION}/{TARGET}/ {descriptor}")
        assert PLUGIN in (printed := operator.run(*_CHECK, code=3))
        assert _NO_ROLLBACK in printed
        rack.run("h1", f"sudo sed -i s/{TARGET}/{VERSION}/ {descriptor}")
    assert fetch_start_times(books) == started


@pytest.mark.parametrize("kind", ["deb", "archive"])
def test_canary_rejection_restores_old_version_if_target_was_preinstalled(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind)
    defaults = rack.run("h1", _SHOW_DEFAULTS)
    for host in books.hosts:
        replace_release(books, host, kind)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        canary = operator.upgrade_canary(TARGET, "--no-rehearse", "--no-snapshot")
        operator.run("task", "reject", "books", "--watch")
    assert fetch_node_versions(books) == [VERSION] * 3
    assert rack.run(canary, _SHOW_DEFAULTS) == defaults
