"""Tests for the local driver, using shell scripts as fake engines.

The driver must start each engine only once, find and stop it, and never affect another process.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import json
import os
import signal
import struct
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import psutil
import pytest

from shardlift.errors import DriverError, UsageError
from shardlift.hosts.local.addresses import allocate
from shardlift.hosts.local.driver import LocalDriver
from shardlift.hosts.local.this_machine import ThisMachine
from tests.support.fake_hosts.driver_fakes import BY_HAND, FAILS, PARENT, RUNS, STUBBORN, FakeHost, make_node, open_home
from tests.support.forked import exit_code, fork


@contextlib.asynccontextmanager
async def host_with(script: str = RUNS) -> AsyncIterator[FakeHost]:
    """Yield a host with one node, and delete the node and its process afterward."""
    with open_home() as home:
        host = FakeHost(home, script=script)
        await host.create()
        try:
            yield host
        finally:
            await host.driver.delete(host.node)


async def console_has(host: FakeHost, text: str) -> tuple[str, ...]:
    """Wait until the console log contains `text`, and return its lines."""
    for pause_s in [0.01] * 20 + [0.1] * 100:
        lines = await host.driver.log_tail(host.node)
        if any(text in line for line in lines):
            return lines
        await asyncio.sleep(pause_s)
    raise AssertionError(f"{text!r} never came: {lines}")


def spawn(*words: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(words, stdout=subprocess.PIPE, start_new_session=True)


def spawn_zombie() -> subprocess.Popen[bytes]:
    """Return a child process that has exited but has not been reaped."""
    ended = spawn("true")
    os.waitid(os.P_PID, ended.pid, os.WEXITED | os.WNOWAIT)
    return ended


def reap(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.communicate()


def give_to_engine(host: FakeHost, file: Path) -> None:
    """Make the engine's user the owner of a file, as if the engine had created it."""
    user = (host.root / "data").stat()
    os.chown(file, user.st_uid, user.st_gid)


def proc(pid: int, name: str) -> str:
    return Path(f"/proc/{pid}/{name}").read_text()


def effects(host: FakeHost) -> list[str]:
    return [json.loads(line)["effect"] for line in (host.root / "host.log").read_text().splitlines()]


async def test_a_node_starts_once_outside_of_shardlift_with_a_clean_environment() -> None:
    async with host_with() as host:
        os.environ["SHARDLIFT_SECRET_LEAK"] = "no"
        try:
            seen = await host.driver.start(host.node, bootstrap=("n1", "n2"))
        finally:
            del os.environ["SHARDLIFT_SECRET_LEAK"]
        assert await host.driver.start(host.node) == seen
        assert await host.driver.process(host.node) == seen
        again = LocalDriver(host.settings, host.store)  # as after a restart of the control plane
        assert await again.process(host.node) == seen
        assert effects(host) == ["create", "start"]
        process = psutil.Process(seen.pid)
        assert process.ppid() != os.getpid()
        assert os.getsid(seen.pid) == seen.pid
        lines = await console_has(host, "SHARDLIFT_NODE=")
        assert any(line == "arguments: -Ecluster.initial_cluster_manager_nodes=n1,n2" for line in lines)
        assert f"OPENSEARCH_PATH_CONF={host.root / 'config'}" in lines
        assert f"OPENSEARCH_JAVA_HOME={host.home / 'java-17'}" in lines
        assert not any("LEAK" in line for line in lines)
        assert not any(line == "user: 0" for line in lines)


async def test_many_starters_at_once_start_one_engine() -> None:
    async with host_with() as host:
        drivers = [LocalDriver(host.settings, host.store) for _ in range(6)]
        seen = await asyncio.gather(*(driver.start(host.node) for driver in drivers))
        assert len(set(seen)) == 1
        assert effects(host).count("start") == 1


async def test_killing_the_starter_at_any_moment_never_starts_two() -> None:
    async with host_with() as host:
        for delay_s in (0.0, 0.01, 0.03, 0.06):
            starter = fork(lambda: LocalDriver(host.settings, host.store).start(host.node))
            await asyncio.sleep(delay_s)
            os.kill(starter, signal.SIGKILL)
            exit_code(starter)
            await host.driver.start(host.node)
        assert effects(host).count("start") == 1


async def test_stop_waits_for_the_exit_and_reports_a_node_that_did_not_run() -> None:
    async with host_with() as host:
        assert (await host.driver.stop(host.node, timeout_s=5)).already
        seen = await host.driver.start(host.node)
        stopped = await host.driver.stop(host.node, timeout_s=10)
        assert (stopped.already, stopped.killed) == (False, False)
        assert await host.driver.process(host.node) is None
        assert (await host.driver.stop(host.node, timeout_s=5)).already
        assert await host.driver.start(host.node) != seen
        assert effects(host) == ["create", "start", "stop", "start"]


async def test_an_engine_that_ignores_sigterm_gets_sigkill_after_the_time_limit() -> None:
    async with host_with(STUBBORN) as host:
        await host.driver.start(host.node)
        await console_has(host, "ready")
        stopped = await host.driver.stop(host.node, timeout_s=0.3)
        assert stopped.killed
        assert await host.driver.process(host.node) is None
        assert "kill" in effects(host)


async def test_a_call_that_is_cancelled_ends_with_its_effect(tmp_path: Path) -> None:
    """The caller releases the cluster lease next, and the host must not change after that."""
    words = ["sh", "-c", 'cd "$0" && touch begun && sleep 0.5 && touch done', str(tmp_path)]
    call = asyncio.create_task(ThisMachine().run(words, timeout_s=60))
    while not (tmp_path / "begun").exists():  # noqa: ASYNC110  (another process writes it)
        await asyncio.sleep(0.01)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert (tmp_path / "done").exists()


async def test_sigterm_is_sent_once_even_when_the_stopping_is_repeated() -> None:
    async with host_with(STUBBORN) as host:
        await host.driver.start(host.node)
        await console_has(host, "ready")
        stops = [asyncio.create_task(LocalDriver(host.settings, host.store).stop(host.node, timeout_s=1)) for _ in "ab"]
        await asyncio.gather(*stops)
        assert effects(host).count("stop") == 1


async def test_stop_ends_the_child_that_serves_as_well() -> None:
    async with host_with(PARENT) as host:
        await host.driver.start(host.node)
        lines = await console_has(host, "child")
        child = psutil.Process(int(lines[-1].split()[1]))
        await host.driver.stop(host.node, timeout_s=5)
        assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE


async def test_a_start_first_ends_the_child_of_a_killed_engine() -> None:
    async with host_with(PARENT) as host:
        seen = await host.driver.start(host.node)
        lines = await console_has(host, "child")
        child = psutil.Process(int(lines[-1].split()[1]))
        parent = psutil.Process(seen.pid)
        parent.kill()
        psutil.wait_procs([parent], timeout=10)
        assert await host.driver.process(host.node) is None
        await host.driver.start(host.node)
        assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE


async def test_another_process_with_the_recorded_pid_is_neither_found_nor_ended() -> None:
    async with host_with() as host:
        await host.driver.start(host.node)
        await host.driver.stop(host.node, timeout_s=10)
        other = spawn("sleep", "300")
        try:
            record = json.loads((host.root / "run" / "pid.json").read_text())
            (host.root / "run" / "pid.json").write_text(json.dumps(record | {"pid": other.pid}))
            assert await host.driver.process(host.node) is None
            assert (await host.driver.stop(host.node, timeout_s=1)).already
            await host.driver.delete(host.node)
            assert other.poll() is None
        finally:
            reap(other)


def start_by_hand(data: Path, lock: str) -> tuple[subprocess.Popen[bytes], psutil.Process, subprocess.Popen[bytes]]:
    """Start an engine that holds the data lock, as if from an operator's shell.

    Return the engine, its child process, and an unrelated process in the same session.
    """
    engine = subprocess.Popen([sys.executable, "-c", BY_HAND, str(data / lock), str(data)], stdout=subprocess.PIPE)
    assert engine.stdout is not None
    return engine, psutil.Process(int(engine.stdout.readline())), subprocess.Popen(["sleep", "300"])


@pytest.mark.skipif(sys.platform != "linux", reason="we know only on Linux who holds a lock")
@pytest.mark.parametrize("lock", ["nodes/0/node.lock", "node.lock"])
async def test_an_engine_that_a_person_has_started_is_found_left_alone_and_ended(lock: str) -> None:
    """A stale `pid.json` must not hide the engine, and other processes in the operator's session must survive."""
    async with host_with() as host:
        await host.driver.start(host.node)
        await host.driver.stop(host.node, timeout_s=10)
        engine, child, other = start_by_hand(host.root / "data", lock)
        try:
            seen = await host.driver.process(host.node)
            assert seen is not None
            assert (seen.pid, seen.started_at_s) == (engine.pid, round(psutil.Process(engine.pid).create_time(), 2))
            assert await host.driver.start(host.node) == seen, "it runs, so no second one is started"
            with pytest.raises(DriverError, match="is still running"):
                await host.driver.switch(host.node, host.target, key="t1", fresh_data=True)
            stopped = await host.driver.stop(host.node, timeout_s=10)
            assert (stopped.already, stopped.killed) == (False, False)
            assert engine.wait(timeout=10) == -signal.SIGTERM
            assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE
            assert other.poll() is None
            assert await host.driver.process(host.node) is None
            assert (await host.driver.stop(host.node, timeout_s=1)).already
            assert effects(host) == ["create", "start", "stop", "stop"]
            assert (await host.driver.start(host.node)).pid != engine.pid
        finally:
            reap(other)
            reap(engine)
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()


@pytest.mark.skipif(sys.platform != "linux", reason="we know only on Linux who holds a lock")
async def test_an_engine_whose_process_is_invisible_counts_as_unknown() -> None:
    async with host_with() as host:
        lock = host.root / "data" / "node.lock"
        with lock.open("w") as held:
            give_to_engine(host, lock)
            # An open file description lock has no owner PID, like a lock held from another container.
            fcntl.fcntl(held, fcntl.F_OFD_SETLK, struct.pack("@hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
            with pytest.raises(DriverError, match="that Shardlift cannot see"):
                await host.driver.process(host.node)
            with pytest.raises(DriverError, match="that Shardlift cannot see"):
                await host.driver.switch(host.node, host.target, key="t1", fresh_data=True)
        assert await host.driver.process(host.node) is None


async def test_a_zombie_counts_as_dead() -> None:
    async with host_with() as host:
        zombie = spawn_zombie()
        await host.driver.start(host.node)
        await host.driver.stop(host.node, timeout_s=10)
        record = json.loads((host.root / "run" / "pid.json").read_text())
        ticks = proc(zombie.pid, "stat").rsplit(")", 1)[1].split()[19]
        mark = record["mark"].split(":")[0] + f":{ticks}"
        (host.root / "run" / "pid.json").write_text(json.dumps(record | {"pid": zombie.pid, "mark": mark}))
        assert await host.driver.process(host.node) is None
        reap(zombie)


async def test_the_log_has_the_output_of_an_engine_that_fails_at_once() -> None:
    async with host_with(FAILS) as host:
        await host.driver.start(host.node)
        assert (await console_has(host, "Unrecognized"))[-1] == "Unrecognized VM option UseMagicGC"
        for _ in range(200):
            if await host.driver.process(host.node) is None:
                break
            await asyncio.sleep(0.02)
        assert await host.driver.process(host.node) is None


async def test_the_cause_of_an_exit_is_that_of_the_last_start() -> None:
    first = "echo 'java.lang.IllegalStateException: no room'; exit 1"
    async with host_with(f"#!/bin/sh\ntest -e ran || {{ touch ran; {first}; }}\nkill -s KILL $$\n") as host:
        for cause in ("IllegalStateException: no room", "killed with SIGKILL"):
            await host.driver.start(host.node)
            while not (host.root / "run/exit-status").read_text():  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0.02)
            assert cause in await host.driver.explain_exit(host.node)


async def test_delete_leaves_no_process_and_no_file() -> None:
    async with host_with() as host:
        seen = await host.driver.start(host.node)
        await host.driver.delete(host.node)
        assert not psutil.pid_exists(seen.pid) or psutil.Process(seen.pid).status() == psutil.STATUS_ZOMBIE
        assert list((host.home / "nodes").iterdir()) == []
        await host.driver.delete(host.node)


async def test_a_running_node_is_not_switched() -> None:
    async with host_with() as host:
        await host.driver.start(host.node)
        with pytest.raises(DriverError, match="is still running"):
            await host.driver.switch(host.node, host.target, key="t1", fresh_data=True)
        assert await host.driver.current_image(host.node) == "img-a"


async def test_the_error_names_what_is_missing() -> None:
    with open_home() as home:
        host = FakeHost(home)
        with pytest.raises(DriverError, match="is not installed"):
            await host.driver.start(host.node)
        with pytest.raises(UsageError, match="is not a valid directory name"):
            await host.driver.process(make_node("../../etc"))
        assert await host.driver.log_tail(host.node) == ()
        assert await host.driver.current_image(host.node) is None


async def test_nodes_files_belong_to_the_engines_user_and_locks_do_not() -> None:
    async with host_with() as host:
        seen = await host.driver.start(host.node)
        uid = psutil.Process(seen.pid).uids().real
        for name in ("config", "data", "logs", "run/tmp", "config/jvm.options"):
            assert (host.root / name).stat().st_uid == uid
        assert (host.root / "run" / "lock").stat().st_uid == os.geteuid()
        assert (os.geteuid() == 0) == (uid != 0 and uid != os.geteuid())


def test_addresses_are_distinct_free_and_not_taken(tmp_path: Path) -> None:
    first = allocate(tmp_path, 3, set())
    assert len({address for address, _, _ in first}) == 3
    assert all(
        address.startswith("127.") and ports == (9200, 9300) for address, *rest in first for ports in [tuple(rest)]
    )
    second = allocate(tmp_path, 3, {address for address, _, _ in first})
    assert not {address for address, _, _ in first} & {address for address, _, _ in second}


def test_the_signal_mask_and_handlers_of_the_starter_do_not_reach_the_engine() -> None:
    async def run() -> None:
        async with host_with() as host:
            seen = await host.driver.start(host.node)
            status = proc(seen.pid, "status")
            masks = dict(
                line.split(":\t") for line in status.splitlines() if line.startswith("Sig") and "/" not in line
            )
            assert int(masks["SigBlk"], 16) == 0
            assert not int(masks["SigIgn"], 16) & 1 << (signal.SIGPIPE - 1)

    thread = threading.Thread(target=asyncio.run, args=(run(),))
    thread.start()
    thread.join()


async def test_a_request_can_leave_a_download_behind() -> None:
    async with host_with() as host:
        with host.store._exclusive(host.target):  # simulates a slow download
            preparing = asyncio.create_task(host.driver.prepare(host.target))
            await asyncio.sleep(0)
            preparing.cancel()
            ended, _ = await asyncio.wait({preparing}, timeout=30)
        assert ended
        await host.driver.prepare(host.target)
