"""Rehearsal, upgrade, rollback and restore of one Elasticsearch node, as its package sets it up."""

import asyncio
import json
import uuid

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.managed_cluster import extract_remedy_request
from tests.support.real_hosts.default_elasticsearch import TARGET, VERSION, create_default_cluster
from tests.support.real_hosts.default_operator import (
    NativeLogins,
    adopt_with_printed_account,
    edit_settings,
    fetch_findings,
    follow_settings_remedy,
)
from tests.support.real_hosts.file_system import list_differences, record_files
from tests.support.real_hosts.rack import BACKUPS
from tests.support.real_hosts.upgrades import (
    REPLACED,
    fetch_node_versions,
    fetch_start_times,
    open_shelves,
    wait_for_host_cleanup,
)

_REQUEST = ("books", "--to", TARGET, "--downtime")


@pytest.mark.long
def test_auto_configured_node_is_upgraded_and_rolled_back(rack, tmp_path, fast_home, monkeypatch):
    books = create_default_cluster(rack, tmp_path, 1)
    logins = NativeLogins(books)
    with (
        adopt_with_printed_account(books, fast_home, monkeypatch, api_key=True) as operator,
        open_shelves(books) as shelves,
    ):
        shelves.populate()
        books.request("PUT", "/.kibana_1", {"settings": {"number_of_replicas": 0}}).raise_for_status()
        findings = fetch_findings(fast_home, "check", *_REQUEST)
        assert "node_finds_cluster" not in findings
        follow_settings_remedy(rack, findings["bootstrap_over"])
        edit_settings(rack, "h1", f"path.repo: {BACKUPS}/{uuid.uuid4().hex}")  # only for the restore after the rollback
        rack.run("h1", "echo SHELF=top | sudo tee -a /etc/default/elasticsearch")
        edit_settings(rack, "h1", "node.attr.shelf: ${SHELF}")  # the package's scripts do not have this variable
        documents, files, started = shelves.fetch_documents(), record_files(rack, "h1"), fetch_start_times(books)

        edit_settings(rack, "h1", "no.such.setting: 1")
        assert "unknown setting [no.such.setting]" in operator.run("upgrade", *_REQUEST, "--watch", code=3)
        assert fetch_start_times(books) == started

        edit_settings(rack, "h1", remove="no.such.setting")
        printed = operator.run("upgrade", *_REQUEST, "--watch")
        # Progress is polled, so its last line can be missed. A failed rehearsal blocks, and an inconclusive one warns.
        assert ("rehearsing the start" in printed, "could not verify" in printed) == (True, False)
        assert "[bootstrap_over]" not in printed
        assert f"Kibana runs version {TARGET}" in printed
        assert (fetch_node_versions(books), shelves.fetch_documents()) == ([TARGET], documents)
        assert logins.list_working_hosts() == ["h1"]
        shelves.modify_data()

        operator.run("task", "rollback", "books", "--yes", "--watch")
        assert (fetch_node_versions(books), shelves.fetch_documents()) == ([VERSION], documents)
        assert logins.list_working_hosts() == ["h1"]
        assert not any(shelves.request("GET", "/_cluster/settings").values())
        asyncio.run(wait_for_host_cleanup(rack, books.hosts, recovered=True))
        differences = list_differences(files, record_files(rack, "h1"), ("/var/lib/elasticsearch/*", f"{REPLACED}*"))
        assert not differences, "\n".join(differences)

        refusal = json.loads(run_cli_command(fast_home, "snapshot", "create", "books", "--json", code=3))
        method, path, body = extract_remedy_request(refusal["remedy"])
        books.request(method, path, body).raise_for_status()
        operator.run("snapshot", "create", "books", "--name", "before")
        shelves.request("DELETE", "/shelf-changed/_doc/1")
        operator.run("snapshot", "restore", "books", "before", "--indices", "shelf-changed", "--replace", "--yes")
        assert shelves.fetch_documents() == documents
