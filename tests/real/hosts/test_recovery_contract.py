"""Tests that each recovery method restores each installation type without changing unrelated files.

The hosts, package managers and systemd are real. The engine is `tests/support/real_hosts/fake_engine.py`.
"""

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.cluttered_hosts import CONFIG, DATA, RENEW, create_cluttered_cluster
from tests.support.real_hosts.fake_cluster import KINDS, TARGET, add_fake_images, add_service_setting, break_version
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.recovery_contract import (
    _NEW_OPTION,
    assert_recovered,
    edit_config_after_upgrade,
    record_host_files,
)
from tests.support.real_hosts.upgrades import REPLACED, fetch_node_ids, fetch_node_versions

_SETTINGS = f"{CONFIG}/opensearch.yml"


def for_each_kind(*, in_ci: str) -> pytest.MarkDecorator:
    """Run a test for each installation type. CI runs each type and each recovery method once."""
    kinds = [pytest.param(kind, marks=() if kind == in_ci else pytest.mark.long) for kind in KINDS]
    return pytest.mark.parametrize("kind", kinds)


def assert_option_set_aside(books: BooksCluster, host: str) -> None:
    assert "jvm.options" in books.rack.run(host, f"sudo grep -rlFe {_NEW_OPTION} {REPLACED}")


@for_each_kind(in_ci="deb")
def test_revert_preserves_node_data(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_cluttered_cluster(rack, tmp_path, kind, 3)
    break_version(books, TARGET)
    # The revert is automatic, so the renewal has to happen while the new version is starting.
    jar = f"{'/opt' if kind == 'archive' else '/usr/share'}/opensearch/lib/opensearch-{TARGET}.jar"
    add_service_setting(books, f"ExecStartPre=+/bin/sh -c 'test ! -e {jar} || {RENEW}'")
    before, ids = record_host_files(books), fetch_node_ids(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        output = operator.run("upgrade", "books", "--to", TARGET, "--no-rehearse", "--no-snapshot", "--watch", code=1)
        assert "injected startup failure" in output
        assert fetch_node_versions(books) == [VERSION] * 3
        (failed,) = operator.wait_for(lambda task: task["status"] == "FAILED")["current_nodes"]
        operator.run("task", "abort", "books")
        assert_recovered(books, before, failed)
    assert fetch_node_ids(books) == ids


@for_each_kind(in_ci="archive")
def test_rejection_clears_canary_data(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_cluttered_cluster(rack, tmp_path, kind, 3)
    before, ids = record_host_files(books), fetch_node_ids(books)
    show_settings = f"sudo cat {_SETTINGS}"
    show_permissions = f"sudo stat -L -c '%U:%G %a' {_SETTINGS}"
    permissions = rack.run("h1", show_permissions)
    settings = {host: rack.run(host, show_settings).splitlines() for host in books.hosts}
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        canary = operator.upgrade_canary(TARGET, "--no-rehearse", "--no-snapshot")
        assert sorted(fetch_node_versions(books)) == [VERSION, VERSION, TARGET]
        edit_config_after_upgrade(books, canary)
        operator.run("task", "reject", "books", "--watch")
        assert_recovered(books, before, canary, _SETTINGS)
    assert_option_set_aside(books, canary)
    assert [host for host, node_id in fetch_node_ids(books).items() if node_id != ids[host]] == [canary]
    # An empty node must not bootstrap a new cluster. The edited file replaces the symlink, whose target is unchanged.
    expected = [line for line in settings[canary] if not line.startswith("cluster.initial_")]
    assert rack.run(canary, show_settings).splitlines() == expected
    assert rack.run(canary, show_permissions) == permissions


@for_each_kind(in_ci="rpm")
def test_rollback_restores_node_data(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_cluttered_cluster(rack, tmp_path, kind, 1)
    find_segments = f"sudo find '{DATA}/nodes' -name '*.cfs'"
    before, ids = record_host_files(books), fetch_node_ids(books)
    segments = rack.run("h1", f"{find_segments} -exec md5sum {{}} +")
    assert segments
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        add_fake_images(fast_home)
        operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--watch")
        assert fetch_node_versions(books) == [TARGET]
        edit_config_after_upgrade(books, "h1")
        rack.run("h1", f"{find_segments} -delete")  # as a merge does
        books.request("PUT", "/newer", {}).raise_for_status()
        operator.run("task", "rollback", "books", "--yes", "--watch")
        assert_recovered(books, before, "h1")
    assert_option_set_aside(books, "h1")
    assert fetch_node_ids(books) == ids
    assert rack.run("h1", f"{find_segments} -exec md5sum {{}} +") == segments
    assert [books.request("HEAD", index).status_code for index in ("/books", "/newer")] == [200, 404]
