"""Tests that a container's stop is not carried out if it reaches the host too late."""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.shutdown import stop_service
from shardlift.hosts.guards import StopGuard
from shardlift.hosts.protocol import CompletedCommand
from shardlift.model.access import ComposeProject
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True


class RunningService(Docker):
    async def list_services(self, service: str = ""):
        return (SimpleNamespace(id=service, is_active=True),)


class LateHost:
    """A host whose clock advances by `delay_s` after each reading, and whose Docker records its arguments."""

    name = "h1"

    def __init__(self, directory: Path, delay_s: int) -> None:
        self._directory = directory
        (directory / "time").write_text("1000")
        programs = {
            "date": f"now=$(cat time); echo $now; echo $((now + {delay_s})) >time",
            "docker": 'echo "$1" >>calls; test "$1" != inspect || echo 143',
        }
        for name, script in programs.items():
            (directory / name).write_text(f"#!/bin/sh\n{script}\n")
            (directory / name).chmod(0o755)

    async def run(self, argv: Sequence[str], **_options: object) -> CompletedCommand:
        environment = {"PATH": f"{self._directory}:/usr/bin:/bin"}
        result = subprocess.run(argv, cwd=self._directory, env=environment, capture_output=True, check=False)  # noqa: ASYNC221
        return CompletedCommand(result.returncode, result.stdout, result.stderr.decode())


async def stop_on_late_host(directory: Path, delay_s: int) -> None:
    async def refuse() -> None:
        raise DriverError("another node has left")

    with StopGuard(refuse, VirtualClock()).activate():
        await stop_service(RunningService(LateHost(directory, delay_s), ComposeProject(str(directory))), "node", 60)


async def test_stop_that_arrives_in_time_is_carried_out(tmp_path: Path) -> None:
    await stop_on_late_host(tmp_path, 5)
    assert "stop" in (tmp_path / "calls").read_text().split()


async def test_stop_that_arrives_late_waits_for_new_checks(tmp_path: Path) -> None:
    with pytest.raises(DriverError, match="another node has left"):
        await stop_on_late_host(tmp_path, 45)
    assert "stop" not in (tmp_path / "calls").read_text().split()
