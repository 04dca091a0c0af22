"""Tests for running an operator's script on a host, using the local machine with a temporary home directory."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from shardlift.errors import DriverError
from shardlift.hosts.local.this_machine import FolderAgent, ThisMachine
from shardlift.hosts.ssh.scripts import forget_script, run_script, script_of
from shardlift.system.program import Ended


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


HERE = FolderAgent(ThisMachine())


async def run(script: str, key: str = "one", timeout_s: float = 20) -> Ended:
    environment = {"SHARDLIFT_NODE": "a b"}
    return await run_script(HERE, "data-1", script.encode(), key=key, environment=environment, timeout_s=timeout_s)


async def test_it_runs_once_for_each_key(home: Path) -> None:
    script = 'echo "$SHARDLIFT_NODE" | tee -a ~/ran'
    for _ in range(2):
        ended = await run(script)
        assert (ended.code, ended.output) == (0, "a b")
    await run(script, key="two")
    assert (home / "ran").read_text() == "a b\n" * 2
    await forget_script(HERE, "one")
    await run(script)
    assert (home / "ran").read_text() == "a b\n" * 3


async def test_a_failed_script_runs_again(home: Path) -> None:
    for _ in range(2):
        ended = await run("echo x >>~/ran; echo out of memory >&2; exit 7")
        assert (ended.code, ended.output) == (7, "out of memory")
    assert (home / "ran").read_text() == "x\n" * 2


async def test_others_can_read_what_it_writes(home: Path) -> None:
    await run("touch ~/made")
    assert (home / "made").stat().st_mode & 0o777 == 0o644


async def test_its_first_line_names_the_interpreter() -> None:
    assert (await run("#!/usr/bin/env -S python3 -B\nprint(6 * 7)")).output == "42"


async def test_a_script_that_hangs_ends_with_all_that_it_has_started() -> None:
    ended = await run("sleep 1000 & echo $!; sleep 1000", timeout_s=1)
    assert ended.code is None
    with suppress(psutil.NoSuchProcess):  # the child is gone, or has not been reaped yet
        assert psutil.Process(int(ended.output)).status() == psutil.STATUS_ZOMBIE


async def test_it_goes_on_without_shardlift(home: Path) -> None:
    script = "echo begun >>~/ran; until test -e ~/go; do sleep 0.1; done; echo done >>~/ran"
    waiting = asyncio.create_task(run(script))
    while not (home / "ran").exists():  # noqa: ASYNC110  (there is no event to wait for)
        await asyncio.sleep(0.05)
    waiting.cancel()
    again = asyncio.create_task(run(script))
    await asyncio.sleep(0.2)
    (home / "go").touch()
    assert (await again).code == 0
    assert (home / "ran").read_text() == "begun\ndone\n"


async def test_a_script_that_something_ended_is_an_error_and_runs_again(home: Path) -> None:
    """The shell that supervises the script is killed too, as it would be by a reboot."""
    kill = (  # a minimal system has no pkill
        "read -r _ _ _ _ _ leader _ </proc/$$/stat; test -e ~/again || { touch ~/again; kill -KILL $leader 0; }"
    )
    with pytest.raises(DriverError, match="the script on data-1 was terminated, possibly by a reboot"):
        await run(kill)
    assert (await run(kill)).code == 0
    assert (home / "again").exists()


async def test_a_file_from_windows_runs(tmp_path: Path) -> None:
    file = tmp_path / "patch.sh"
    file.write_bytes(b"\xef\xbb\xbf#!/bin/sh\r\necho ready\r\n")
    assert (await run(script_of(str(file)).decode())).output == "ready"


@pytest.mark.parametrize("end", ["\r", "\r\n", "\r\r\n"])
def test_a_script_gets_the_line_ends_of_its_hosts(tmp_path: Path, end: str) -> None:
    file = tmp_path / "patch.sh"
    file.write_bytes(f"#!/bin/sh{end}echo ready{end}".encode())
    assert script_of(str(file)) == b"#!/bin/sh\necho ready\n"
    file.write_bytes(b"#!/bin/sh\ntr -d '\r'\n")
    assert script_of(str(file)) == file.read_bytes(), "this CR is meant"


async def test_a_user_without_a_home_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/nonexistent")
    with pytest.raises(DriverError, match="the script cannot run on data-1") as caught:
        await run("true")
    assert "home directory" in (caught.value.remedy or "")
