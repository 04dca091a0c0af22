"""Tests for command hooks, which remove nodes from a load balancer and add them back."""

import sys
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from shardlift.errors import HookError
from shardlift.load_balancers.command import CommandHook
from tests.support.clusters.samples import make_cluster, make_image

NODE = make_cluster("p", make_image("2.19.4")).nodes[0]


def write_hook_script(directory: Path, text: str) -> str:
    path = directory / "hook.py"
    path.write_text(f"#!{sys.executable} -S\nimport os, sys, time\n{text}\n")
    path.chmod(0o755)
    return str(path)


async def test_hook_runs_without_shell_or_shardlift_variables(
    fast_home: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    monkeypatch.setenv("SHARDLIFT_DATABASE_URL", "postgresql://u:secret@h/d")
    out = fast_home / "out"
    path = write_hook_script(
        fast_home, "open(sys.argv[1], 'a').write(repr((sys.argv[2:], sorted(os.environ))) + chr(10))"
    )
    hook = CommandHook((path, str(out), "{action}", "{node};rm", "$HOME {address}:{port}", "{other}"), 20)
    assert await hook.remove_node(NODE, None) == wording
    await hook.restore_node(NODE, None)
    lines = [eval(line) for line in out.read_text().splitlines()]
    address = f"$HOME {NODE.address}:{NODE.http_port}"
    assert [args for args, _ in lines] == [
        [action, f"{NODE.name};rm", address, "{other}"] for action in ("remove", "return")
    ]
    assert not [name for _, names in lines for name in names if name.startswith("SHARDLIFT_")]
    assert (await hook.list_pools(NODE), await hook.count_sessions(NODE)) == (None, None)


async def test_hook_error_includes_tail_of_output(fast_home: Path, wording) -> None:
    path = write_hook_script(fast_home, "print('x' * 1_000_000); print('no such pool'); sys.exit(3)")
    with pytest.raises(HookError) as error:
        await CommandHook((path, "{action}", "{node}"), 20).remove_node(NODE, None)
    assert error.value.output[-1] == "no such pool"
    assert error.value.message == wording
    assert len("".join(error.value.output)) <= 2000
    with pytest.raises(HookError) as raised:
        await CommandHook((str(fast_home / "none"),), 5).remove_node(NODE, None)
    assert str(fast_home / "none") in raised.value.message
    assert "No such file" in raised.value.message


async def test_node_name_cannot_be_passed_as_option(fast_home: Path, wording) -> None:
    node = replace(NODE, name="--force")
    path = write_hook_script(fast_home, "print(sys.argv)")
    with pytest.raises(HookError) as raised:
        await CommandHook((path, "{node}"), 20).remove_node(node, None)
    assert "--force" in raised.value.message
    assert raised.value.message == wording
    assert await CommandHook((path, "--node={node}"), 20).remove_node(node, None) == wording


@pytest.mark.slow
async def test_timeout_kills_hook_and_its_children(fast_home: Path) -> None:
    pids = fast_home / "pids"
    path = write_hook_script(
        fast_home,
        "child = os.fork()\nopen(sys.argv[1], 'a').write(f'{os.getpid()}' + chr(10))\nprint('begun')\ntime.sleep(600)",
    )
    with pytest.raises(HookError, match="within 1 s"):
        await CommandHook((path, str(pids)), 1).remove_node(NODE, None)
    assert list_surviving_pids([int(pid) for pid in pids.read_text().split()]) == []


def list_surviving_pids(pids: list[int]) -> list[int]:
    """Wait up to ten seconds for the processes to exit, and return the PIDs of those still running."""
    processes = [psutil.Process(pid) for pid in pids if psutil.pid_exists(pid)]
    survivors = psutil.wait_procs(processes, timeout=10)[1]
    return [process.pid for process in survivors if process.status() != psutil.STATUS_ZOMBIE]
