"""Tests in which another program takes the package lock after the checks. The agent waits two minutes for it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, add_service_setting, create_fake_cluster
from tests.support.real_hosts.operators import operating
from tests.support.real_hosts.package_lock import LOCK_UNIT, install_lock_unit
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import node_ids, start_times, versions_of


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_a_lock_taken_after_the_stop_only_restarts_the_node(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind, 1)
    books.call("PUT", "/books", {}).raise_for_status()
    install_lock_unit(rack, "h1", kind)
    add_service_setting(books, f"ExecStopPost=+/bin/systemctl start {LOCK_UNIT}")
    ids, started = node_ids(books), start_times(books)
    with operating(books, fast_home, monkeypatch) as operator:
        output = operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch", code=1)
    assert "another package manager" in output.lower()
    rack.run("h1", f"systemctl is-active {LOCK_UNIT}")
    assert (versions_of(books), node_ids(books)) == ([VERSION], ids)
    assert start_times(books) != started
    assert books.call("HEAD", "/books").is_success
    assert not any(books.call("GET", "/_cluster/settings").json().values())
    rack.run("h1", "sudo systemctl restart opensearch && systemctl is-active opensearch")  # nothing blocks a start
