"""Tests that the list of required host programs matches the scripts, and that missing programs block a task."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.hosts.agent.programs import MissingProgramsError
from shardlift.hosts.agent.systemd import HostAgent, program
from shardlift.hosts.protocol import Completed
from shardlift.hosts.ssh import scripts
from shardlift.model import Severity, TaskKind
from shardlift.model.host_programs import PROGRAMS, MissingPrograms
from shardlift.planning.rules.lists import check_hosts
from shardlift.text.remedy import get_commands
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, rule_input
from tests.support.fake_hosts.fake_agent import remote
from tests.support.fake_hosts.shell_commands import list_programs

_COREUTILS = """basename cat chcon chgrp chmod chown comm cp cut date dd df dirname du env head id install ln ls md5sum
    mkdir mktemp mv nohup numfmt od paste readlink rm rmdir sha256sum sleep sort stat sync tail tee timeout touch tr
    truncate uname uniq wc"""
# Without these, the agent reports less, uses an alternative, or installs a package that Shardlift uploads.
_OPTIONAL = "apt-config dnf hostname journalctl rpmkeys sysctl systemd-analyze"
_INDIRECT = {"gzip": "--gzip", "setpriv": 'echo "setpriv '}


def test_the_list_has_exactly_the_programs_that_the_scripts_run() -> None:
    source = "\n".join((program().decode(), scripts._BEGIN, scripts._LOOK))
    called = list_programs(source) | {name for name, use in _INDIRECT.items() if use in source}
    assert called - {"sh", *_COREUTILS.split()} == {*PROGRAMS, *_OPTIONAL.split()}


def test_the_search_finds_programs_in_every_position() -> None:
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
def test_only_the_programs_of_the_task_block(kind, task, scripted, required, optional) -> None:
    missing = MissingPrograms.from_absent({"tar", "cpio", "gzip", "flock", "ss", "useradd"}, kind)
    hosts = dict.fromkeys(NAMES, replace(HOST, missing_programs=missing, scripted=scripted))
    findings = check_hosts(rule_input(hosts=hosts, chosen=frozenset(NAMES), **task))
    found = {one.severity: one.evidence for one in findings if one.rule == "host_programs_installed"}
    assert (found.get(Severity.BLOCK), found.get(Severity.WARN)) == (required, optional)


@pytest.mark.parametrize(
    ("absent", "commands"),
    [
        ((), ["sudo apt-get install diffutils iproute2"]),
        (("apt-get",), ["sudo dnf install diffutils iproute"]),
        (("apt-get", "dnf", "yum"), []),
    ],
)
def test_the_remedy_uses_the_package_manager_of_the_host(absent: tuple[str, ...], commands: list[str]) -> None:
    missing = MissingPrograms.from_absent({"cmp", "ip", "ss", *absent}, "archive")
    assert list(get_commands(missing.advise_installation(missing.names))) == commands


class HostWithoutSetpriv:
    name = "h1"

    async def run(self, _argv, **_options):
        return Completed(0, b"absent\tsetpriv\n", "")

    async def as_root(self, argv, **_options):
        return Completed(int("startable" in argv), b"", "shardlift-host: the configuration directory does not exist")


async def test_a_program_without_which_the_agent_fails_blocks_a_restart(tmp_path: Path) -> None:
    with pytest.raises(MissingProgramsError, match="setpriv") as raised:
        await HostAgent(HostWithoutSetpriv()).startable("opensearch.service")
    reports = await remote(tmp_path, startable=[raised.value])[1].inspect_start(CLUSTER.nodes)
    findings = check_hosts(rule_input(hosts=reports, kind=TaskKind.REBOOTING, chosen=frozenset(NAMES)))
    assert [one.evidence for one in findings if one.severity is Severity.BLOCK] == ["setpriv"]
