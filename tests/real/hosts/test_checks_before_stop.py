"""Tests that host problems that would prevent a restart are reported before shutdown, using the fake engine."""

from pathlib import Path

import pytest

from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.package_lock import hold_package_lock
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import fetch_node_versions, fetch_start_times

_UPGRADE = ("upgrade", "books", "--to", TARGET, "--downtime", "--no-rehearse", "--watch")
_ROLLBACK = ("task", "rollback", "books", "--yes", "--no-rehearse", "--watch")
_REJECT = ("task", "reject", "books", "--watch")
_RETRY = ("task", "retry", "books", "--watch")
_LOCKED = "another package manager is running: hold-lock"
_MOUNT = "/var/lib/opensearch/nodes/0/mounted"


@pytest.mark.parametrize("kind", ["deb", pytest.param("rpm", marks=pytest.mark.long)])
def test_package_lock_blocks_upgrade_and_rollback(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind, 1)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        for command, code, retry_command, version in (
            (_UPGRADE, 1, _RETRY, TARGET),
            (_ROLLBACK, 3, _ROLLBACK, VERSION),
        ):
            started = fetch_start_times(books)
            with hold_package_lock(rack, "h1", kind):
                assert _LOCKED in operator.run(*command, code=code)
            assert fetch_start_times(books) == started
            operator.run(*retry_command)
            assert fetch_node_versions(books) == [version]


def add_nested_mount(books: BooksCluster, host: str) -> None:
    """Add a bind mount inside the data directory.

    Its source is on the same file system, so it cannot be detected by device number.
    """
    books.rack.run(
        host,
        f"sudo install -d -o opensearch /srv/foreign {_MOUNT} && sudo -u opensearch touch /srv/foreign/file && "
        f"sudo mount --bind /srv/foreign {_MOUNT}",
    )


def remove_nested_mount(books: BooksCluster, host: str) -> None:
    books.rack.run(host, f"sudo test -e {_MOUNT}/file && sudo umount {_MOUNT} && sudo rmdir {_MOUNT}")


def test_mount_inside_data_dir_blocks_upgrade_and_rollback(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, count=1)
    books.request("PUT", "/books", {}).raise_for_status()  # in no snapshot, so the upgrade needs rollback data
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        for command, version in ((_UPGRADE, TARGET), (_ROLLBACK, VERSION)):
            started = fetch_start_times(books)
            add_nested_mount(books, "h1")
            assert _MOUNT in operator.run(*command, code=3)
            assert fetch_start_times(books) == started
            remove_nested_mount(books, "h1")
            operator.run(*command)
            assert fetch_node_versions(books) == [version]


@pytest.mark.long
def test_nested_mount_or_package_lock_blocks_canary_rejection(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        canary = operator.upgrade_canary(TARGET, "--no-rehearse", "--no-snapshot")
        started = fetch_start_times(books)
        add_nested_mount(books, canary)
        assert _MOUNT in operator.run(*_REJECT, code=3)
        assert fetch_start_times(books) == started
        remove_nested_mount(books, canary)

        with hold_package_lock(rack, canary, "deb"):
            assert _LOCKED in operator.run(*_REJECT, code=3)
        assert fetch_start_times(books) == started

        operator.run(*_REJECT)
    assert fetch_node_versions(books) == [VERSION] * 3
