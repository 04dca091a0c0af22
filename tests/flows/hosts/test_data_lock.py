"""Tests for detecting a running engine by its data directory lock.

An untrusted lock file must never be taken to mean that no engine is running.
"""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator

import pytest

from shardlift.errors import DriverError
from tests.support.fake_hosts.driver_fakes import FakeHost, open_home

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="we know only on Linux who holds a lock")


@pytest.fixture
async def host() -> AsyncIterator[FakeHost]:
    with open_home() as home:
        made = FakeHost(home)
        await made.create()
        yield made


def give_to_engine(host: FakeHost) -> None:
    user = (host.root / "data").stat()
    for path in (host.root / "data").rglob("*"):
        os.chown(path, user.st_uid, user.st_gid, follow_symlinks=False)


@pytest.mark.parametrize("part", ["node.lock", "nodes", "nodes/0", "nodes/0/node.lock"])
async def test_a_link_is_not_followed_and_the_error_says_what_to_do(host: FakeHost, part: str) -> None:
    link = host.root / "data" / part
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(host.home / "elsewhere")
    give_to_engine(host)
    with pytest.raises(DriverError) as raised:
        await host.driver.process(host.node)
    assert f"{host.root / 'data'}: {link.name} is a link" in raised.value.message
    assert "make sure that no engine is running there" in (raised.value.remedy or "")


@pytest.mark.parametrize(
    "kind", ["FIFO", "folder", "second name", pytest.param("other user", marks=pytest.mark.needs("root"))]
)
async def test_only_a_plain_file_of_the_engines_user_is_a_lock(host: FakeHost, kind: str) -> None:
    lock = host.root / "data" / "node.lock"
    if kind == "FIFO":
        os.mkfifo(lock)
    elif kind == "folder":
        lock.mkdir()
    else:
        lock.touch()
    if kind == "second name":
        lock.with_name("second").hardlink_to(lock)
    if kind != "other user":
        give_to_engine(host)
    with pytest.raises(DriverError, match="is not a regular file owned by the engine's user"):
        await host.driver.process(host.node)


async def test_a_folder_that_hides_its_lock_is_unknown(host: FakeHost) -> None:
    (host.root / "data" / "nodes").mkdir(mode=0)
    with pytest.raises(DriverError, match="cannot determine whether an engine is running"):
        await host.driver.process(host.node)
    (host.root / "data" / "nodes").rmdir()


async def test_folders_without_a_lock_have_no_holder(host: FakeHost) -> None:
    (host.root / "data" / "nodes" / "0").mkdir(parents=True)
    for name in ("1", "0/node.lock"):
        (host.root / "data" / "nodes" / name).touch()
        give_to_engine(host)
        assert await host.driver.process(host.node) is None
