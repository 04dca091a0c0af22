"""A spare host for node replacements, and its certificate."""

import pytest

from tests.support.real_hosts.books import SPARE, BooksCluster
from tests.support.real_hosts.packages import build_fake_releases

_CERTS = "/etc/opensearch/certs"


@pytest.fixture
def spare(fake_books: BooksCluster) -> BooksCluster:
    """The fake cluster, plus a fresh spare host that uses the same package repository."""
    rack = fake_books.rack
    rack.join(SPARE)
    rack.boot(SPARE)
    rack.run(SPARE, f"sudo sed -i s,/repo,/{build_fake_releases().name}, /etc/apt/sources.list.d/local.list")
    return fake_books


def install_host_certificate(books: BooksCluster, host: str = SPARE) -> None:
    """Install the host's certificate and key at the paths that the nodes use."""
    for file in ("pem", "key"):
        content = (books.ca.parent / f"{host}.{file}").read_bytes()
        books.rack.run(host, f"sudo mkdir -p {_CERTS} && sudo tee {_CERTS}/node.{file} >/dev/null", content)
