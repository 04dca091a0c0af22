"""Tests that the engine user cannot exploit Shardlift's root access with symlinks, FIFOs or hard links."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from shardlift.config.home import prepare_home
from shardlift.errors import DriverError, ShardliftError
from tests.support.fake_hosts.attacks import SECRET, TRAPS, Outside, locked, outside, plant, release
from tests.support.fake_hosts.driver_fakes import FakeHost, open_home
from tests.support.remedies.reading import commands

pytestmark = pytest.mark.needs("root")

KEY = "task-1"
_HANGS_S = 60
"""Seconds before a step counts as blocked. Steps take under a second, but a busy machine can be much slower."""

Step = Callable[[FakeHost], Awaitable[object]]
STEPS: dict[str, Step] = {
    "open the home": lambda host: asyncio.to_thread(prepare_home, host.home),
    "create": lambda host: host.create(),
    "process": lambda host: host.driver.process(host.node),
    "start": lambda host: host.driver.start(host.node),
    "log_tail": lambda host: host.driver.log_tail(host.node),
    "snapshot_folder": lambda host: host.driver.snapshot_folder(host.node),
    "backup": lambda host: host.driver.backup(host.node, key=KEY),
    "stop": lambda host: host.driver.stop(host.node, timeout_s=10),
    "switch": lambda host: host.driver.switch(host.node, host.target, key=KEY, fresh_data=True),
    "restore": lambda host: host.driver.restore(host.node, host.target, key=KEY),
    "discard": lambda host: host.driver.discard(host.node, key=KEY),
    "delete": lambda host: host.driver.delete(host.node),
}


@asynccontextmanager
async def attacked() -> AsyncIterator[tuple[FakeHost, Outside, int]]:
    """Yield a host with one node, the protected files outside that node, and the engine's user ID."""
    with open_home() as home, outside(home / "outside") as out:
        host = FakeHost(home)
        await host.create()
        try:
            yield host, out, (host.root / "data").stat().st_uid
        finally:
            await clean(host)


async def clean(host: FakeHost) -> None:
    """Delete the node, even if the engine user has planted a fake lock to prevent that."""
    if (host.root / "data").exists():
        (host.root / "data").rename(host.root / "data.bad")
    await host.driver.delete(host.node)


async def done(host: FakeHost, name: str) -> str:
    """Run a driver step, and return its result or its ShardliftError as text."""
    work = asyncio.ensure_future(STEPS[name](host))
    ended, _ = await asyncio.wait([work], timeout=_HANGS_S)
    if not ended:
        release(host.root)
        await asyncio.wait([work], timeout=_HANGS_S)
        raise AssertionError(f"{name} waited at a FIFO")
    try:
        return repr(work.result())
    except ShardliftError as error:
        return f"{error.message} {error.remedy}"


def copies(host: FakeHost) -> list[str]:
    """Return the node's files that contain a copy of the secret. Planted hard links to the secret are ignored."""
    return [
        str(path.relative_to(host.root))
        for path in host.root.rglob("*")
        if path.is_file()
        and not path.is_symlink()
        and path.stat().st_nlink == 1
        and SECRET in path.read_text("latin-1")
    ]


@pytest.mark.parametrize(("names", "kind"), TRAPS.values(), ids=TRAPS)
async def test_no_trap_harms_anything_outside_the_node(names: tuple[str, ...], kind: str) -> None:
    async with attacked() as (host, out, uid):
        for name in names:
            plant(host.root, name, kind, out, uid)
        before = out.state()
        for step in STEPS:
            answer = await done(host, step)
            assert SECRET not in answer, step
            assert out.state() == before, step
            assert copies(host) == [], step
        await clean(host)
        assert out.state() == before
        assert not host.root.exists()


async def test_a_daemon_that_locks_the_engines_own_file_is_not_stopped() -> None:
    """The lock file is indistinguishable from the engine's, but the process belongs to a different user."""
    async with attacked() as (host, _, uid):
        lock = host.root / "data" / "node.lock"
        lock.touch()
        os.chown(lock, uid, uid)
        with locked(lock) as daemon:
            for step in ("process", "start", "stop", "switch", "delete"):
                assert f"process {daemon.pid} has locked the data" in await done(host, step)
            assert daemon.poll() is None


async def test_folders_nested_without_end_are_deleted_or_an_error_with_a_remedy() -> None:
    """Only Python 3.13 and later can delete such deeply nested directories."""
    async with attacked() as (host, _, _):
        deep = os.open(host.root / "data", os.O_RDONLY)
        for _ in range(3000):
            os.mkdir("d", dir_fd=deep)
            inner = os.open("d", os.O_RDONLY, dir_fd=deep)
            os.close(deep)
            deep = inner
        os.close(deep)
        said = await done(host, "delete")
        for line in commands(said):
            assert line.startswith(f"rm -rf {host.root.parent}")
            await asyncio.to_thread(subprocess.run, ["/bin/sh", "-ec", line], check=True)
        assert not (host.root / "data").exists(), said


async def test_a_configuration_without_end_is_an_error_with_a_remedy() -> None:
    """Without a size limit, the configuration backup would run out of memory."""
    async with attacked() as (host, _, _):
        with (host.root / "config" / "huge").open("wb") as huge:
            huge.truncate(2**40)
        assert "move all other files out of it" in await done(host, "backup")


async def test_no_file_is_written_behind_a_link() -> None:
    """A symlink can replace a directory after the backup, and root must not write through it."""
    async with attacked() as (host, out, uid):
        await host.driver.backup(host.node, key=KEY)
        plant(host.root, "config/certs", "link to a folder", out, uid)
        before = out.state()
        with pytest.raises(DriverError, match=r"cannot replace .*certs/file"):
            await host.driver.agent(host.node).write(KEY, str(host.root), "certs/file", b"root::0:0::/:/bin/sh\n")
        assert out.state() == before


def test_folders_are_removed_without_following_links() -> None:
    """Every removal of an engine directory relies on this standard library guarantee."""
    assert shutil.rmtree.avoids_symlink_attacks
