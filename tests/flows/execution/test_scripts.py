"""Tests for running an operator's script on a host, using the local machine with a temporary home directory."""

import asyncio
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from shardlift.errors import DriverError, UsageError
from shardlift.hosts.local.local_host import LocalHost, LocalNodeAgent
from shardlift.hosts.ssh.scripts import load_script, remove_script_state, run_script
from shardlift.processes.subprocesses import ProgramResult

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


LOCAL_AGENT = LocalNodeAgent(LocalHost())


async def run_local_script(script: str, key: str = "one", timeout_s: float = 20) -> ProgramResult:
    environment = {"SHARDLIFT_NODE": "a b"}
    return await run_script(
        LOCAL_AGENT, "data-1", script.encode(), run_id=key, environment=environment, timeout_s=timeout_s
    )


async def test_script_runs_once_per_idempotency_key(home: Path) -> None:
    script = 'echo "$SHARDLIFT_NODE" | tee -a ~/ran'
    for _ in range(2):
        result = await run_local_script(script)
        assert (result.code, result.output) == (0, "a b")
    await run_local_script(script, key="two")
    assert (home / "ran").read_text() == "a b\n" * 2
    await remove_script_state(LOCAL_AGENT, "one")
    await run_local_script(script)
    assert (home / "ran").read_text() == "a b\n" * 3


async def test_failed_script_runs_again(home: Path) -> None:
    for _ in range(2):
        result = await run_local_script("echo x >>~/ran; echo out of memory >&2; exit 7")
        assert (result.code, result.output) == (7, "out of memory")
    assert (home / "ran").read_text() == "x\n" * 2


async def test_files_created_by_script_are_world_readable(home: Path) -> None:
    await run_local_script("touch ~/made")
    assert (home / "made").stat().st_mode & 0o777 == 0o644


async def test_shebang_selects_interpreter() -> None:
    assert (await run_local_script("#!/usr/bin/env -S python3 -B\nprint(6 * 7)")).output == "42"


async def test_timeout_kills_script_and_its_children() -> None:
    result = await run_local_script("sleep 1000 & echo $!; sleep 1000", timeout_s=1)
    assert result.code is None
    with suppress(psutil.NoSuchProcess):  # the child is gone, or has not been reaped yet
        assert psutil.Process(int(result.output)).status() == psutil.STATUS_ZOMBIE


async def test_success_in_last_second_is_not_reported_as_timeout(home: Path) -> None:
    await run_local_script("true", timeout_s=20)
    (home / ".cache/shardlift/one/ended").write_text("0 20\n")  # the host measures whole seconds
    assert (await run_local_script("true", timeout_s=20)).code == 0


async def test_script_keeps_running_after_caller_is_canceled(home: Path) -> None:
    script = "echo begun >>~/ran; until test -e ~/go; do sleep 0.1; done; echo done >>~/ran"
    waiting = asyncio.create_task(run_local_script(script))
    while not (home / "ran").exists():  # noqa: ASYNC110  (there is no event to wait for)
        await asyncio.sleep(0.05)
    waiting.cancel()
    second_run = asyncio.create_task(run_local_script(script))
    await asyncio.sleep(0.2)
    (home / "go").touch()
    assert (await second_run).code == 0
    assert (home / "ran").read_text() == "begun\ndone\n"


async def test_killed_script_raises_error_and_can_be_rerun(home: Path, wording) -> None:
    """The shell that supervises the script is killed too, as it would be by a reboot."""
    kill = (  # a minimal system has no pkill
        "read -r _ _ _ _ _ leader _ </proc/$$/stat; test -e ~/again || { touch ~/again; kill -KILL $leader 0; }"
    )
    with pytest.raises(DriverError) as raised:
        await run_local_script(kill)
    assert raised.value.message == wording
    assert (await run_local_script(kill)).code == 0
    assert (home / "again").exists()


async def test_script_with_bom_and_crlf_runs(tmp_path: Path) -> None:
    file = tmp_path / "patch.sh"
    file.write_bytes(b"\xef\xbb\xbf#!/bin/sh\r\necho ready\r\n")
    assert (await run_local_script(load_script(str(file)).decode())).output == "ready"


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"#!/bin/sh\recho ready\r", "CR that is not part of a CRLF"),
        (b"#!/bin/sh\ntr -d '\r'\n", "CR that is not part of a CRLF"),
        ("echo ready".encode("utf-16-le"), "UTF-16"),
    ],
)
def test_script_that_could_be_misread_is_rejected(tmp_path: Path, content: bytes, problem: str) -> None:
    (file := tmp_path / "patch.sh").write_bytes(content)
    with pytest.raises(UsageError, match=problem):
        load_script(str(file))


async def test_missing_home_directory_raises_error(monkeypatch: pytest.MonkeyPatch, wording) -> None:
    monkeypatch.setenv("HOME", "/nonexistent")
    with pytest.raises(DriverError) as caught:
        await run_local_script("true")
    assert "data-1" in caught.value.message
    assert caught.value.remedy == wording
