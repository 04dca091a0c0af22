"""Rehearsal, package rollback and canary rejection with real, secured OpenSearch nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.engine.secured import ADMIN
from tests.engine.shelves import Shelves
from tests.hosts.books import VERSION, Books
from tests.hosts.file_system import list_differences, record_files
from tests.hosts.operators import operating
from tests.hosts.rack import BACKUPS
from tests.hosts.upgrades import REPLACED, node_ids, nothing_left, start_times, versions_of
from tests.real.hosts.conftest import CreateCluster
from tests.support.hosts.certificates import trusting

_TARGET = "3.4.0"
_SETTINGS, _CERTIFICATE = "/etc/opensearch/opensearch.yml", "/etc/opensearch/certs/node"
_DATA = "/var/lib/opensearch/search data"
_REPOSITORY = f"{_DATA}/backups/nfs"


@contextmanager
def open_shelves(books: Books) -> Iterator[Shelves]:
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=trusting(books.ca), timeout=150) as client:
        yield Shelves(client)


def replace_certificate(books: Books, name: str) -> None:
    """Replace the files on h1. The running node keeps the certificate that it has loaded."""
    for suffix in ("pem", "key"):
        books.rack.run("h1", f"sudo tee {_CERTIFICATE}.{suffix}", books.ca.with_name(f"{name}.{suffix}").read_bytes())


def test_upgrade_and_rollback_stop_the_node_only_after_a_successful_rehearsal(
    create_cluster: CreateCluster, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_cluster(1)
    rack = books.rack
    upgrade = ("upgrade", "books", "--to", _TARGET, "--downtime", "--watch")
    rollback = ("task", "rollback", "books", "--yes", "--watch")
    rack.run("h1", "sudo chmod -R u=rwX,g=rX,o= /etc/opensearch")  # as each package installation does
    with operating(books, fast_home, monkeypatch) as operator, open_shelves(books) as shelves:
        shelves.fill()
        documents, files, started = shelves.documents(), record_files(rack, "h1"), start_times(books)

        rack.run("h1", f"echo 'no.such.setting: 1' | sudo tee -a {_SETTINGS}")
        assert "unknown setting [no.such.setting]" in operator.run(*upgrade, code=3)
        assert start_times(books) == started

        rack.run("h1", f"sudo sed -i /no.such.setting/d {_SETTINGS}")
        assert "the copy was up" in operator.run(*upgrade)
        assert (versions_of(books), shelves.documents()) == ([_TARGET], documents)
        shelves.change()
        newer, started = shelves.documents(), start_times(books)

        replace_certificate(books, "h1-expired")
        assert "expired" in operator.run(*rollback, code=3).lower()
        assert (start_times(books), shelves.documents()) == (started, newer)

        replace_certificate(books, "h1-renewed")
        operator.run(*rollback)
        assert (versions_of(books), shelves.documents()) == ([VERSION], documents)
        assert not any(shelves.call("GET", "/_cluster/settings").values())
        asyncio.run(nothing_left(rack, books.hosts, recovered=True))
    assert rack.run("h1", f"sudo cat {_CERTIFICATE}.pem") == books.ca.with_name("h1-renewed.pem").read_text()
    allowed = ("/var/lib/opensearch/nodes/0/*", f"{REPLACED}*", f"{_CERTIFICATE}.pem", f"{_CERTIFICATE}.key")
    differences = list_differences(files, record_files(rack, "h1"), allowed)
    assert not differences, "\n".join(differences)


def test_a_repository_below_the_data_path_still_restores_after_a_rejection(
    create_cluster: CreateCluster, fast_home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shared = f"{BACKUPS}/{tmp_path.parent.name}-{tmp_path.name}"
    mount = f"sudo mkdir -p {shared} '{_REPOSITORY}' && sudo mount --bind {shared} '{_REPOSITORY}'"
    books = create_cluster(3, {"path.data": _DATA, "path.repo": [_REPOSITORY]}, mount)
    list_repository = f"sudo find '{_REPOSITORY}' -type f -exec md5sum {{}} + | sort"
    with operating(books, fast_home, monkeypatch) as operator, open_shelves(books) as shelves:
        shelves.fill()
        documents, ids = shelves.documents(), node_ids(books)
        shelves.call("PUT", "/_snapshot/nfs", {"type": "fs", "settings": {"location": _REPOSITORY}})
        shelves.call("PUT", "/_snapshot/nfs/before?wait_for_completion=true", {"indices": "shelf-*"})
        shelves.call("PUT", "/shelf-*/_settings", {"number_of_replicas": 1})  # so that the canary can be drained
        repository = books.rack.run("h1", list_repository)

        canary = operator.upgrade_canary(_TARGET, "--no-rehearse")
        assert sorted(versions_of(books)) == [VERSION, VERSION, _TARGET]
        operator.run("task", "reject", "books", "--watch")
        asyncio.run(nothing_left(books.rack, recovered=True))

        assert versions_of(books) == [VERSION] * 3
        assert [host for host, node_id in node_ids(books).items() if node_id != ids[host]] == [canary]
        assert not any(shelves.call("GET", "/_cluster/settings").values())
        assert books.rack.run(canary, f"sudo ls -A '{_DATA}'").split() == ["backups", "nodes"]
        assert books.rack.run(canary, list_repository) == repository
        shelves.call("PUT", "/shelf-*/_settings", {"number_of_replicas": 2})
        assert shelves.documents() == documents
        shelves.call("DELETE", "/shelf-changed,shelf-deleted")
        shelves.call("POST", "/_snapshot/nfs/before/_restore?wait_for_completion=true", {"indices": "shelf-*"})
        assert shelves.documents() == documents
