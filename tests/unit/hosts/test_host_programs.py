"""Tests that the list of required host programs matches the scripts, and that missing programs block a task."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.agent.systemd import HostAgent, build_agent_script
from shardlift.hosts.protocol import CompletedCommand
from shardlift.hosts.ssh import scripts
from shardlift.messages.remedy import get_commands
from shardlift.model import Severity, TaskKind
from shardlift.model.host_programs import PROGRAMS, MissingPrograms
from shardlift.planning.rules.registry import check_hosts
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts
from tests.support.fake_hosts.shell_commands import list_programs

_COREUTILS = """base64 basename cat chcon chgrp chmod chown comm cp cut date dd df dirname du env head id install ln ls
    md5sum mkdir mktemp mv nohup numfmt od paste readlink rm rmdir sha256sum sleep sort stat sync tail tee timeout
    touch tr truncate uname uniq wc"""
# Without these, the agent reports less, uses an alternative, or installs a package that Shardlift uploads.
_OPTIONAL = "apt-config dnf hostname journalctl rpmkeys sysctl systemd-analyze"
_INDIRECT = {"gzip": "--gzip", "setpriv": 'echo "setpriv '}


@pytest.mark.slow
def test_program_list_matches_programs_used_by_scripts() -> None:
    source = "\n".join((build_agent_script().decode(), scripts._START, scripts._POLL))
    called = list_programs(source) | {name for name, use in _INDIRECT.items() if use in source}
    assert called - {"sh", *_COREUTILS.split()} == {*PROGRAMS, *_OPTIONAL.split()}


def test_script_scanner_finds_programs_in_all_command_positions() -> None:
    source = """own() { A=1 one -x | two "no; $(three no)"; } # no
    case $1 in no | never) own && as_engine four no ;; *) within "$x" xargs -r five ;; esac
    for no in never; do sh -c 'six; seven' no; echo 'no; never'; done"""
    assert list_programs(source) >= {"one", "two", "three", "four", "five", "six", "seven"}
    assert not list_programs(source) & {"own", "no", "never"}


@pytest.mark.parametrize(
    ("kind", "task", "scripted", "required", "optional"),
    [
        ("rpm", {}, False, "cpio, tar", "flock, ss"),
        ("deb", {"downtime": True}, False, "flock, tar", "ss"),
        ("archive", {}, False, "gzip, tar", "flock, ss"),
        ("rpm", {"kind": TaskKind.REPLACING}, False, "tar", None),
        ("rpm", {"kind": TaskKind.REBOOTING}, False, None, None),
        ("rpm", {"kind": TaskKind.REBOOTING}, True, "flock", None),
    ],
)
def test_missing_program_blocks_only_tasks_that_need_it(kind, task, scripted, required, optional) -> None:
    missing = MissingPrograms.from_missing_names({"tar", "cpio", "gzip", "flock", "ss", "useradd"}, kind)
    hosts = dict.fromkeys(NAMES, replace(HOST, missing_programs=missing, has_operator_script=scripted))
    findings = check_hosts(make_rule_input(hosts=hosts, selected_nodes=frozenset(NAMES), **task))
    evidence = {finding.severity: finding.evidence for finding in findings if finding.rule == "host_programs_installed"}
    assert (evidence.get(Severity.BLOCK), evidence.get(Severity.WARN)) == (required, optional)


@pytest.mark.parametrize(
    ("absent", "commands"),
    [
        ((), ["sudo apt-get install diffutils iproute2"]),
        (("apt-get",), ["sudo dnf install diffutils iproute"]),
        (("apt-get", "dnf", "yum"), []),
    ],
)
def test_remedy_uses_host_package_manager(absent: tuple[str, ...], commands: list[str]) -> None:
    missing = MissingPrograms.from_missing_names({"cmp", "ip", "ss", *absent}, "archive")
    assert list(get_commands(missing.advise_installation(missing.names))) == commands


class HostWithoutSetpriv:
    name = "h1"

    async def run(self, _argv, **_options):
        return CompletedCommand(0, b"absent\tsetpriv\n", "")

    async def run_as_root(self, argv, **_options):
        return CompletedCommand(
            int("startable" in argv), b"", "shardlift-host: the configuration directory does not exist"
        )


async def test_missing_agent_dependency_blocks_restart(tmp_path: Path) -> None:
    with pytest.raises(MissingProgramsError, match="setpriv") as raised:
        await HostAgent(HostWithoutSetpriv()).inspect_startup("opensearch.service")
    reports = await make_remote_hosts(tmp_path, inspect_startup=[raised.value])[1].inspect_startup(CLUSTER.nodes)
    findings = check_hosts(make_rule_input(hosts=reports, kind=TaskKind.REBOOTING, selected_nodes=frozenset(NAMES)))
    assert [finding.evidence for finding in findings if finding.severity is Severity.BLOCK] == ["setpriv"]
