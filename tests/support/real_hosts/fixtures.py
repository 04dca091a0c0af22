"""Fixtures for tests on real hosts. They require root, and the first run builds the base system and packages.

If the HOSTS_DIR directory contains a running rack, the tests reuse it and leave it running, so a developer only has to
wait for it once.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.diagnosis.package_node import build_early_elasticsearch_debs
from tests.support.engine.unsecured_packages import build_unsecured_debs
from tests.support.real_hosts.books import HOSTS, BooksCluster, open_books_cluster
from tests.support.real_hosts.bundled_jdks import build_real_jdk_debs
from tests.support.real_hosts.default_elasticsearch import build_default_debs
from tests.support.real_hosts.earlier_releases import install_earlier_releases
from tests.support.real_hosts.early_elasticsearch_7 import build_early_elasticsearch_7_packages
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.full_cluster import build_full_debs
from tests.support.real_hosts.old_cluster import build_old_cluster_packages
from tests.support.real_hosts.packages import build_all_packages, build_fake_releases
from tests.support.real_hosts.rack import Rack, get_default_rack, run_temporary_rack
from tests.support.real_hosts.shop import build_patch_repository, build_template_bug_repository
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.systems import build_uutils_system
from tests.support.real_hosts.upgrades import adopt_over_ssh, export_credentials


@contextmanager
def run_test_hosts(*, full: bool = True) -> Iterator[Rack]:
    """Yield three running hosts, with this process attached to their network.

    `full`: also build all packages and operating systems, and add the spare host.
    """
    needs.require_root()
    build_fake_releases()  # the hosts' network is isolated, so download everything first
    if full:
        build_default_debs()
        build_full_debs()
        build_all_packages()
        build_early_elasticsearch_debs()
        build_patch_repository()
        build_template_bug_repository()
        build_unsecured_debs()
        build_real_jdk_debs()
        build_old_cluster_packages()
        build_early_elasticsearch_7_packages()
        install_earlier_releases()
        build_uutils_system()
    existing = get_default_rack()
    if existing.is_running and os.environ.get("PYTEST_XDIST_WORKER", "gw0") == "gw0":  # two workers cannot share hosts
        with existing.join_host_network():
            yield existing
        return
    with run_temporary_rack(len(HOSTS) + full) as temporary:
        yield temporary


@pytest.fixture(scope="session")
def rack() -> Iterator[Rack]:
    """The running test hosts. The tests join their network, and the hosts are removed when the session ends."""
    with run_test_hosts() as hosts:
        yield hosts


@pytest.fixture
def books(rack: Rack) -> BooksCluster:
    """The secured `books` cluster in its initial state. It is only reset if an earlier test has modified it."""
    return open_books_cluster(rack)


@pytest.fixture
def small_books(rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, int], BooksCluster]:
    """A factory that takes an engine and a node count, and returns a fresh cluster.

    The cluster is adopted over SSH into `fast_home`.
    """

    def open_and_adopt(engine: str, count: int) -> BooksCluster:
        cluster = open_small_cluster(rack, engine, count)
        export_credentials(cluster, monkeypatch)
        adopt_over_ssh(cluster, fast_home)
        return cluster

    return open_and_adopt


@pytest.fixture
def fake_books(rack: Rack, tmp_path: Path) -> BooksCluster:
    """The `books` cluster on fresh hosts, running the fake engine (`fake_engine.py`).

    Everything else is real: packages, systemd units, users, certificates and the network.
    """
    return create_fake_cluster(rack, tmp_path)
