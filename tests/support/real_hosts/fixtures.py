"""Fixtures for tests on real hosts. They need root, and the first run makes the base system and the packages.

If the folder HOSTS_DIR has a running rack, the tests use it and leave it running. So a developer waits for it once.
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
    """Three running hosts. This process is on their network. `full`: with all packages and systems, and SPARE."""
    needs.root()
    fakes()  # the network of the hosts leads nowhere, so nothing can be downloaded there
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
    """Three running hosts. The tests are on their network, and all of it ends with the tests."""
    with running_rack() as made:
        yield made


@pytest.fixture
def books(rack: Rack) -> Books:
    """The secured cluster `books`, as new. That takes no time, unless an earlier test has upgraded or damaged it."""
    return open_books(rack)


@pytest.fixture
def small_books(rack: Rack, fast_home: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, int], Books]:
    """Takes an engine and a number of nodes, and returns that cluster as new. `fast_home` has adopted it over SSH."""

    def adopted(engine: str, count: int) -> Books:
        made = open_small_books(rack, engine, count)
        log_in(made, monkeypatch)
        adopt(made, fast_home)
        return made

    return adopted


@pytest.fixture
def fake_books(rack: Rack, tmp_path: Path) -> Books:
    """The same cluster on new hosts, with a small program in the place of the engine (`fake_engine.py`).

    Everything else is real: packages, units, users, certificates and the network.
    """
    return create_fake_cluster(rack, tmp_path)
