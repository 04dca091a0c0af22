"""One secured OpenSearch 2 node with old indices of all kinds reaches OpenSearch 3 with one check and one upgrade."""

import json
from pathlib import Path

import pytest

from shardlift.model.system_indices import DEFAULT_INIT
from tests.support.engine import old_system_indices as old
from tests.support.engine.secured import ADMIN
from tests.support.real_hosts.books import HOSTS
from tests.support.real_hosts.system_index_site import INDICES, TARGET, run_site
from tests.support.terminal import run_in_terminal

pytestmark = pytest.mark.timeout(3600)

_SILENCE_S = 1800
_USER_INDICES = ("films", "songs")


def test_printed_prerequisites_and_command_are_enough(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    with run_site(tmp_path, HOSTS[:1], _USER_INDICES) as site:
        books = site.books
        site.root.delete("/_snapshot/own/old").raise_for_status()
        site.run("cluster", "forget", "books")
        site.run("cluster", "adopt", "books", books.url, "--user", ADMIN[0], "--ca", str(books.ca), "--ssh", "ops@")

        report = json.loads(site.run("check", "books", "--to", TARGET, "--downtime", "--json", code=3))
        blocks = [finding for finding in report["findings"] if finding["severity"] == "block"]
        old_indices = [finding for finding in blocks if finding["rule"] == "index_compatible"]
        assert {finding["subject"] for finding in old_indices} == {*INDICES, *_USER_INDICES}
        (remedy,) = {finding["remedy"] for finding in old_indices}
        print(site.run("check", "books", "--to", TARGET, "--downtime", code=3))
        assert ("--client-cert" in remedy, DEFAULT_INIT in remedy, "DELETE" in remedy) == (True, True, False)
        restart, upgrade = (command.split()[1:] for command in old_indices[0]["commands"])

        site.adopt()
        books.rack.run("h1", f"sudo sed -i /{DEFAULT_INIT}/d /etc/opensearch/opensearch.yml")
        site.run(*restart, "--no-rehearse")
        with run_in_terminal(upgrade, site.server.home, columns=80, rows=200) as terminal:
            while b"Rebuild these indices" not in terminal.received and terminal.read(_SILENCE_S):
                pass
            terminal.send_keys("y\n")
            while terminal.read(_SILENCE_S):
                pass
            print(screen := terminal.screen)
            assert terminal.wait_for_exit() == 0

        assert all(f"{stage}: " in screen for stage in ("Check", "Snapshot", "Rebuild", "Download", "Rehearsal"))
        assert "Restore the snapshot before-" in " ".join(screen.split())
        assert site.root.get("/_cat/nodes?h=version").text.split() == [TARGET]
        assert books.request("GET", "/").is_success, "passwords work later than the admin certificate"
        for index in INDICES:
            assert old.read_documents(site.root, index) == site.expected[index]["documents"]
        for index in _USER_INDICES:
            assert old.read_documents(site.root, index) == {"1": (None, {"title": index})}
        site.assert_logins()
