"""Rehearsal, package rollback and canary rejection with real, secured OpenSearch nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.support.engine.application import PRODUCTS
from tests.support.engine.secured import ADMIN, LOGIN
from tests.support.engine.shelves import Shelves
from tests.support.fake_hosts.certificates import trusting
from tests.support.real_hosts import full_cluster
from tests.support.real_hosts.books import VERSION, Books
from tests.support.real_hosts.file_system import list_differences, record_files
from tests.support.real_hosts.full_cluster import (
    application_of,
    create_full_cluster,
    grant_printed_roles,
    register_repository,
    store_dropped_setting,
)
from tests.support.real_hosts.minimal_hosts import MINIMAL_HOST, CreateCluster
from tests.support.real_hosts.operators import operating
from tests.support.real_hosts.rack import BACKUPS, Rack
from tests.support.real_hosts.upgrades import REPLACED, node_ids, nothing_left, start_times, versions_of

_TARGET = "3.4.0"
_SETTINGS, _CERTIFICATE = "/etc/opensearch/opensearch.yml", "/etc/opensearch/certs/node"
_DATA = "/var/lib/opensearch/search data"
_REPOSITORY = f"{_DATA}/backups/nfs"


@contextmanager
def open_shelves(books: Books) -> Iterator[Shelves]:
    with httpx.Client(base_url=books.url, auth=ADMIN, verify=trusting(books.ca), timeout=150) as client:
        yield Shelves(client)


def replace_certificate(books: Books, name: str) -> None:
    """Replace the certificate files on h1. The running node keeps using the certificate that it has loaded."""
    for suffix in ("pem", "key"):
        books.rack.run("h1", f"sudo tee {_CERTIFICATE}.{suffix}", books.ca.with_name(f"{name}.{suffix}").read_bytes())


def test_the_application_works_after_a_rehearsed_upgrade_a_rollback_and_a_restore(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uses the full packages, and verifies that a node stops only after a successful rehearsal."""
    books, target = create_full_cluster(rack, tmp_path, 1, MINIMAL_HOST), full_cluster.TARGET
    app = application_of(books)
    upgrade = ("upgrade", "books", "--to", target, "--downtime", "--backup-check", "--watch")
    rollback = ("task", "rollback", "books", "--yes", "--watch")
    rack.run("h1", "sudo chmod -R u=rwX,g=rX,o= /etc/opensearch")  # as each package installation does
    register_repository(books, tmp_path.name)
    grant_printed_roles(books, fast_home, LOGIN[0])
    with operating(books, fast_home, monkeypatch) as operator, open_shelves(books) as shelves:
        app.install()
        shelves.fill()
        store_dropped_setting(books)
        operator.run("snapshot", "create", "books", "--name", "before")
        documents, files, started = shelves.documents(), record_files(rack, "h1"), start_times(books)
        settings = shelves.call("GET", "/_cluster/settings")

        rack.run("h1", f"echo 'no.such.setting: 1' | sudo tee -a {_SETTINGS}")
        assert "unknown setting [no.such.setting]" in operator.run(*upgrade, code=3)
        assert start_times(books) == started

        rack.run("h1", f"sudo sed -i /no.such.setting/d {_SETTINGS}")
        printed = operator.run(*upgrade)
        # Progress is polled, so its last line can be missed. A failed rehearsal blocks, and an inconclusive one warns.
        assert ("rehearsing the start" in printed, "could not verify" in printed) == (True, False)
        assert "[no_archived_settings]" in printed
        assert (versions_of(books), shelves.documents()) == ([target], documents)
        assert not any(shelves.call("GET", "/_cluster/settings").values())
        app.check()
        shelves.change()
        newer, started = shelves.documents(), start_times(books)

        replace_certificate(books, "h1-expired")
        assert "expired" in operator.run(*rollback, code=3).lower()
        assert (start_times(books), shelves.documents()) == (started, newer)

        replace_certificate(books, "h1-renewed")
        operator.run(*rollback)
        assert (versions_of(books), shelves.documents()) == ([books.version], documents)
        assert shelves.call("GET", "/_cluster/settings") == settings
        asyncio.run(nothing_left(rack, books.hosts, recovered=True))
        assert rack.run("h1", f"sudo cat {_CERTIFICATE}.pem") == books.ca.with_name("h1-renewed.pem").read_text()
        allowed = ("/var/lib/opensearch/nodes/0/*", f"{REPLACED}*", f"{_CERTIFICATE}.pem", f"{_CERTIFICATE}.key")
        differences = list_differences(files, record_files(rack, "h1"), allowed)
        assert not differences, "\n".join(differences)
        app.check()

        app.user("DELETE products/_doc/1?refresh=true")
        app.admin("DELETE _ingest/pipeline/prices")
        operator.run("snapshot", "restore", "books", "before", "--indices", PRODUCTS, "--replace", "--yes")
        app.check()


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
