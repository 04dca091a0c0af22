"""Sanity checks for the test hosts that other tests rely on: SSH access, cleanup and a secured cluster."""

import httpx
import pytest

from tests.support import needs
from tests.support.engine.secured import UPGRADE_ACCOUNT
from tests.support.real_hosts.books import HOSTS, BooksCluster
from tests.support.real_hosts.rack import BACKUPS, Rack, run_temporary_rack


def test_operator_has_ssh_and_sudo_access(rack: Rack) -> None:
    assert rack.run("h1", "hostname; id -un; sudo -n id -un").split() == ["h1", "ops", "root"]


def test_temporary_rack_leaves_no_files_behind() -> None:
    needs.require_root()
    with run_temporary_rack(1) as rack:
        rack.run("h1", f"touch {BACKUPS}/snapshot")
    assert not rack.home.exists()


def test_cluster_is_green_and_enforces_tls_and_permissions(books: BooksCluster) -> None:
    health = books.request("GET", "/_cluster/health", login=UPGRADE_ACCOUNT).json()
    assert (health["status"], health["number_of_nodes"]) == ("green", len(HOSTS))
    assert books.request("PUT", "/private", login=UPGRADE_ACCOUNT).status_code == httpx.codes.FORBIDDEN
    assert httpx.get(books.url, verify=False).status_code == httpx.codes.UNAUTHORIZED
    with pytest.raises(httpx.ConnectError, match="certificate verify failed"):
        httpx.get(books.url)
