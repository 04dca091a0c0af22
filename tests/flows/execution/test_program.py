"""Tests for running an operator's host commands as subprocesses."""

import asyncio
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from shardlift.processes.subprocesses import run_program

pytestmark = pytest.mark.slow


def wait_for_output(output: Path) -> None:
    while not output.exists() or not output.read_text():
        time.sleep(0.05)


async def test_result_has_exit_code_and_output_but_no_secrets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", "hidden-horse")
    script = 'echo "$SHARDLIFT_NODE $SHARDLIFT_CLUSTER_PASSWORD."; echo no >&2; exit 3'
    argv, output = ("/bin/sh", "-c", script), tmp_path / "out"
    result = await run_program(argv, output, timeout_s=20, environment={"SHARDLIFT_NODE": "data-1"})
    assert (result.code, result.output) == (3, "data-1 . no")
    second_run = await run_program(("/bin/true",), output, timeout_s=20)
    assert (second_run.code, second_run.output) == (0, "")


async def test_timeout_kills_process_and_its_children(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    argv = ("/bin/sh", "-c", f"sleep 600 & echo $! > {pid}; wait")
    assert (await run_program(argv, tmp_path / "out", timeout_s=1)).code is None
    async with asyncio.timeout(60):  # killed processes take a moment to exit
        with suppress(psutil.NoSuchProcess):
            while psutil.Process(int(pid.read_text())).status() != psutil.STATUS_ZOMBIE:  # noqa: ASYNC110
                await asyncio.sleep(0.05)


async def test_next_run_waits_for_process_of_canceled_run(tmp_path: Path) -> None:
    done, output = tmp_path / "done", tmp_path / "out"
    argv = ("/bin/sh", "-c", f"echo begun; sleep 1.5; date +%s.%N >> {done}")
    first = asyncio.create_task(run_program(argv, output, timeout_s=20))
    await asyncio.to_thread(wait_for_output, output)
    first.cancel()
    with suppress(asyncio.CancelledError):
        await first
    assert (await run_program(argv, output, timeout_s=20)).code == 0
    ends = [float(line) for line in done.read_text().split()]
    assert ends[1] - ends[0] >= 1.4, "the commands ran sequentially"


def test_subprocess_keeps_running_when_shardlift_is_killed(tmp_path: Path) -> None:
    done = tmp_path / "done"
    argv = ("/bin/sh", "-c", f"echo begun; sleep 1; echo end; touch {done}")
    code = (
        "import asyncio, pathlib; from shardlift.processes.subprocesses import run_program; "
        f"asyncio.run(run_program({argv}, pathlib.Path('{tmp_path}/out'), timeout_s=9))"
    )
    process = subprocess.Popen([sys.executable, "-c", code])
    wait_for_output(tmp_path / "out")
    process.kill()
    process.wait(10)
    assert not done.exists()
    while not done.exists():
        time.sleep(0.05)


def test_command_finished_while_parent_is_suspended_does_not_time_out() -> None:
    suspend = "kill -STOP $PPID; (sleep 2; kill -CONT $PPID) >/dev/null 2>&1 & echo finished"
    code = (
        "from shardlift.processes.subprocesses import run_command; "
        f"print(run_command(['/bin/sh', '-c', 'sleep 0.1; {suspend}'], timeout_s=1.5).stdout.decode())"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=120).strip() == "finished"
