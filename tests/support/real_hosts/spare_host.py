"""A spare host for node replacements, and its certificate."""

from __future__ import annotations

import pytest

from tests.support.real_hosts.books import SPARE, Books
from tests.support.real_hosts.packages import fakes

_CERTS = "/etc/opensearch/certs"


@pytest.fixture
def spare(fake_books: Books) -> Books:
    """The cluster, and a new spare host with the same package source."""
    rack = fake_books.rack
    rack.join(SPARE)
    rack.boot(SPARE)
    rack.run(SPARE, f"sudo sed -i s,/repo,/{fakes().name}, /etc/apt/sources.list.d/local.list")
    return fake_books


def give_certificate(books: Books, host: str = SPARE) -> None:
    """Put a certificate for the host where the nodes have theirs."""
    for file in ("pem", "key"):
        content = (books.ca.parent / f"{host}.{file}").read_bytes()
        books.rack.run(host, f"sudo mkdir -p {_CERTS} && sudo tee {_CERTS}/node.{file} >/dev/null", content)
