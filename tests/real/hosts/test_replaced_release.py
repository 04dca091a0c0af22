"""Test of a node whose installed release differs from the running one, so a restart would change its version."""

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster, replace_release
from tests.support.real_hosts.minimal_hosts import CreateCluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import fetch_node_versions, fetch_start_times

_NO_REPLICAS = {"settings": {"number_of_replicas": 0}}
_UPGRADE = ("upgrade", "books", "--to", TARGET, "--downtime", "--watch")


@pytest.mark.parametrize("engine", ["fake", "real"])
@pytest.mark.long
def test_version_mismatch_blocks_restart_but_allows_upgrade_and_rollback(
    engine: str,
    create_cluster: CreateCluster,
    rack: Rack,
    tmp_path: Path,
    *,
    fast_home: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    books = create_cluster(1) if engine == "real" else create_fake_cluster(rack, tmp_path, count=1)
    prefix = "/books/_doc" if engine == "real" else ""  # the fake engine stores indices, but no documents
    for path in ("/books", f"{prefix}/before"):
        books.request("PUT", path, _NO_REPLICAS).raise_for_status()
    replace_release(books, "h1", "deb")
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        refusal = operator.run("restart", "books", "--downtime", "--watch", code=3)
        assert all(part in refusal for part in ("[node_can_start]", VERSION, f"--to opensearch:{TARGET}"))
        assert (fetch_start_times(books), fetch_node_versions(books)) == (started, [VERSION])

        assert f"rehearsing the start with opensearch:{TARGET}" in operator.run(*_UPGRADE)
        assert fetch_node_versions(books) == [TARGET]
        books.request("PUT", f"{prefix}/after", _NO_REPLICAS).raise_for_status()
        operator.run("task", "rollback", "books", "--yes", "--no-rehearse", "--watch")
    assert fetch_node_versions(books) == [VERSION]
    assert [books.request("HEAD", f"{prefix}/{name}").status_code for name in ("before", "after")] == [200, 404]
