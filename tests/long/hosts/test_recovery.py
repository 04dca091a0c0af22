"""Rehearsal, package rollback and restore with a real, secured OpenSearch node."""

import asyncio
import json
from pathlib import Path

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.application import PRODUCTS
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts import full_cluster
from tests.support.real_hosts.books import BooksCluster
from tests.support.real_hosts.file_system import list_differences, record_files
from tests.support.real_hosts.full_cluster import (
    create_full_cluster,
    grant_printed_roles,
    make_sample_application,
    register_repository,
    store_dropped_setting,
)
from tests.support.real_hosts.minimal_hosts import MINIMAL_HOST
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import BACKUPS, Rack
from tests.support.real_hosts.upgrades import (
    REPLACED,
    fetch_node_versions,
    fetch_start_times,
    open_shelves,
    wait_for_host_cleanup,
)

_SETTINGS, _CERTIFICATE = "/etc/opensearch/opensearch.yml", "/etc/opensearch/certs/node"


def replace_certificate(books: BooksCluster, name: str) -> None:
    """Replace the certificate files on h1. The running node keeps using the certificate that it has loaded."""
    for suffix in ("pem", "key"):
        books.rack.run("h1", f"sudo tee {_CERTIFICATE}.{suffix}", books.ca.with_name(f"{name}.{suffix}").read_bytes())


def follow_bootstrap_remedy(books: BooksCluster, home: Path, target: str) -> None:
    """Edit the settings of h1 as the `bootstrap_over` warning advises."""
    report = json.loads(run_cli_command(home, "check", "books", "--to", target, "--downtime", "--json"))
    (finding,) = (finding for finding in report["findings"] if finding["rule"] == "bootstrap_over")
    for line in finding["commands"]:
        books.rack.run("h1", f"sudo tee -a {_SETTINGS}", f"{line}\n".encode())
    books.rack.run("h1", f"sudo sed -i /^cluster.initial_/d {_SETTINGS}")


def test_application_works_after_upgrade_rollback_and_restore(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uses the full packages, and verifies that a node stops only after a successful rehearsal.

    The node has no seed hosts. Both versions must start after the operator has followed the `bootstrap_over` remedy.
    """
    books = create_full_cluster(rack, tmp_path, 1, MINIMAL_HOST, settings={"discovery.seed_hosts": None})
    target = full_cluster.TARGET
    app = make_sample_application(books)
    upgrade = ("upgrade", "books", "--to", target, "--downtime", "--backup-check", "--watch")
    rollback = ("task", "rollback", "books", "--yes", "--watch")
    rack.run("h1", "sudo chmod -R u=rwX,g=rX,o= /etc/opensearch")  # as each package installation does
    register_repository(books, tmp_path.name)
    grant_printed_roles(books, fast_home, UPGRADE_ACCOUNT[0])
    with start_operator_session(books, fast_home, monkeypatch) as operator, open_shelves(books) as shelves:
        app.install()
        shelves.populate()
        store_dropped_setting(books)
        operator.run("snapshot", "create", "books", "--name", "before")
        follow_bootstrap_remedy(books, fast_home, target)
        documents, files, started = shelves.fetch_documents(), record_files(rack, "h1"), fetch_start_times(books)
        settings = shelves.request("GET", "/_cluster/settings")

        rack.run("h1", f"echo 'no.such.setting: 1' | sudo tee -a {_SETTINGS}")
        assert "unknown setting [no.such.setting]" in operator.run(*upgrade, code=3)
        assert fetch_start_times(books) == started

        rack.run("h1", f"sudo sed -i /no.such.setting/d {_SETTINGS}")
        printed = operator.run(*upgrade)
        # Progress is polled, so its last line can be missed. A failed rehearsal blocks, and an inconclusive one warns.
        assert ("rehearsing the start" in printed, "could not verify" in printed) == (True, False)
        assert "[no_archived_settings]" in printed
        assert (fetch_node_versions(books), shelves.fetch_documents()) == ([target], documents)
        assert not any(shelves.request("GET", "/_cluster/settings").values())
        app.check_features()
        shelves.modify_data()
        newer, started = shelves.fetch_documents(), fetch_start_times(books)

        replace_certificate(books, "h1-expired")
        assert "expired" in operator.run(*rollback, code=3).lower()
        assert (fetch_start_times(books), shelves.fetch_documents()) == (started, newer)

        replace_certificate(books, "h1-renewed")
        operator.run(*rollback)
        assert (fetch_node_versions(books), shelves.fetch_documents()) == ([books.version], documents)
        assert shelves.request("GET", "/_cluster/settings") == settings
        asyncio.run(wait_for_host_cleanup(rack, books.hosts, recovered=True))
        assert rack.run("h1", f"sudo cat {_CERTIFICATE}.pem") == books.ca.with_name("h1-renewed.pem").read_text()
        allowed = ("/var/lib/opensearch/nodes/0/*", f"{REPLACED}*", f"{_CERTIFICATE}.pem", f"{_CERTIFICATE}.key")
        repository = f"{BACKUPS}/{tmp_path.name}/*"  # the upgrade has taken a snapshot
        differences = list_differences(files, record_files(rack, "h1"), (*allowed, repository))
        assert not differences, "\n".join(differences)
        app.check_features()

        app.request_as_user("DELETE products/_doc/1?refresh=true")
        app.request_as_admin("DELETE _ingest/pipeline/prices")
        operator.run("snapshot", "restore", "books", "before", "--indices", PRODUCTS, "--replace", "--yes")
        app.check_features()
