"""Test that upgrades a secured cluster on real hosts over SSH with apt, under client load."""

import asyncio
from pathlib import Path

import pytest

from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.real_hosts import shop
from tests.support.real_hosts.books import HOSTS, VERSION, BooksCluster
from tests.support.real_hosts.minimal_hosts import CreateCluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN
from tests.support.real_hosts.rack import BACKUPS
from tests.support.real_hosts.upgrades import (
    REPLACED,
    add_plugin,
    adopt_over_ssh,
    export_credentials,
    fetch_node_ids,
    fetch_node_versions,
    fetch_plugin_versions,
    open_shelves,
    upgrade_and_verify,
    wait_for_host_cleanup,
)

_DATA = "/var/lib/opensearch/search data"
_REPOSITORY = f"{_DATA}/backups/nfs"


def verify_rejection(books: BooksCluster, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Verify that an abort rejects the canary, and preserves the documents and a repository inside the data path."""
    home.mkdir()
    list_repository = f"sudo find '{_REPOSITORY}' -type f -exec md5sum {{}} + | sort"
    with start_operator_session(books, home, monkeypatch) as operator, open_shelves(books) as shelves:
        shelves.populate()
        documents, ids = shelves.fetch_documents(), fetch_node_ids(books)
        shelves.request("PUT", "/_snapshot/nfs", {"type": "fs", "settings": {"location": _REPOSITORY}})
        shelves.request("PUT", "/_snapshot/nfs/before?wait_for_completion=true", {"indices": "shelf-*"})
        shelves.request("PUT", "/shelf-*/_settings", {"number_of_replicas": 1})  # so that the canary can be drained
        repository = books.rack.run("h1", list_repository)

        canary = operator.upgrade_canary("3.4.0", "--no-rehearse", "--no-snapshot")
        assert sorted(fetch_node_versions(books)) == [VERSION, VERSION, "3.4.0"]
        operator.run("task", "abort", "books", "--watch")
        asyncio.run(wait_for_host_cleanup(books.rack, recovered=True))

        assert fetch_node_versions(books) == [VERSION] * 3
        assert [host for host, node_id in fetch_node_ids(books).items() if node_id != ids[host]] == [canary]
        assert not any(shelves.request("GET", "/_cluster/settings").values())
        assert books.rack.run(canary, f"sudo ls -A '{_DATA}'").split() == ["backups", "nodes"]
        assert books.rack.run(canary, list_repository) == repository
        shelves.request("PUT", "/shelf-*/_settings", {"number_of_replicas": 2})
        assert shelves.fetch_documents() == documents
        shelves.request("DELETE", "/shelf-changed,shelf-deleted")
        shelves.request("POST", "/_snapshot/nfs/before/_restore?wait_for_completion=true", {"indices": "shelf-*"})
        assert shelves.fetch_documents() == documents
        shelves.request("DELETE", "/shelf-changed,shelf-deleted")
        shelves.request("DELETE", "/_snapshot/nfs")
    books.rack.run(canary, f"sudo rm -rf {REPLACED}")  # so that it is not mistaken for a leftover of the upgrade


def verify_comparison(books: BooksCluster, home: Path, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Verify that a comparison on sampled data reports the searches that will match fewer documents.

    This reuses the upgrade test's cluster, which is slow to start.
    """
    role = build_role(EngineKind.OPENSEARCH, upgrades=True, samples=True)
    books.request("PUT", "/_plugins/_security/api/roles/shardlift", role).raise_for_status()
    shop.create_index(books, "shop", {name: shop.SHOP[name] for name in ("title", "tag")}, number_of_shards=1)
    shop.index_documents(
        books, "shop", [{name: product[name] for name in ("title", "tag")} for product in shop.generate_products(500)]
    )
    export_credentials(books, monkeypatch)
    adopt_over_ssh(books, home)
    books.request("PUT", "/shop/_alias/cats", {"filter": {"term": {"tag": "cat"}}}).raise_for_status()
    (queries := directory / "queries.sh").write_text("curl localhost:9200/cats/_count")
    comparison = shop.run_comparison(
        home, directory, "3.4.0", "--on", "h1", "--queries", str(queries), "--fail-on", "application"
    )
    compared = [comparison["tallies"][source]["compared"] for source in ("file", "objects")]
    assert (comparison["gate"]["passed"], comparison["ok"], compared) == (True, False, [1, 1]), comparison
    assert sorted(difference["title"] for difference in comparison["differences"] if difference["breaks"]) == [
        "Regular expressions with ~ match different documents",
        "Searches with min_score match different documents",
    ]
    assert shop.SECRET not in str(comparison)
    books.request("DELETE", "/shop").raise_for_status()


async def test_cluster_is_compared_and_upgraded_with_apt_after_rejection(
    create_cluster: CreateCluster, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One host has a package hold, one has no package repository, and all have an extra plugin.

    The long test in `test_default_elasticsearch.py` covers the rehearsal, which would start each node once more.
    """
    shared = f"{BACKUPS}/{tmp_path.parent.name}-{tmp_path.name}"
    mount = f"sudo mkdir -p {shared} '{_REPOSITORY}' && sudo mount --bind {shared} '{_REPOSITORY}'"
    books = await asyncio.to_thread(create_cluster, len(HOSTS), {"path.data": _DATA, "path.repo": [_REPOSITORY]}, mount)
    await asyncio.to_thread(verify_rejection, books, tmp_path / "rejection", monkeypatch)
    rack = books.rack
    rack.run("h2", "sudo apt-mark hold opensearch")
    rack.run("h3", "sudo rm /etc/apt/sources.list.d/local.list && sudo apt-get update")
    await asyncio.to_thread(verify_comparison, books, fast_home, tmp_path, monkeypatch)
    add_plugin(books, OPENSEARCH_PLUGIN)
    files = "repo/opensearch_3.4.0_amd64.deb", f"plugins/{OPENSEARCH_PLUGIN}-3.4.0.0.zip"
    hosts = await upgrade_and_verify(books, "opensearch:3.4.0", fast_home, monkeypatch, "--no-rehearse", files=files)
    assert {name: (host["kind"], host["held"]) for name, host in hosts.items()} == {
        "h1": ("deb", False), "h2": ("deb", True), "h3": ("deb", False)
    }  # fmt: skip
    assert rack.run("h2", "apt-mark showhold").split() == ["opensearch"]
    assert fetch_plugin_versions(books, OPENSEARCH_PLUGIN) == ["3.4.0.0"] * len(HOSTS)
