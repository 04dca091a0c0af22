"""Fixtures for the host tests in CI. CI starts with an empty cache, so they build only what these tests need."""

from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

import pytest

from tests.support.real_hosts.books import HOSTS, INSTALL, BooksCluster, install_opensearch_node, provision_cluster
from tests.support.real_hosts.default_elasticsearch import build_default_debs
from tests.support.real_hosts.fixtures import run_test_hosts
from tests.support.real_hosts.minimal_hosts import MINIMAL_HOST, CreateCluster
from tests.support.real_hosts.rack import Rack


@pytest.fixture(scope="session")
def rack(request: pytest.FixtureRequest) -> Iterator[Rack]:
    if any(item.get_closest_marker("long") for item in request.session.items):
        build_default_debs()
    with run_test_hosts(full=False) as running:
        yield running


@pytest.fixture
def create_cluster(rack: Rack, tmp_path: Path) -> CreateCluster:
    """A factory that installs a secured OpenSearch cluster from deb packages on new hosts.

    Its `prepare` argument is a script that runs before apt.
    """

    def create_deb_cluster(count: int, settings: Mapping[str, object] | None = None, prepare: str = "") -> BooksCluster:
        books = BooksCluster(rack, tmp_path, hosts=HOSTS[:count])
        books.boot(saved=False)
        script = f"set -e\n{MINIMAL_HOST}\n{prepare}\n{INSTALL}"
        provision_cluster(
            books,
            partial(install_opensearch_node, more={**books.discovery_settings, **(settings or {})}, script=script),
        )
        return books

    return create_deb_cluster
