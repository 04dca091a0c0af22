"""Tests for command hooks, which remove nodes from a load balancer and add them back."""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from shardlift.errors import HookError
from shardlift.load_balancers.command import CommandHook
from tests.support.clusters.samples import make_cluster, make_image

NODE = make_cluster("p", make_image("2.19.4")).nodes[0]


def program(folder: Path, text: str) -> str:
    path = folder / "hook.py"
    path.write_text(f"#!{sys.executable} -S\nimport os, sys, time\n{text}\n")
    path.chmod(0o755)
    return str(path)


async def test_a_program_runs_without_a_shell_and_without_our_settings(
    fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHARDLIFT_DATABASE_URL", "postgresql://u:secret@h/d")
    out = fast_home / "out"
    path = program(fast_home, "open(sys.argv[1], 'a').write(repr((sys.argv[2:], sorted(os.environ))) + chr(10))")
    hook = CommandHook((path, str(out), "{action}", "{node};rm", "$HOME {address}:{port}", "{other}"), 20)
    assert "exited with code 0" in await hook.remove(NODE, None)
    await hook.put_back(NODE, None)
    lines = [eval(line) for line in out.read_text().splitlines()]
    address = f"$HOME {NODE.address}:{NODE.http_port}"
    assert [words for words, _ in lines] == [
        [action, f"{NODE.name};rm", address, "{other}"] for action in ("remove", "return")
    ]
    assert not [name for _, names in lines for name in names if name.startswith("SHARDLIFT_")]
    assert (await hook.pools(NODE), await hook.sessions(NODE)) == (None, None)


async def test_the_error_of_a_program_has_the_end_of_its_output(fast_home: Path) -> None:
    path = program(fast_home, "print('x' * 1_000_000); print('no such pool'); sys.exit(3)")
    with pytest.raises(HookError, match=r"failed to remove .*: it exited with code 3.*no such pool") as error:
        await CommandHook((path, "{action}", "{node}"), 20).remove(NODE, None)
    assert len(error.value.message) < 700
    with pytest.raises(HookError, match="cannot run"):
        await CommandHook((str(fast_home / "none"),), 5).remove(NODE, None)


async def test_a_name_is_never_an_option_of_the_program(fast_home: Path) -> None:
    node = replace(NODE, name="--force")
    path = program(fast_home, "print(sys.argv)")
    with pytest.raises(HookError, match="would treat the name --force as an option"):
        await CommandHook((path, "{node}"), 20).remove(node, None)
    assert "exited with code 0" in await CommandHook((path, "--node={node}"), 20).remove(node, None)


async def test_a_program_that_hangs_ends_with_all_its_children(fast_home: Path) -> None:
    pids = fast_home / "pids"
    path = program(
        fast_home,
        "child = os.fork()\nopen(sys.argv[1], 'a').write(f'{os.getpid()}' + chr(10))\nprint('begun')\ntime.sleep(600)",
    )
    with pytest.raises(HookError, match="within 1 s"):
        await CommandHook((path, str(pids)), 1).remove(NODE, None)
    assert alive([int(pid) for pid in pids.read_text().split()]) == []


def alive(pids: list[int]) -> list[int]:
    """Wait up to ten seconds for the processes to exit, and return the PIDs of those still running."""
    there = [psutil.Process(pid) for pid in pids if psutil.pid_exists(pid)]
    left = psutil.wait_procs(there, timeout=10)[1]
    return [process.pid for process in left if process.status() != psutil.STATUS_ZOMBIE]
