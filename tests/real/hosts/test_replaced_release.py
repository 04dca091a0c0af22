"""Test of a node whose installed release differs from the running one, so a restart would change its version."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, replace_release
from tests.support.real_hosts.minimal_hosts import CreateCluster
from tests.support.real_hosts.operators import operating
from tests.support.real_hosts.upgrades import start_times, versions_of

_UPGRADE = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")


def test_a_restart_is_blocked_and_an_upgrade_rolls_back_to_the_running_version(
    create_cluster: CreateCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_cluster(1)
    books.call("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    books.call("PUT", "/books/_doc/before", {}).raise_for_status()
    replace_release(books, "h1", "deb")
    started = start_times(books)
    with operating(books, fast_home, monkeypatch) as operator:
        refusal = operator.run("restart", "books", "--downtime", "--watch", code=3)
        assert all(part in refusal for part in ("[node_can_start]", VERSION, f"--to opensearch:{TARGET}"))
        assert (start_times(books), versions_of(books)) == (started, [VERSION])

        assert f"rehearsing the start with opensearch:{TARGET}" in operator.run(*_UPGRADE)
        assert versions_of(books) == [TARGET]
        books.call("PUT", "/books/_doc/after", {}).raise_for_status()
        operator.run("task", "rollback", "books", "--yes", "--no-rehearse", "--watch")
    assert versions_of(books) == [VERSION]
    assert [books.call("HEAD", f"/books/_doc/{name}").status_code for name in ("before", "after")] == [200, 404]
