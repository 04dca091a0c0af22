"""Tests that missing host programs are detected before any node stops, using the fake engine."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import build_fake_releases
from tests.support.real_hosts.rack import Rack, run_temporary_rack
from tests.support.real_hosts.upgrades import fetch_node_versions, fetch_start_times

# The hosts cannot reach Debian's mirrors, so cpio is repackaged into a local repository.
_UNINSTALL_CPIO = """
set -e
mkdir -p /srv/extra/cpio/DEBIAN && cd /srv/extra
dpkg -s cpio | grep -v ^Status >cpio/DEBIAN/control
cp --parents /usr/bin/cpio cpio && dpkg-deb -b cpio
{ dpkg-deb -f cpio.deb; echo Filename: ./cpio.deb; stat -c 'Size: %s' cpio.deb; } >Packages
echo "SHA256: $(sha256sum cpio.deb | cut -c 1-64)" >>Packages
echo 'deb [trusted=yes] file:/srv/extra ./' >/etc/apt/sources.list.d/local.list
dpkg --purge cpio && apt-get -qq update
"""
_UPGRADE = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")


@pytest.fixture
def single_rack() -> Iterator[Rack]:
    needs.require_root()
    build_fake_releases()
    with run_temporary_rack(1) as rack:
        yield rack


def test_missing_programs_block_only_the_tasks_that_need_them(
    single_rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rack = single_rack
    books = create_fake_cluster(rack, tmp_path, "rpm", 1)
    rack.run("h1", "sudo sh", _UNINSTALL_CPIO.encode())
    rack.run("h1", "sudo mv /usr/bin/tar /usr/bin/cmp /root")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        assert "cmp, cpio, tar" in operator.run("cluster", "inspect", "books")
        (host,) = json.loads(operator.run("cluster", "inspect", "books", "--json")).values()
        assert host["missing_programs"] == ["cmp", "cpio", "tar"]
        operator.run("restart", "books", "--downtime", "--watch")
        started = fetch_start_times(books)
        assert "sudo apt-get install cpio diffutils tar" in operator.run(*_UPGRADE, code=3)
        assert fetch_start_times(books) == started

        rack.run("h1", "sudo mv /root/tar /root/cmp /usr/bin")  # dpkg cannot work without tar
        remedy = "sudo apt-get install cpio"
        assert remedy in operator.run("check", "books", "--to", TARGET, "--downtime", code=3)
        rack.run("h1", remedy)
        operator.run(*_UPGRADE)
        assert fetch_node_versions(books) == [TARGET]

        rack.run("h1", "sudo mv /usr/bin/cmp /root")
        started = fetch_start_times(books)
        assert "missing: cmp" in operator.run("task", "rollback", "books", "--yes", code=3)
        assert fetch_start_times(books) == started
