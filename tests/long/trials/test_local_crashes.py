"""Tests that each file operation on a local node can be repeated after a crash at any point."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from shardlift.hosts.local.this_machine import FolderAgent, ThisMachine
from tests.support.fake_hosts.driver_fakes import FakeHost
from tests.support.fake_hosts.edited_node import KEY, edit, host
from tests.support.forked import exit_code, fork

__all__ = ["host"]


async def _create(host: FakeHost) -> None:
    await host.create()


async def _backup(host: FakeHost) -> None:
    await host.driver.backup(host.node, key=KEY)


async def _switch(host: FakeHost) -> None:
    await host.driver.switch(host.node, host.target, key=KEY, fresh_data=True)


async def _restore(host: FakeHost) -> None:
    await host.driver.restore(host.node, host.target, key=KEY)


async def _edit_again(host: FakeHost) -> None:
    with (host.root / "config" / "opensearch.yml").open("a") as yml:
        yml.write("node.attr.rack: r7\n")


async def _discard(host: FakeHost) -> None:
    await host.driver.discard(host.node, key=KEY)


Step = Callable[[FakeHost], Coroutine[Any, Any, None]]
STEPS: tuple[Step, ...] = (_create, edit, _backup, _switch, _edit_again, _backup, _restore, _discard)
CHANGES = ("os.rename", "os.mkdir", "os.remove", "os.rmdir", "os.symlink", "os.chown", "os.chmod", "shutil.rmtree")


# Prepended to the agent script. It counts calls of these programs, and kills the agent before call number $left.
DEADLY = "".join(
    f'{name}() {{ echo >>"$tally"; test $(wc -l <"$tally") != $left || kill -9 0; command {name} "$@"; }}\n'
    for name in ("mkdir", "mv", "ln", "rm", "rmdir", "touch", "chown", "sync")
)


def _die_at(point: int, step: Step, host: FakeHost) -> bool:
    """Run the step in a subprocess that crashes before disk change number `point`. Return whether it crashed.

    The subprocess and its agent exit without cleanup, as with `kill -9`.
    """
    tally = host.home / "tally"
    tally.write_text("")
    descriptor = os.open(tally, os.O_WRONLY | os.O_APPEND)

    def change() -> None:
        os.write(descriptor, b"\n")
        if tally.stat().st_size == point:
            os._exit(42)

    def count_down(event: str, arguments: tuple[Any, ...]) -> None:
        opens = event == "open" and not isinstance(arguments[0], int) and isinstance(arguments[1], str)
        if event in CHANGES or (opens and set(arguments[1]) & set("wax+")):
            change()

    class Deadly(ThisMachine):
        async def run(self, argv, **options):
            words = list(argv)
            at = words.index("-c") + 1
            words[at] = f"tally={tally} left={point}\n{DEADLY}{words[at]}"
            if "write" in words:  # this write runs as the engine's user
                change()
            ended = await super().run(words, **options)
            return os._exit(42) if ended.code == 128 + signal.SIGKILL else ended

    async def work() -> None:
        host.driver.agent = lambda _node: FolderAgent(Deadly())
        sys.addaudithook(count_down)
        await step(host)

    code = exit_code(fork(work))
    os.close(descriptor)
    assert code in (0, 42)
    return code == 42


@pytest.mark.parametrize(
    "index", [0, 2, 3, 5, 6, 7], ids=["create", "backup", "switch", "backup again", "restore", "discard"]
)
def test_a_repeated_step_completes_the_work_after_a_crash_at_any_point(host: FakeHost, index: int) -> None:
    nodes, before = host.home / "nodes", host.home / "before"
    nodes.mkdir()
    for step in STEPS[:index]:
        asyncio.run(step(host))
    nodes.rename(before)

    def begin() -> None:
        shutil.rmtree(nodes, ignore_errors=True)
        subprocess.run(["cp", "-a", before, nodes], check=True)  # preserves ownership

    begin()
    asyncio.run(STEPS[index](host))
    wanted = host.tree()
    for point in range(1, 500):
        begin()
        if not _die_at(point, STEPS[index], host):
            break
        asyncio.run(STEPS[index](host))
        assert host.tree() == wanted, f"after a crash before change {point}"
    else:
        raise AssertionError("more than 500 points of change")
    assert point > (2 if STEPS[index] is _discard else 3)  # discard only removes the script and the data
