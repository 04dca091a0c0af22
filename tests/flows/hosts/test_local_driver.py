"""Tests for the local driver, using shell scripts as fake engines.

The driver must start each engine only once, find and stop it, and never affect another process.
"""

import asyncio
import contextlib
import fcntl
import json
import os
import signal
import struct
import subprocess
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from shardlift.errors import DriverError, UsageError
from shardlift.hosts.local.addresses import allocate_endpoints
from shardlift.hosts.local.driver import LocalDriver
from shardlift.hosts.local.local_host import LocalHost
from tests.support.child_process import run_in_child_process, wait_for_exit_code
from tests.support.fake_hosts.driver_fakes import (
    FAILING_SCRIPT,
    FORKING_SCRIPT,
    IDLE_SCRIPT,
    IGNORE_SIGTERM_SCRIPT,
    MANUAL_START_SCRIPT,
    FakeLocalHost,
    create_readable_state_dir,
    make_node,
)

pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def open_fake_host(script: str = IDLE_SCRIPT) -> AsyncIterator[FakeLocalHost]:
    """Yield a host with one node, and delete the node and its process afterward."""
    with create_readable_state_dir() as home:
        host = FakeLocalHost(home, script=script)
        await host.create_node()
        try:
            yield host
        finally:
            await host.driver.delete_node(host.node)


async def wait_for_console_output(host: FakeLocalHost, text: str) -> tuple[str, ...]:
    """Wait until the console log contains `text`, and return its lines."""
    for pause_s in [0.01] * 20 + [0.1] * 100:
        lines = await host.driver.read_log_tail(host.node)
        if any(text in line for line in lines):
            return lines
        await asyncio.sleep(pause_s)
    raise AssertionError(f"{text!r} never appeared: {lines}")


def spawn(*args: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(args, stdout=subprocess.PIPE, start_new_session=True)


def spawn_zombie() -> subprocess.Popen[bytes]:
    """Return a child process that has exited but has not been reaped."""
    process = spawn("true")
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    return process


def kill_and_reap(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.communicate()


def chown_to_engine_user(host: FakeLocalHost, file: Path) -> None:
    """Make the engine's user the owner of a file, as if the engine had created it."""
    user = (host.root / "data").stat()
    os.chown(file, user.st_uid, user.st_gid)


def read_proc_file(pid: int, name: str) -> str:
    return Path(f"/proc/{pid}/{name}").read_text()


def read_logged_effects(host: FakeLocalHost) -> list[str]:
    return [json.loads(line)["effect"] for line in (host.root / "host.log").read_text().splitlines()]


async def test_node_starts_once_detached_with_clean_environment() -> None:
    async with open_fake_host() as host:
        os.environ["SHARDLIFT_SECRET_LEAK"] = "no"
        try:
            seen = await host.driver.start(host.node, bootstrap=("n1", "n2"))
        finally:
            del os.environ["SHARDLIFT_SECRET_LEAK"]
        assert await host.driver.start(host.node) == seen
        assert await host.driver.find_process(host.node) == seen
        new_driver = LocalDriver(host.settings, host.store)  # as after a restart of the control plane
        assert await new_driver.find_process(host.node) == seen
        assert read_logged_effects(host) == ["create", "start"]
        process = psutil.Process(seen.pid)
        assert process.ppid() != os.getpid()
        assert os.getsid(seen.pid) == seen.pid
        lines = await wait_for_console_output(host, "SHARDLIFT_NODE=")
        assert any(line == "arguments: -Ecluster.initial_cluster_manager_nodes=n1,n2" for line in lines)
        assert f"OPENSEARCH_PATH_CONF={host.root / 'config'}" in lines
        assert f"OPENSEARCH_JAVA_HOME={host.home / 'java-17'}" in lines
        assert "JDK_JAVA_OPTIONS=-XX:-UsePerfData" in lines
        assert not any("LEAK" in line for line in lines)
        assert not any(line == "user: 0" for line in lines)


async def test_concurrent_starts_launch_only_one_engine() -> None:
    async with open_fake_host() as host:
        drivers = [LocalDriver(host.settings, host.store) for _ in range(6)]
        seen = await asyncio.gather(*(driver.start(host.node) for driver in drivers))
        assert len(set(seen)) == 1
        assert read_logged_effects(host).count("start") == 1


async def test_killing_caller_during_start_never_launches_two_engines() -> None:
    async with open_fake_host() as host:
        for delay_s in (0.0, 0.01, 0.03, 0.06):
            starter = run_in_child_process(lambda: LocalDriver(host.settings, host.store).start(host.node))
            await asyncio.sleep(delay_s)
            os.kill(starter, signal.SIGKILL)
            wait_for_exit_code(starter)
            await host.driver.start(host.node)
        assert read_logged_effects(host).count("start") == 1


async def test_stop_waits_for_exit_and_reports_already_stopped_node() -> None:
    async with open_fake_host() as host:
        assert (await host.driver.stop(host.node, timeout_s=5)).already_done
        seen = await host.driver.start(host.node)
        stopped = await host.driver.stop(host.node, timeout_s=10)
        assert (stopped.already_done, stopped.killed) == (False, False)
        assert await host.driver.find_process(host.node) is None
        assert (await host.driver.stop(host.node, timeout_s=5)).already_done
        assert await host.driver.start(host.node) != seen
        assert read_logged_effects(host) == ["create", "start", "stop", "start"]


async def test_engine_ignoring_sigterm_is_killed_after_timeout() -> None:
    async with open_fake_host(IGNORE_SIGTERM_SCRIPT) as host:
        await host.driver.start(host.node)
        await wait_for_console_output(host, "ready")
        stopped = await host.driver.stop(host.node, timeout_s=0.3)
        assert stopped.killed
        assert await host.driver.find_process(host.node) is None
        assert "kill" in read_logged_effects(host)


async def test_cancellation_waits_for_host_command_to_finish(tmp_path: Path) -> None:
    """The caller releases the cluster lease next, and the host must not change after that."""
    args = ["sh", "-c", 'cd "$0" && touch begun && sleep 0.5 && touch done', str(tmp_path)]
    call = asyncio.create_task(LocalHost().run(args, timeout_s=60))
    while not (tmp_path / "begun").exists():  # noqa: ASYNC110  (another process writes it)
        await asyncio.sleep(0.01)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert (tmp_path / "done").exists()


async def test_concurrent_stops_send_sigterm_once() -> None:
    async with open_fake_host(IGNORE_SIGTERM_SCRIPT) as host:
        await host.driver.start(host.node)
        await wait_for_console_output(host, "ready")
        stops = [asyncio.create_task(LocalDriver(host.settings, host.store).stop(host.node, timeout_s=1)) for _ in "ab"]
        await asyncio.gather(*stops)
        assert read_logged_effects(host).count("stop") == 1


async def test_stop_also_terminates_child_process() -> None:
    async with open_fake_host(FORKING_SCRIPT) as host:
        await host.driver.start(host.node)
        lines = await wait_for_console_output(host, "child")
        child = psutil.Process(int(lines[-1].split()[1]))
        await host.driver.stop(host.node, timeout_s=5)
        assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE


async def test_start_terminates_orphaned_child_of_killed_engine() -> None:
    async with open_fake_host(FORKING_SCRIPT) as host:
        seen = await host.driver.start(host.node)
        lines = await wait_for_console_output(host, "child")
        child = psutil.Process(int(lines[-1].split()[1]))
        parent = psutil.Process(seen.pid)
        parent.kill()
        psutil.wait_procs([parent], timeout=10)
        assert await host.driver.find_process(host.node) is None
        await host.driver.start(host.node)
        assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE


async def test_unrelated_process_with_reused_pid_is_ignored() -> None:
    async with open_fake_host() as host:
        await host.driver.start(host.node)
        await host.driver.stop(host.node, timeout_s=10)
        other = spawn("sleep", "300")
        try:
            record = json.loads((host.root / "run" / "pid.json").read_text())
            (host.root / "run" / "pid.json").write_text(json.dumps(record | {"pid": other.pid}))
            assert await host.driver.find_process(host.node) is None
            assert (await host.driver.stop(host.node, timeout_s=1)).already_done
            await host.driver.delete_node(host.node)
            assert other.poll() is None
        finally:
            kill_and_reap(other)


def start_engine_manually(
    data: Path, lock: str
) -> tuple[subprocess.Popen[bytes], psutil.Process, subprocess.Popen[bytes]]:
    """Start an engine that holds the data lock, as if from an operator's shell.

    Return the engine, its child process, and an unrelated process in the same session.
    """
    engine = subprocess.Popen(
        [sys.executable, "-c", MANUAL_START_SCRIPT, str(data / lock), str(data)], stdout=subprocess.PIPE
    )
    assert engine.stdout is not None
    return engine, psutil.Process(int(engine.stdout.readline())), subprocess.Popen(["sleep", "300"])


@pytest.mark.skipif(sys.platform != "linux", reason="we know only on Linux who holds a lock")
@pytest.mark.parametrize("lock", ["nodes/0/node.lock", "node.lock"])
async def test_manually_started_engine_is_detected_and_stopped(lock: str, wording) -> None:
    """A stale `pid.json` must not hide the engine, and other processes in the operator's session must survive."""
    async with open_fake_host() as host:
        await host.driver.start(host.node)
        await host.driver.stop(host.node, timeout_s=10)
        engine, child, other = start_engine_manually(host.root / "data", lock)
        try:
            seen = await host.driver.find_process(host.node)
            assert seen is not None
            assert (seen.pid, seen.started_at_s) == (engine.pid, round(psutil.Process(engine.pid).create_time(), 2))
            assert await host.driver.start(host.node) == seen, "a running node is not started again"
            with pytest.raises(DriverError) as raised:
                await host.driver.switch_image(host.node, host.target, task_id="t1", fresh_data=True)
            assert raised.value.message.replace(str(engine.pid), "<pid>") == wording
            stopped = await host.driver.stop(host.node, timeout_s=10)
            assert (stopped.already_done, stopped.killed) == (False, False)
            assert engine.wait(timeout=10) == -signal.SIGTERM
            assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE
            assert other.poll() is None
            assert await host.driver.find_process(host.node) is None
            assert (await host.driver.stop(host.node, timeout_s=1)).already_done
            assert read_logged_effects(host) == ["create", "start", "stop", "stop"]
            assert (await host.driver.start(host.node)).pid != engine.pid
        finally:
            kill_and_reap(other)
            kill_and_reap(engine)
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()


@pytest.mark.skipif(sys.platform != "linux", reason="we know only on Linux who holds a lock")
async def test_lock_held_by_invisible_process_raises_error(wording) -> None:
    async with open_fake_host() as host:
        lock = host.root / "data" / "node.lock"
        with lock.open("w") as lock_file:
            chown_to_engine_user(host, lock)
            # An open file description lock has no owner PID, like a lock held from another container.
            fcntl.fcntl(lock_file, fcntl.F_OFD_SETLK, struct.pack("@hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
            with pytest.raises(DriverError) as raised:
                await host.driver.find_process(host.node)
            assert raised.value.message == wording
            with pytest.raises(DriverError) as raised:
                await host.driver.switch_image(host.node, host.target, task_id="t1", fresh_data=True)
            assert raised.value.message == wording
        assert await host.driver.find_process(host.node) is None


async def test_zombie_process_counts_as_stopped() -> None:
    async with open_fake_host() as host:
        zombie = spawn_zombie()
        await host.driver.start(host.node)
        await host.driver.stop(host.node, timeout_s=10)
        record = json.loads((host.root / "run" / "pid.json").read_text())
        ticks = read_proc_file(zombie.pid, "stat").rsplit(")", 1)[1].split()[19]
        mark = record["mark"].split(":")[0] + f":{ticks}"
        (host.root / "run" / "pid.json").write_text(json.dumps(record | {"pid": zombie.pid, "mark": mark}))
        assert await host.driver.find_process(host.node) is None
        kill_and_reap(zombie)


async def test_log_contains_output_of_engine_that_fails_immediately() -> None:
    async with open_fake_host(FAILING_SCRIPT) as host:
        await host.driver.start(host.node)
        assert (await wait_for_console_output(host, "Unrecognized"))[-1] == "Unrecognized VM option UseMagicGC"
        for _ in range(200):
            if await host.driver.find_process(host.node) is None:
                break
            await asyncio.sleep(0.02)
        assert await host.driver.find_process(host.node) is None


async def test_exit_cause_refers_to_latest_start() -> None:
    first = "echo 'java.lang.IllegalStateException: no room'; exit 1"
    async with open_fake_host(f"#!/bin/sh\ntest -e ran || {{ touch ran; {first}; }}\nkill -s KILL $$\n") as host:
        for cause in ("IllegalStateException: no room", "killed with SIGKILL"):
            await host.driver.start(host.node)
            while not (host.root / "run/exit-status").read_text():  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0.02)
            assert cause in await host.driver.explain_exit(host.node)


async def test_delete_removes_process_and_files() -> None:
    async with open_fake_host() as host:
        seen = await host.driver.start(host.node)
        await host.driver.delete_node(host.node)
        assert not psutil.pid_exists(seen.pid) or psutil.Process(seen.pid).status() == psutil.STATUS_ZOMBIE
        assert list((host.home / "nodes").iterdir()) == []
        await host.driver.delete_node(host.node)


async def test_image_switch_requires_stopped_node(wording) -> None:
    async with open_fake_host() as host:
        process = await host.driver.start(host.node)
        with pytest.raises(DriverError) as raised:
            await host.driver.switch_image(host.node, host.target, task_id="t1", fresh_data=True)
        assert raised.value.message.replace(str(process.pid), "<pid>") == wording
        assert await host.driver.fetch_image_id(host.node) == "img-a"


async def test_missing_node_and_invalid_name_raise_clear_errors(wording) -> None:
    with create_readable_state_dir() as home:
        host = FakeLocalHost(home)
        with pytest.raises(DriverError) as raised:
            await host.driver.start(host.node)
        assert raised.value.message == wording
        with pytest.raises(UsageError) as raised:
            await host.driver.find_process(make_node("../../etc"))
        assert raised.value.value == "../../etc"
        assert raised.value.message == wording
        assert await host.driver.read_log_tail(host.node) == ()
        assert await host.driver.fetch_image_id(host.node) is None


async def test_engine_user_owns_node_files_but_not_lock() -> None:
    async with open_fake_host() as host:
        seen = await host.driver.start(host.node)
        uid = psutil.Process(seen.pid).uids().real
        for name in ("config", "data", "logs", "run/tmp", "config/jvm.options"):
            assert (host.root / name).stat().st_uid == uid
        assert (host.root / "run" / "lock").stat().st_uid == os.geteuid()
        assert (os.geteuid() == 0) == (uid != 0 and uid != os.geteuid())


def test_allocated_addresses_are_unique(tmp_path: Path) -> None:
    first = allocate_endpoints(tmp_path, 3, set())
    assert len({address for address, _, _ in first}) == 3
    assert all(
        address.startswith("127.") and ports == (9200, 9300) for address, *rest in first for ports in [tuple(rest)]
    )
    second = allocate_endpoints(tmp_path, 3, {address for address, _, _ in first})
    assert not {address for address, _, _ in first} & {address for address, _, _ in second}


def test_engine_does_not_inherit_signal_mask_or_handlers() -> None:
    async def run() -> None:
        async with open_fake_host() as host:
            seen = await host.driver.start(host.node)
            status = read_proc_file(seen.pid, "status")
            masks = dict(
                line.split(":\t") for line in status.splitlines() if line.startswith("Sig") and "/" not in line
            )
            assert int(masks["SigBlk"], 16) == 0
            assert not int(masks["SigIgn"], 16) & 1 << (signal.SIGPIPE - 1)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(asyncio.run, run()).result()


async def test_canceled_request_does_not_wait_for_download() -> None:
    async with open_fake_host() as host:
        with host.store._lock_image(host.target):  # simulates a slow download
            preparing = asyncio.create_task(host.driver.prepare_image(host.target))
            await asyncio.sleep(0)
            preparing.cancel()
            ended, _ = await asyncio.wait({preparing}, timeout=30)
        assert ended
        await host.driver.prepare_image(host.target)
