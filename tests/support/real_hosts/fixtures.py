"""Fixtures for tests on real hosts. They require root, and the first run builds the base system and packages.

If the HOSTS_DIR directory contains a running rack, the tests reuse it and leave it running, so a developer only has to
wait for it once.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.real_hosts.books import HOSTS, Books, open_books
from tests.support.real_hosts.earlier_releases import install_earlier_releases
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.full_cluster import full_debs
from tests.support.real_hosts.packages import fakes, prepare_all
from tests.support.real_hosts.rack import Rack, own_rack, temporary_rack
from tests.support.real_hosts.shop import patch_release
from tests.support.real_hosts.small import open_small_books
from tests.support.real_hosts.systems import build_uutils_system
from tests.support.real_hosts.upgrades import adopt, log_in


@contextmanager
def running_rack(*, full: bool = True) -> Iterator[Rack]:
    """Yield three running hosts, with this process attached to their network.

    `full`: also build all packages and operating systems, and add the spare host.
    """
    needs.root()
    fakes()  # the hosts' network is isolated, so download everything first
    full_debs()
    if full:
        prepare_all()
        patch_release()
        install_earlier_releases()
        build_uutils_system()
    own = own_rack()
    if own.is_running and os.environ.get("PYTEST_XDIST_WORKER", "gw0") == "gw0":  # two workers cannot share hosts
        with own.network():
            yield own
        return
    with temporary_rack(len(HOSTS) + full) as made:
        yield made


@pytest.fixture(scope="session")
def rack() -> Iterator[Rack]:
    """The running test hosts. The tests join their network, and the hosts are removed when the session ends."""
    with running_rack() as made:
        yield made


@pytest.fixture
def books(rack: Rack) -> Books:
    """The secured `books` cluster in its initial state. It is only reset if an earlier test has modified it."""
    return open_books(rack)


@pytest.fixture
def small_books(rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, int], Books]:
    """A factory that takes an engine and a node count, and returns a fresh cluster.

    The cluster is adopted over SSH into `fast_home`.
    """

    def adopted(engine: str, count: int) -> Books:
        made = open_small_books(rack, engine, count)
        log_in(made, monkeypatch)
        adopt(made, fast_home)
        return made

    return adopted


@pytest.fixture
def fake_books(rack: Rack, tmp_path: Path) -> Books:
    """The `books` cluster on fresh hosts, running the fake engine (`fake_engine.py`).

    Everything else is real: packages, systemd units, users, certificates and the network.
    """
    return create_fake_cluster(rack, tmp_path)
