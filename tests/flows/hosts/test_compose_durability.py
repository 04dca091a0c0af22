"""Tests that the files and records of a Compose project survive a power cut, and that a full disk is reported."""

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.compose.docker import Docker
from shardlift.hosts.compose.file_edit import File
from shardlift.hosts.compose.helper import build_agent_command
from shardlift.hosts.compose.image_edits import ImageChange
from shardlift.hosts.compose.services import Services
from shardlift.hosts.local.local_host import LocalHost
from shardlift.model.access import ComposeProject

# With an argument, cat reads a file. Without one, it writes the new content.
FULL_CAT = f'test $# = 0 || exec {shutil.which("cat")} "$@"; exec {shutil.which("cat")} >/dev/full'


@dataclass(frozen=True)
class DockerHost:
    """This machine as a Docker host, with a `sync` that only logs its arguments."""

    directory: Path
    services: Services

    def stub_program(self, name: str, script: str) -> None:
        (self.directory / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.directory / "bin" / name).chmod(0o755)

    def pop_flushed(self) -> list[Path]:
        log = self.directory / "flushed"
        paths = [Path(line) for line in log.read_text().splitlines()]
        log.write_text("")
        return paths

    def run_helper(self, verb: str) -> str:
        """Run the helper container's script on `data` and `config`, and return its error output."""
        shell, option, script, *arguments = build_agent_command(verb, "k1")
        script = script.replace('\nmain "$@"', f'\nPATH={self.directory}/bin:$PATH\nmain "$@"')
        variables = {"DATA": str(self.directory / "data"), "CONFIG": str(self.directory / "config")}
        return subprocess.run(
            [shell, option, script, *arguments], env=variables, capture_output=True, text=True, check=False
        ).stderr

    async def record_stopped(self, *services: str) -> None:
        async with self.services.state.update() as state:
            state.stopped = set(services)


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> DockerHost:
    for name in ("bin", "data", "config"):
        (tmp_path / name).mkdir()
    (tmp_path / "flushed").touch()
    (tmp_path / "config/opensearch.yml").write_text("old")
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    docker = Docker(LocalHost(), ComposeProject(str(tmp_path), name="shop"))
    host = DockerHost(tmp_path, Services(docker, str(tmp_path / "state/compose"), "helper"))
    host.stub_program("sync", f'printf "%s\\n" "$@" >>{tmp_path}/flushed')
    return host


async def test_empty_state_file_is_damaged(host: DockerHost) -> None:
    await host.record_stopped("kibana")
    await LocalHost().run(("truncate", "--size=0", host.services.state.path), timeout_s=60)
    with pytest.raises(DriverError, match="is corrupt"):
        await host.services.state.read()


async def test_new_state_directories_are_flushed(host: DockerHost) -> None:
    await host.record_stopped("kibana")
    assert {host.directory, host.directory / "state", host.directory / "state/compose"} <= {*host.pop_flushed()}


async def test_deleted_state_stays_deleted(host: DockerHost) -> None:
    await host.record_stopped("kibana")
    host.pop_flushed()
    await host.record_stopped()
    assert host.pop_flushed() == [host.directory / "state/compose"]


async def test_full_disk_is_named_and_leaves_the_state_intact(host: DockerHost) -> None:
    await host.record_stopped("kibana")
    host.stub_program("cat", FULL_CAT)
    with pytest.raises(DriverError, match="because the disk is full"):
        await host.record_stopped("dashboards")
    assert (await host.services.state.read()).stopped == {"kibana"}


async def test_full_disk_is_named_and_leaves_the_edited_file_intact(host: DockerHost) -> None:
    file = host.directory / "config/opensearch.yml"
    host.stub_program("cat", FULL_CAT)
    with pytest.raises(DriverError, match="because the disk is full"):
        await host.services.project.write(File(str(file)), "old", "new")
    assert [(entry, entry.read_text()) for entry in file.parent.iterdir()] == [(file, "old")]


async def test_repeated_write_flushes_the_file(host: DockerHost) -> None:
    file = host.directory / "config/opensearch.yml"
    await host.services.project.write(File(str(file)), "older", "old")
    assert host.pop_flushed()[-2:] == [file, file.parent]


async def test_previous_content_is_on_disk_before_a_file_is_overwritten(host: DockerHost) -> None:
    file = host.directory / "config/opensearch.yml"
    (link := host.directory / "link").hardlink_to(file)
    await host.services.project.write(File(str(file)), "old", "new")
    assert [path.suffix for path in host.pop_flushed()[1:]] == [".old", "", ".yml"]
    assert link.read_text() == "new"


async def test_pulled_image_is_flushed(host: DockerHost) -> None:
    log = host.directory / "calls"
    host.stub_program("docker", f'echo "$*" >>{log}; test "$1" != image || {{ echo "No such image" >&2; exit 1; }}')
    await host.services.images.stage({}, "search", ImageChange((), ()), "opensearch:3.4.0")
    pull, flush = log.read_text().splitlines()[-2:]
    assert pull.startswith("pull ")
    assert flush.endswith("--entrypoint=sync helper -f /")


def test_backup_is_on_disk_before_it_is_frozen(host: DockerHost) -> None:
    assert host.run_helper("backup") + host.run_helper("fingerprint") == ""
    names = [path.name.removesuffix(".new") for path in host.pop_flushed()]
    assert {"data", "shardlift-task-k1", "node", "names", "config.tar"} <= {*names[: names.index("frozen")]}


@pytest.mark.parametrize("verb", ["backup", "restore"])
def test_empty_backup_is_damaged(host: DockerHost, verb: str) -> None:
    assert host.run_helper("backup") + host.run_helper("fingerprint") == ""
    (host.directory / "data/shardlift-task-k1/node/config.tar").write_text("")
    assert " damaged" in host.run_helper(verb)
    assert (host.directory / "config/opensearch.yml").read_text() == "old"


def test_helper_names_a_full_disk(host: DockerHost) -> None:
    host.stub_program("df", "echo; echo /dev/loop0 90000 90000 0 100% /data")
    host.stub_program("mkdir", "false")
    assert "the disk at /data is full" in host.run_helper("backup")
