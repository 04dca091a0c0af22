"""Tests that the engine user cannot exploit Shardlift's root access with symlinks, FIFOs or hard links."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from shardlift.config.state_dir import prepare_state_dir
from shardlift.errors import DriverError, ShardliftError
from tests.support.fake_hosts.attacks import (
    SECRET,
    TRAPS,
    ProtectedResources,
    create_protected_resources,
    hold_file_locks,
    plant_trap,
    unblock_fifos,
)
from tests.support.fake_hosts.driver_fakes import FakeLocalHost, create_readable_state_dir

pytestmark = pytest.mark.needs("root")

KEY = "task-1"
_STEP_TIMEOUT_S = 60
"""Seconds before a step counts as blocked. Steps take under a second, but a busy machine can be much slower."""

Step = Callable[[FakeLocalHost], Awaitable[object]]
STEPS: dict[str, Step] = {
    "open the state directory": lambda host: asyncio.to_thread(prepare_state_dir, host.home),
    "create": lambda host: host.create_node(),
    "process": lambda host: host.driver.find_process(host.node),
    "start": lambda host: host.driver.start(host.node),
    "log_tail": lambda host: host.driver.read_log_tail(host.node),
    "snapshot_dir": lambda host: host.driver.ensure_snapshot_dir(host.node),
    "backup": lambda host: host.driver.back_up_config(host.node, task_id=KEY),
    "stop": lambda host: host.driver.stop(host.node, timeout_s=10),
    "switch": lambda host: host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True),
    "restore": lambda host: host.driver.restore_config(host.node, host.target, task_id=KEY),
    "discard": lambda host: host.driver.discard_old_data(host.node, task_id=KEY),
    "delete": lambda host: host.driver.delete_node(host.node),
}


@asynccontextmanager
async def open_target_host() -> AsyncIterator[tuple[FakeLocalHost, ProtectedResources, int]]:
    """Yield a host with one node, the protected files outside that node, and the engine's user ID."""
    with create_readable_state_dir() as home, create_protected_resources(home / "outside") as out:
        host = FakeLocalHost(home)
        await host.create_node()
        try:
            yield host, out, (host.root / "data").stat().st_uid
        finally:
            await force_delete_node(host)


async def force_delete_node(host: FakeLocalHost) -> None:
    """Delete the node, even if the engine user has planted a fake lock to prevent that."""
    if (host.root / "data").exists():
        (host.root / "data").rename(host.root / "data.bad")
    await host.driver.delete_node(host.node)


async def run_step(host: FakeLocalHost, name: str) -> str:
    """Run a driver step, and return its result or its ShardliftError as text."""
    work = asyncio.ensure_future(STEPS[name](host))
    ended, _ = await asyncio.wait([work], timeout=_STEP_TIMEOUT_S)
    if not ended:
        unblock_fifos(host.root)
        await asyncio.wait([work], timeout=_STEP_TIMEOUT_S)
        raise AssertionError(f"{name} waited at a FIFO")
    try:
        return repr(work.result())
    except ShardliftError as error:
        return f"{error.message} {error.remedy}"


def find_secret_copies(host: FakeLocalHost) -> list[str]:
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
async def test_malicious_files_cannot_affect_anything_outside_node(names: tuple[str, ...], kind: str) -> None:
    async with open_target_host() as (host, out, uid):
        for name in names:
            plant_trap(host.root, name, kind, out, uid)
        before = out.capture_state()
        for step in STEPS:
            result = await run_step(host, step)
            assert SECRET not in result, step
            assert out.capture_state() == before, step
            assert find_secret_copies(host) == [], step
        await force_delete_node(host)
        assert out.capture_state() == before
        assert not host.root.exists()


async def test_unrelated_process_holding_node_lock_is_not_killed() -> None:
    """The lock file is indistinguishable from the engine's, but the process belongs to a different user."""
    async with open_target_host() as (host, _, uid):
        lock = host.root / "data" / "node.lock"
        lock.touch()
        os.chown(lock, uid, uid)
        with hold_file_locks(lock) as daemon:
            for step in ("process", "start", "stop", "switch", "delete"):
                assert f"process {daemon.pid} has locked the data" in await run_step(host, step)
            assert daemon.poll() is None


async def test_deeply_nested_directories_are_deleted() -> None:
    async with open_target_host() as (host, _, _):
        deep = os.open(host.root / "data", os.O_RDONLY)
        for _ in range(3000):
            os.mkdir("d", dir_fd=deep)
            inner = os.open("d", os.O_RDONLY, dir_fd=deep)
            os.close(deep)
            deep = inner
        os.close(deep)
        message = await run_step(host, "delete")
        assert not (host.root / "data").exists(), message


async def test_oversized_config_directory_is_rejected_with_remedy(wording) -> None:
    """Without a size limit, the configuration backup would run out of memory."""
    async with open_target_host() as (host, _, _):
        with (host.root / "config" / "huge").open("wb") as huge:
            huge.truncate(2**40)
        remedy = (await run_step(host, "backup")).rpartition(") ")[2]  # it follows tar's error
        assert remedy == wording


async def test_write_does_not_follow_symlinked_directory() -> None:
    """A symlink can replace a directory after the backup, and root must not write through it."""
    async with open_target_host() as (host, out, uid):
        await host.driver.back_up_config(host.node, task_id=KEY)
        plant_trap(host.root, "config/certs", "link to a directory", out, uid)
        before = out.capture_state()
        with pytest.raises(DriverError, match=r"cannot replace .*certs/file"):
            await host.driver.get_agent(host.node).write_config_file(
                KEY, str(host.root), "certs/file", b"root::0:0::/:/bin/sh\n"
            )
        assert out.capture_state() == before


def test_rmtree_is_safe_against_symlink_attacks() -> None:
    """Every removal of an engine directory relies on this standard library guarantee."""
    assert shutil.rmtree.avoids_symlink_attacks
