"""An operator follows the printed way out of an abandoned claim, and of a restore that deletes Shardlift's account."""

import json
import shlex
import uuid

from shardlift.model.claim import CLAIM_PREFIX
from tests.support.cli_process import run_cli_command
from tests.support.engine.restore_cluster import ACCOUNT
from tests.support.real_hosts.default_elasticsearch import create_default_cluster
from tests.support.real_hosts.default_operator import NativeLogins, adopt_with_printed_account, edit_settings


def test_printed_request_removes_abandoned_claim(rack, tmp_path, fast_home, monkeypatch):
    books = create_default_cluster(rack, tmp_path, 1)
    claim = {f"{CLAIM_PREFIX}{uuid.uuid4()}": "books in state directory 0123456789ab"}
    books.request("PUT", "/_cluster/settings", {"persistent": claim}).raise_for_status()
    restart = ("restart", "books", "--downtime", "--watch")
    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        operator.run(*restart, code=5)
        (printed,) = json.loads(run_cli_command(fast_home, *restart, "--json", code=5))["commands"]
        method, path, body = printed.split(" ", 2)
        books.request(method, f"/{path}", json.loads(body), ACCOUNT).raise_for_status()
        operator.run(*restart)
    assert not any(books.request("GET", "/_cluster/settings").json().values())


def test_restore_that_deletes_own_account_is_reported_and_undone(rack, tmp_path, fast_home, monkeypatch):
    books = create_default_cluster(rack, tmp_path, 1)
    edit_settings(rack, "h1", "path.repo: /var/backups/search")
    rack.run("h1", "sudo install -d -o elasticsearch /var/backups/search && sudo systemctl restart elasticsearch")
    books.wait_until_ready()
    repository = {"type": "fs", "settings": {"location": "/var/backups/search"}}
    books.request("PUT", "/_snapshot/shardlift", repository).raise_for_status()
    books.request("PUT", "/_snapshot/shardlift/early?wait_for_completion=true").raise_for_status()
    logins = NativeLogins(books)
    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        printed = operator.run("snapshot", "restore", "books", "early", "--feature-states", "security", "--yes", code=1)
        assert "Replaced the feature state security Safety snapshot before-restore-" in printed
        assert "Shardlift's account no longer works" in printed
        assert not logins.list_working_hosts()
        for view, code in ((["status"], 0), (["check"], 3), (["diagnose"], 0), (["snapshot", "list"], 1)):
            assert "shardlift cluster adopt books" in operator.run(*view, "books", code=code)
    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        undo = printed.partition("To return to the previous data: shardlift ")[2].partition(" stopped following")[0]
        operator.run(*shlex.split(undo), "--yes")
    assert logins.list_working_hosts() == ["h1"]
