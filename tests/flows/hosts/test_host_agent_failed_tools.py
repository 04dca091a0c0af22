"""Tests that the host agent never takes the failure of a tool for a fact about the host."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

SETUP = """
home=$HOST/engine conf=$HOST/config product=opensearch unit=os.service key=task task=$STATE name=a.yml format=archive
describe_folders() { :; }
"""
_CANNOT_FORK = "as_engine() { echo 'fork failed' >&2; return 125; }"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.write("engine/plugins/ik/plugin-descriptor.properties", "version=1")
        shell.write("config/a.yml", "")
        shell.stub_program("systemctl", "exit 1")
        shell.stub_program("setpriv", "true")
        shell.stub_program("dpkg-query", "exit 1")
        shell.stub_program("rpm", "exit 1")
        yield shell


@pytest.mark.parametrize(
    "script",
    [
        "process",
        f"{_CANNOT_FORK}; describe",
        f"{_CANNOT_FORK}; read_file",
        f"{_CANNOT_FORK}; plugins",
        "chmod 0 $conf; trap 'chmod 755 $conf' EXIT; read_file",
    ],
)
def test_failed_query_fails_verb(host: AgentShell, script: str) -> None:
    assert host.run(f"{SETUP} ({script}) >/dev/null 2>&1; echo $?") == "1\n"


@pytest.mark.parametrize(
    ("program", "error"),
    [
        ("dpkg-query", "dpkg-query: error: parsing file '/var/lib/dpkg/status' near line 1:"),
        ("rpm", "error: cannot open Packages database in /var/lib/rpm"),
    ],
)
def test_package_is_not_taken_for_archive_if_its_database_is_damaged(
    host: AgentShell, program: str, error: str
) -> None:
    assert host.run(f"{SETUP} describe; echo $format") == "archive\n"
    host.stub_program(program, f'echo "{error}" >&2; exit 2')
    assert "repair the package database" in host.run(f"{SETUP} describe; echo $format").splitlines()[-1]


def test_bundled_plugin_is_not_taken_for_removed(host: AgentShell) -> None:
    files = "archive_list_files() { echo $home/plugins/ik/plugin-descriptor.properties; }"
    assert host.run(f"{SETUP} {files}; {_CANNOT_FORK}; removed_plugins 2>/dev/null") == ""


def test_installation_of_unknown_state_counts_as_running(host: AgentShell) -> None:
    assert host.run(f"{SETUP} job_state") == "running\n"


def test_unit_is_not_stopped_while_its_jvm_remains(host: AgentShell) -> None:
    host.stub_program("systemctl", "echo ActiveState=inactive; echo ControlGroup=/system.slice/os.service")
    stubs = "engines_with() { echo 70; echo 71; }; list_unit_processes() { echo 0; echo $LEFT; }"
    states = [host.run(f"{SETUP} {stubs}; LEFT={pid}; process").split()[1] for pid in (7, 71)]
    assert states == ["stopped", "stopping"]
