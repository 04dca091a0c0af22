"""Tests in which another program takes the package lock after the checks. The agent waits two minutes for it."""

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, add_service_setting, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.package_lock import LOCK_UNIT, install_lock_unit
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import fetch_node_ids, fetch_node_versions, fetch_start_times


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_node_restarts_on_old_version_if_package_manager_is_locked(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind, 1)
    books.request("PUT", "/books", {}).raise_for_status()
    install_lock_unit(rack, "h1", kind)
    add_service_setting(books, f"ExecStopPost=+/bin/systemctl start {LOCK_UNIT}")
    ids, started = fetch_node_ids(books), fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        output = operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch", code=1)
    assert "another package manager" in output.lower()
    rack.run("h1", f"systemctl is-active {LOCK_UNIT}")
    assert (fetch_node_versions(books), fetch_node_ids(books)) == ([VERSION], ids)
    assert fetch_start_times(books) != started
    assert books.request("HEAD", "/books").is_success
    assert not any(books.request("GET", "/_cluster/settings").json().values())
    rack.run("h1", "sudo systemctl restart opensearch && systemctl is-active opensearch")  # nothing blocks a start
