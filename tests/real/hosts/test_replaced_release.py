"""Test of a node whose installed release differs from the running one, so a restart would change its version."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, replace_release
from tests.support.real_hosts.minimal_hosts import CreateCluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.upgrades import fetch_node_versions, fetch_start_times

_UPGRADE = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")


def test_version_mismatch_blocks_restart_but_allows_upgrade_and_rollback(
    create_cluster: CreateCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_cluster(1)
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    books.request("PUT", "/books/_doc/before", {}).raise_for_status()
    replace_release(books, "h1", "deb")
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        refusal = operator.run("restart", "books", "--downtime", "--watch", code=3)
        assert all(part in refusal for part in ("[node_can_start]", VERSION, f"--to opensearch:{TARGET}"))
        assert (fetch_start_times(books), fetch_node_versions(books)) == (started, [VERSION])

        assert f"rehearsing the start with opensearch:{TARGET}" in operator.run(*_UPGRADE)
        assert fetch_node_versions(books) == [TARGET]
        books.request("PUT", "/books/_doc/after", {}).raise_for_status()
        operator.run("task", "rollback", "books", "--yes", "--no-rehearse", "--watch")
    assert fetch_node_versions(books) == [VERSION]
    assert [books.request("HEAD", f"/books/_doc/{name}").status_code for name in ("before", "after")] == [200, 404]
