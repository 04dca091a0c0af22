"""Tests for the systemd drop-in that stops Puppet, package scripts and reboots from starting a stopped engine."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.protocol import Completed
from tests.support.fake_hosts.agent_shell import AgentShell, agent_shell
from tests.support.fake_hosts.scripted_host import FakeHost, installed_agent

# A fake systemd with one unit. If the unit's condition fails, `start` reports success without starting it.
SYSTEMCTL = r"""
guard=$HOST/units/opensearch.service.d/shardlift-installs.conf
case "$*" in
show*)
    printf '%s\n' LoadState=loaded User=root Group=root "ActiveState=$(cat "$HOST/now")" \
        "ExecStart={ path=$HOST/engine/bin/opensearch ; }" "Environment=OPENSEARCH_PATH_CONF=$HOST/config"
    ;;
stop*) echo inactive >"$HOST/now" ;;
start*) test -e "$guard" || echo active >"$HOST/now" ;;
esac
"""
HERE = (
    "unit=opensearch.service key=task-1 task=$STATE/tasks/task-1 package=opensearch version=3.4.0 UNITS=$HOST/units\n"
)
GUARD = "units/opensearch.service.d/shardlift-installs.conf"
PUPPET = "systemctl start opensearch\n"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with agent_shell() as made:
        made.program("systemctl", SYSTEMCTL)
        made.program("sync", "true")
        made.write("engine/bin/opensearch", "")
        made.write("engine/lib/opensearch-2.19.4.jar", "")
        made.write("config/opensearch.yml", "")
        made.write("units/none", "")
        made.write("now", "active\n")
        yield made


def state(host: AgentShell) -> str:
    return (host.folder / "now").read_text().strip()


def test_another_program_cannot_start_a_stopped_engine(host: AgentShell) -> None:
    assert host.run(f"{HERE} stop\n {PUPPET}") == ""
    assert state(host) == "inactive"
    assert host.run(f"{HERE} start") == ""
    assert state(host) == "active"
    assert not list(host.folder.glob("units/*.d"))


def test_if_the_installation_cannot_begin_the_old_version_may_start(host: AgentShell) -> None:
    saved = "mkdir -p $task/$unit; echo 2.19.4 >$task/$unit/version; : >$task/$unit/config.tar"
    said = host.run(f"{HERE} stop; {saved}; (start_installation); {PUPPET}")
    assert "3.4.0 is not staged on this host" in said
    assert state(host) == "active"


def noted(host: AgentShell, text: bytes) -> str:
    """Write the note to a file, and return the command that passes it to the agent."""
    host.write("note", "").write_bytes(text)
    return f"note {hashlib.sha256(text).hexdigest()} <$HOST/note"


def guard(host: AgentShell) -> str:
    return (host.folder / GUARD).read_text()


def directives(host: AgentShell) -> list[str]:
    return [line for line in guard(host).splitlines() if line and not line.startswith("#")]


@pytest.mark.parametrize("work", ["NOTE; stop", "stop; NOTE", "NOTE; stop; guard_on"])
def test_the_drop_in_tells_a_stranger_all(host: AgentShell, work: str) -> None:
    assert host.run(HERE + work.replace("NOTE", noted(host, b"Task task-1 works here.\n"))) == ""
    assert "Task task-1 works here." in guard(host)
    assert f"rm {host.folder / GUARD}\n" in guard(host)
    assert "systemctl start opensearch.service\n" in guard(host)
    assert ("not completely installed" in host.run(f"{HERE} start")) is work.endswith("guard_on")


def test_a_note_stays_a_comment_and_completes_no_package(host: AgentShell) -> None:
    note = noted(host, b"complete\n[Service]\nExecStartPre=/bin/false\n")
    assert "not completely installed" in host.run(f"{HERE} look; {note}; guard_on; start")
    assert directives(host) == ["[Unit]", f"ConditionPathExists=!{host.folder / GUARD}"]


@pytest.mark.parametrize("text", [b"a\rUser=root\n", b"a\0b\n", b"a\\\n", b"a" * 2001 + b"\n", b"no end", b"\xff\n"])
def test_root_refuses_a_note_that_is_not_plain(host: AgentShell, text: bytes) -> None:
    assert "the note is not plain text" in host.run(f"{HERE} {noted(host, text)}")
    assert "the note is incomplete" in host.run(f"{HERE} note {'0' * 64} <$HOST/note")
    assert not list(host.folder.glob("state/tasks/*/*/note"))


async def test_no_name_makes_a_note_that_root_refuses(host: AgentShell) -> None:
    class Passing(FakeHost):
        async def as_root(self, argv, *, stdin=b"", timeout_s):
            if "note" not in argv:
                return await installed_agent().as_root(argv, timeout_s=timeout_s)
            said = host.run(f"{HERE} {noted(host, stdin)}; stop")
            return Completed(int(bool(said)), b"", said)

    lines = ["n\u00f6de\n[Service]", "ends with \\", "x" * 5000]
    await HostAgent(Passing()).note("task-1", "opensearch.service", lines)
    assert len(directives(host)) == 2
    assert "(truncated)" in guard(host)
