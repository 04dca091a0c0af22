"""Tests for the operator's files in the engine's home directory, with releases that each bundle their own JDK."""

import json
from functools import partial
from pathlib import Path

import pytest

from shardlift.model.home_files import COPIES_DIR, TRUST_STORE
from shardlift.planning.advice.manual_upgrade import build_upgrade_command
from tests.support.cli_process import run_cli_command
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import make_image
from tests.support.engine.secured import ADMIN
from tests.support.real_hosts.awkward_hosts import AwkwardHost
from tests.support.real_hosts.books import INSTALL, VERSION, BooksCluster, install_opensearch_node, provision_cluster
from tests.support.real_hosts.bundled_jdks import NEXT_PATCH, PATCH, build_real_jdk_debs
from tests.support.real_hosts.changed_homes import ADD_CA, EngineHomes, add_archives, create_changed_homes
from tests.support.real_hosts.fake_cluster import KINDS, break_version
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack

UPGRADE = ("upgrade", "books", "--downtime", "--no-rehearse", "--watch", "--to")
ROLL_BACK = ("task", "rollback", "books", "--yes", "--watch")
FINALIZE = ("task", "finalize", "books")
# This kills the installation job once before and once after it replaces the trust store.
_KILL_AT_RENAME = """
cp /usr/bin/mv /usr/local/bin/mv
cat >/usr/bin/mv <<'END'
#!/bin/sh
kill_once() { test -e /srv/killed-$1 || { touch /srv/killed-$1; systemctl kill -s KILL 'shardlift-install-*'; }; }
test "$2" != .cacerts.new || kill_once before
/usr/local/bin/mv "$@" || exit
test "$2" != .cacerts.new || kill_once after
END
"""


def find_warnings(home: Path) -> list[dict]:
    report = json.loads(run_cli_command(home, "check", "books", "--to", PATCH, "--downtime", "--json"))
    return [finding for finding in report["findings"] if finding["rule"] == "engine_files_unchanged"]


def reindex_over_tls(books: BooksCluster) -> dict:
    """Make the engine connect to its own HTTPS port as a client, with the JDK's trust store."""
    remote = {"host": books.url, "username": ADMIN[0], "password": ADMIN[1]}
    body = {"source": {"remote": remote, "index": "source"}, "dest": {"index": "copy"}}
    return books.request("POST", "/_reindex", body).json()


def test_real_node_trusts_private_ca_after_upgrade_and_rollback(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = BooksCluster(rack, tmp_path, hosts=("h1",))
    books.boot(saved=False)
    script = f"sudo sed -i s,share/repo,share/{build_real_jdk_debs().name}, /etc/apt/sources.list.d/local.list{INSTALL}"
    settings = {**books.discovery_settings, "reindex.remote.allowlist": [books.url.removeprefix("https://")]}
    provision_cluster(books, partial(install_opensearch_node, more=settings, script=script))
    for index in ("/source", "/copy"):
        books.request("PUT", index, {"settings": {"number_of_replicas": 0}}).raise_for_status()
    books.request("PUT", "/source/_doc/1?refresh=true", {}).raise_for_status()
    assert "PKIX path" in str(reindex_over_tls(books))
    homes = EngineHomes(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        assert not find_warnings(fast_home)
        homes.run(ADD_CA)
        before = homes.record_files()
        assert "cacerts" in operator.run("check", "books", "--to", PATCH, "--downtime")
        operator.run(*UPGRADE, PATCH)
        assert reindex_over_tls(books)["total"] == 1
        assert homes.list_aliases() == {"private", f"vendor-{PATCH}"}
        operator.run(*ROLL_BACK)
        assert reindex_over_tls(books)["total"] == 1
    assert homes.record_files() == before


@pytest.mark.parametrize("kind", KINDS)
def test_certificate_and_copies_survive_kills_finalization_and_second_upgrade(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    homes = create_changed_homes(rack, tmp_path, kind)
    digest = homes.run(f"md5sum <{TRUST_STORE}")
    homes.run(_KILL_AT_RENAME)
    with start_operator_session(homes.books, fast_home, monkeypatch) as operator:
        add_archives(fast_home, kind, VERSION, PATCH, NEXT_PATCH)
        operator.run(*UPGRADE, PATCH)
        assert "to the new JDK: private" in operator.run("task", "show", "books", "--json")
        operator.run(*FINALIZE)
        assert homes.run("ls /srv/killed-*").split() == ["/srv/killed-after", "/srv/killed-before"]
        assert homes.run(f"cat {COPIES_DIR}/*{homes.path}/{TRUST_STORE}* | md5sum") == digest
        operator.run(*UPGRADE, NEXT_PATCH)
    assert homes.list_aliases() == {"private", f"vendor-{NEXT_PATCH}"}
    assert homes.run("ls -A jdk/lib/security") == "cacerts\n"


@pytest.mark.parametrize("kind", KINDS)
def test_revert_and_rejection_restore_changed_files(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    homes = create_changed_homes(rack, tmp_path, kind, 3)
    books = homes.books
    before = [homes.record_files(host) for host in books.hosts]
    break_version(books, PATCH)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_archives(fast_home, kind, VERSION, PATCH)
        output = operator.run("upgrade", "books", "--to", PATCH, "--no-rehearse", "--no-snapshot", "--watch", code=1)
        assert "injected startup failure" in output
        assert [homes.record_files(host) for host in books.hosts] == before
        break_version(books, "")
        operator.run("task", "retry", "books")
        (canary,) = operator.wait_for(lambda task: (task["waits"] or {}).get("kind") == "approval")["current_nodes"]
        assert homes.list_aliases(canary) == {"private", f"vendor-{PATCH}"}
        homes.run(_KILL_AT_RENAME, canary)
        operator.run("task", "reject", "books", "--watch")
    assert [homes.record_files(host) for host in books.hosts] == before


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("linked", ["jdk", TRUST_STORE], ids=["jdk", "cacerts"])
def test_target_of_link_is_never_written(
    linked: str, kind: str, *, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    homes = create_changed_homes(rack, tmp_path, kind)
    homes.run(f"mv {linked} /srv/target; ln -s /srv/target {linked}")
    show_target = r"find /srv/target -printf '%p %C@\n'"
    before, target = homes.record_files(), homes.run(show_target)
    with start_operator_session(homes.books, fast_home, monkeypatch) as operator:
        add_archives(fast_home, kind, VERSION, PATCH)
        assert any(warning["commands"] for warning in find_warnings(fast_home)) == (linked == "jdk")
        operator.run(*UPGRADE, PATCH)
        assert homes.list_aliases() == ({f"vendor-{PATCH}"} if linked == "jdk" else {"private", f"vendor-{VERSION}"})
        operator.run(*ROLL_BACK)
    assert (homes.record_files(), homes.run(show_target)) == (before, target)


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_printed_script_stops_at_linked_jdk(kind: str, rack: Rack, tmp_path: Path) -> None:
    homes, host = create_changed_homes(rack, tmp_path, kind), AwkwardHost(rack, "h1", kind, VERSION)
    homes.run("mv jdk /srv/target; ln -s /srv/target jdk")
    script = str(build_upgrade_command(make_observed_node("data-1", installed_as=kind, plugins=()), make_image(PATCH)))
    assert not host.paste(script)
    assert homes.list_aliases() == {"private", f"vendor-{VERSION}"}
    homes.run("systemctl is-active opensearch; rm jdk")
    assert host.paste(script)
    homes.run(f"systemctl is-active opensearch; test -e lib/opensearch-{PATCH}.jar")


def test_printed_commands_carry_certificate_without_original_release(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    homes = create_changed_homes(rack, tmp_path, "archive")
    with start_operator_session(homes.books, fast_home, monkeypatch) as operator:
        add_archives(fast_home, "archive", PATCH)
        (warning,) = find_warnings(fast_home)
        _, show, export, add = (command.replace("ALIAS", "private") for command in warning["commands"])
        assert "private," in rack.run("h1", show)
        rack.run("h1", export)
        operator.run(*UPGRADE, PATCH)
    assert homes.list_aliases() == {f"vendor-{PATCH}"}
    rack.run("h1", add)
    homes.run(f"systemctl restart opensearch; test -s {COPIES_DIR}/*{homes.path}/{TRUST_STORE}")
    assert homes.list_aliases() == {"private", f"vendor-{PATCH}"}
