"""Tests that each file operation on a local node can be repeated after a crash at any point."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from shardlift.hosts.local.local_host import LocalHost, LocalNodeAgent
from tests.support.child_process import run_in_child_process, wait_for_exit_code
from tests.support.fake_hosts.driver_fakes import FakeLocalHost
from tests.support.fake_hosts.edited_node import KEY, customize_node, host

__all__ = ["host"]


async def _create_node(host: FakeLocalHost) -> None:
    await host.create_node()


async def _back_up_config(host: FakeLocalHost) -> None:
    await host.driver.back_up_config(host.node, task_id=KEY)


async def _switch_version(host: FakeLocalHost) -> None:
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)


async def _restore_config(host: FakeLocalHost) -> None:
    await host.driver.restore_config(host.node, host.target, task_id=KEY)


async def _edit_config_again(host: FakeLocalHost) -> None:
    with (host.root / "config" / "opensearch.yml").open("a") as yml:
        yml.write("node.attr.rack: r7\n")


async def _discard_old_data(host: FakeLocalHost) -> None:
    await host.driver.discard_old_data(host.node, task_id=KEY)


Step = Callable[[FakeLocalHost], Coroutine[Any, Any, None]]
STEPS: tuple[Step, ...] = (
    _create_node,
    customize_node,
    _back_up_config,
    _switch_version,
    _edit_config_again,
    _back_up_config,
    _restore_config,
    _discard_old_data,
)
DISK_CHANGE_EVENTS = (
    "os.rename",
    "os.mkdir",
    "os.remove",
    "os.rmdir",
    "os.symlink",
    "os.chown",
    "os.chmod",
    "shutil.rmtree",
)


# Prepended to the agent script. It counts calls of these programs, and kills the agent before call number $left.
CRASH_PRELUDE = "".join(
    f'{name}() {{ echo >>"$tally"; test $(wc -l <"$tally") != $left || kill -9 0; command {name} "$@"; }}\n'
    for name in ("mkdir", "mv", "ln", "rm", "rmdir", "touch", "chown", "sync")
)


def _run_with_crash(point: int, step: Step, host: FakeLocalHost) -> bool:
    """Run the step in a subprocess that crashes before disk change number `point`. Return whether it crashed.

    The subprocess and its agent exit without cleanup, as with `kill -9`.
    """
    tally = host.home / "tally"
    tally.write_text("")
    descriptor = os.open(tally, os.O_WRONLY | os.O_APPEND)

    def count_change() -> None:
        os.write(descriptor, b"\n")
        if tally.stat().st_size == point:
            os._exit(42)

    def handle_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
        opens = event == "open" and not isinstance(arguments[0], int) and isinstance(arguments[1], str)
        if event in DISK_CHANGE_EVENTS or (opens and set(arguments[1]) & set("wax+")):
            count_change()

    class CrashingMachine(LocalHost):
        async def run(self, argv, **options):
            args = list(argv)
            at = args.index("-c") + 1
            args[at] = f"tally={tally} left={point}\n{CRASH_PRELUDE}{args[at]}"
            if "write" in args:  # this write runs as the engine's user
                count_change()
            result = await super().run(args, **options)
            return os._exit(42) if result.code == 128 + signal.SIGKILL else result

    async def run_step() -> None:
        host.driver.get_agent = lambda _node: LocalNodeAgent(CrashingMachine())
        sys.addaudithook(handle_audit_event)
        await step(host)

    code = wait_for_exit_code(run_in_child_process(run_step))
    os.close(descriptor)
    assert code in (0, 42)
    return code == 42


@pytest.mark.parametrize(
    "index", [0, 2, 3, 5, 6, 7], ids=["create", "backup", "switch", "backup again", "restore", "discard"]
)
def test_step_can_be_repeated_after_crash_at_any_point(host: FakeLocalHost, index: int) -> None:
    nodes, before = host.home / "nodes", host.home / "before"
    nodes.mkdir()
    for step in STEPS[:index]:
        asyncio.run(step(host))
    nodes.rename(before)

    def reset_node_files() -> None:
        shutil.rmtree(nodes, ignore_errors=True)
        subprocess.run(["cp", "-a", before, nodes], check=True)  # preserves ownership

    reset_node_files()
    asyncio.run(STEPS[index](host))
    expected = host.read_file_tree()
    for point in range(1, 500):
        reset_node_files()
        if not _run_with_crash(point, STEPS[index], host):
            break
        asyncio.run(STEPS[index](host))
        assert host.read_file_tree() == expected, f"after a crash before change {point}"
    else:
        raise AssertionError("more than 500 points of change")
    assert point > (2 if STEPS[index] is _discard_old_data else 3)  # discard only removes the script and the data
