"""Sanity checks for the test hosts that other tests rely on: SSH access and a secured cluster."""

from __future__ import annotations

import httpx
import pytest

from tests.support.engine.secured import LOGIN
from tests.support.real_hosts.books import HOSTS, Books
from tests.support.real_hosts.rack import Rack


def test_operators_log_in_over_ssh_and_may_use_sudo(rack: Rack) -> None:
    assert rack.run("h1", "hostname; id -un; sudo -n id -un").split() == ["h1", "ops", "root"]


def test_the_cluster_is_green_with_tls_and_the_smallest_role(books: Books) -> None:
    health = books.call("GET", "/_cluster/health", login=LOGIN).json()
    assert (health["status"], health["number_of_nodes"]) == ("green", len(HOSTS))
    assert books.call("PUT", "/private", login=LOGIN).status_code == httpx.codes.FORBIDDEN
    assert httpx.get(books.url, verify=False).status_code == httpx.codes.UNAUTHORIZED
    with pytest.raises(httpx.ConnectError, match="certificate verify failed"):
        httpx.get(books.url)
