"""Tests for the printed canary rejection commands, run in a mount namespace with stubs for systemd and apt."""

import os
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from shardlift.planning.advice.host_commands import EngineService
from shardlift.planning.advice.manual_rejection import describe_manual_rejection
from shardlift.planning.advice.manual_upgrade import build_upgrade_command
from shardlift.releases.data_entries import DATA_ENTRIES
from tests.support import needs
from tests.support.fake_hosts.fake_host import redirect_system_paths
from tests.support.planning.canary_node import CANARY, NEW, OLD

pytestmark = pytest.mark.slow

STUBS = {
    "sudo": 'exec "$@"',
    "runuser": 'shift 3; exec "$@"',
    "systemctl": 'echo "systemctl $*"',
    "apt-mark": "",
    "dpkg": "",
    "dpkg-query": "",
    "apt-get": 'case "$*" in *confold*) test -z "$APT_FAILS" ;; esac',
}
CONFIGURATION = ("jvm.options", "log4j2.properties", "opensearch.keystore")
NEW_CONTENT = "21-:-javaagent:agent/opensearch-agent.jar"  # a repeated upgrade has nothing to add
UNRELATED_FILES = ("backups/index-0", "nodes-backup/index-0", "java_pid1.hprof", ".hidden")
UPGRADE = str(build_upgrade_command(replace(CANARY, version=OLD.version), NEW, canary=True))


@dataclass
class SandboxHost:
    root: Path

    def write(self, name: str, text: str = "old") -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def list_files(self, directory: str | Path) -> set[str]:
        top = self.root / directory
        return {str(path.relative_to(top)) for path in top.rglob("*") if path.is_file()}

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        line = redirect_system_paths(line, self.root)
        environment = {"PATH": f"{self.root}/bin:{os.environ['PATH']}"}
        argv = (*needs.require_mount_namespace(), "bash", "-ec", line)
        return subprocess.run(
            argv, cwd=self.root, env=environment, capture_output=True, text=True, timeout=60, check=False
        )

    def reject_canary(self, *paths: str, prefix: str = "") -> subprocess.CompletedProcess[str]:
        data = ",".join(str(self.root / path) for path in paths)
        return self.run(f"{prefix} {describe_manual_rejection(CANARY, OLD, data).split('`')[1]}")


@pytest.fixture
def host(tmp_path: Path) -> SandboxHost:
    host = SandboxHost(tmp_path)
    for name, body in STUBS.items():
        host.write(f"bin/{name}", f"#!/bin/sh\n{body}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    for name in (*CONFIGURATION, "opensearch.yml"):
        host.write(f"etc/opensearch/{name}")
    for name in (*UNRELATED_FILES, *(f"{entry}/0/file" for entry in DATA_ENTRIES)):
        host.write(f"data/{name}")
        host.write(f"data disk/{name}")
    for name in ("bin", "lib", "plugins"):
        (tmp_path / "usr/share/opensearch" / name).mkdir(parents=True)
    host.write("repository/index-1")
    (tmp_path / "link").symlink_to("data disk")
    return host


@pytest.mark.parametrize("paths", [("data",), ("data disk",), ("data", "link")])
def test_canary_rejection_moves_only_engine_files_out_of_data_path(host: SandboxHost, paths: tuple[str, ...]) -> None:
    host.run(UPGRADE).check_returncode()
    before = host.list_files("data")
    host.reject_canary(*paths, prefix="mount --bind repository data/nodes-backup;").check_returncode()
    for path in paths:
        (backup_dir,) = (host.root / path).glob(".rejected-*")
        assert host.list_files(backup_dir) == before - {*UNRELATED_FILES}
        assert {name for name in host.list_files(path) if not name.startswith(backup_dir.name)} == {*UNRELATED_FILES}
    assert "data" in paths or host.list_files("data") == before
    assert host.list_files("repository") == {"index-1"}


@pytest.mark.parametrize(("path", "mount"), [("data", "nodes/0"), ("data disk", "indices"), ("link", "nodes/0")])
def test_mount_inside_data_path_aborts_canary_rejection_before_node_stops(
    host: SandboxHost, path: str, mount: str
) -> None:
    host.run(UPGRADE).check_returncode()
    before = host.list_files(".")
    result = host.reject_canary(path, prefix=f'mount --bind repository "{path}/{mount}";')
    assert (result.returncode, "systemctl" in result.stdout, host.list_files(".")) == (1, False, before)
    assert f"/{mount}/\nunmount this" in result.stdout + result.stderr


def test_missing_data_path_aborts_canary_rejection_before_node_stops(host: SandboxHost) -> None:
    host.run(UPGRADE).check_returncode()
    result = host.reject_canary("data", "missing")
    assert (result.returncode, "systemctl" in result.stdout) == (1, False)


def test_config_backup_survives_repeated_commands(host: SandboxHost) -> None:
    directory = host.root / "etc/opensearch"
    (directory / "opensearch.keystore").rename(directory / "secrets")
    (directory / "opensearch.keystore").symlink_to("secrets")
    host.run(UPGRADE).check_returncode()
    for name in CONFIGURATION:
        (directory / name).unlink()
        (directory / name).write_text(NEW_CONTENT)
    host.run(UPGRADE).check_returncode()
    assert host.reject_canary("data", prefix="APT_FAILS=yes").returncode == 1
    host.reject_canary("data").check_returncode()
    for name in CONFIGURATION:
        assert [(directory / filename).read_text() for filename in (name, f"{name}.~1~")] == ["old", NEW_CONTENT]
    assert "systemctl" not in host.reject_canary("data").stdout, "a finished rejection cannot empty the node again"


@pytest.mark.parametrize("code", [0, 1])
def test_variables_have_defaults_only_while_the_tool_runs(host: SandboxHost, code: int) -> None:
    host.write("etc/opensearch/opensearch.yml", "shelf: ${SHELF}-${ROW:1}\n")
    tool = f'with_defaults sh -c "cat /etc/opensearch/opensearch.yml; exit {code}"'
    result = host.run(EngineService.from_node(CANARY).build_script([tool]))
    assert (result.returncode, result.stdout) == (code, "shelf: ${SHELF:shardlift-unset}-${ROW:1}\n")
    assert (host.root / "etc/opensearch/opensearch.yml").read_text() == "shelf: ${SHELF}-${ROW:1}\n"
