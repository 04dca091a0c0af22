"""Tests for detecting a running engine by its data directory lock.

An untrusted lock file must never be taken to mean that no engine is running.
"""

import os
import sys
from collections.abc import AsyncIterator

import pytest

from shardlift.errors import DriverError
from tests.support.fake_hosts.driver_fakes import FakeLocalHost, create_readable_state_dir

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="we know only on Linux who holds a lock"),
]


@pytest.fixture
async def host() -> AsyncIterator[FakeLocalHost]:
    with create_readable_state_dir() as home:
        host = FakeLocalHost(home)
        await host.create_node()
        yield host


def chown_to_engine_user(host: FakeLocalHost) -> None:
    user = (host.root / "data").stat()
    for path in (host.root / "data").rglob("*"):
        os.chown(path, user.st_uid, user.st_gid, follow_symlinks=False)


@pytest.mark.parametrize("part", ["node.lock", "nodes", "nodes/0", "nodes/0/node.lock"])
async def test_symlink_in_lock_path_is_rejected_with_remedy(host: FakeLocalHost, part: str, wording) -> None:
    link = host.root / "data" / part
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(host.home / "elsewhere")
    chown_to_engine_user(host)
    with pytest.raises(DriverError) as raised:
        await host.driver.find_process(host.node)
    assert raised.value.explanation == wording
    assert f"{host.root / 'data'}: {link.name} " in raised.value.message


@pytest.mark.parametrize(
    "kind", ["FIFO", "directory", "hard link", pytest.param("other user", marks=pytest.mark.needs("root"))]
)
async def test_lock_must_be_regular_file_owned_by_engine_user(host: FakeLocalHost, kind: str, wording) -> None:
    lock = host.root / "data" / "node.lock"
    if kind == "FIFO":
        os.mkfifo(lock)
    elif kind == "directory":
        lock.mkdir()
    else:
        lock.touch()
    if kind == "hard link":
        lock.with_name("second").hardlink_to(lock)
    if kind != "other user":
        chown_to_engine_user(host)
    with pytest.raises(DriverError) as raised:
        await host.driver.find_process(host.node)
    assert raised.value.message == wording


async def test_unreadable_lock_directory_raises_error(host: FakeLocalHost, wording) -> None:
    (host.root / "data" / "nodes").mkdir(mode=0)
    with pytest.raises(DriverError) as raised:
        await host.driver.find_process(host.node)
    uid = (host.root / "data").stat().st_uid
    assert raised.value.message.replace(f" {uid} ", " <uid> ") == wording
    (host.root / "data" / "nodes").rmdir()


async def test_unlocked_data_directory_has_no_engine_process(host: FakeLocalHost) -> None:
    (host.root / "data" / "nodes" / "0").mkdir(parents=True)
    for name in ("1", "0/node.lock"):
        (host.root / "data" / "nodes" / name).touch()
        chown_to_engine_user(host)
        assert await host.driver.find_process(host.node) is None
