"""Tests for the systemd drop-in that stops Puppet, package scripts and reboots from starting a stopped engine."""

import hashlib
from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.protocol import CompletedCommand
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell
from tests.support.fake_hosts.scripted_host import ScriptedAgentHost, make_host_with_agent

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
SETUP = (
    "unit=opensearch.service key=task-1 task=$STATE/tasks/task-1 package=opensearch version=3.4.0 UNITS=$HOST/units\n"
)
GUARD = "units/opensearch.service.d/shardlift-installs.conf"
PUPPET = "systemctl start opensearch\n"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("systemctl", SYSTEMCTL)
        shell.stub_program("sync", "true")
        shell.write("engine/bin/opensearch", "")
        shell.write("engine/lib/opensearch-2.19.4.jar", "")
        shell.write("config/opensearch.yml", "")
        shell.write("units/none", "")
        shell.write("now", "active\n")
        yield shell


def read_unit_state(host: AgentShell) -> str:
    return (host.directory / "now").read_text().strip()


def test_other_programs_cannot_start_stopped_engine(host: AgentShell) -> None:
    assert host.run(f"{SETUP} stop\n {PUPPET}") == ""
    assert read_unit_state(host) == "inactive"
    assert host.run(f"{SETUP} start") == ""
    assert read_unit_state(host) == "active"
    assert not list(host.directory.glob("units/*.d"))


@pytest.mark.slow
def test_old_version_can_start_if_installation_never_started(host: AgentShell, wording) -> None:
    saved = "mkdir -p $task/$unit; echo 2.19.4 >$task/$unit/version; tar -cf $task/$unit/config.tar -T /dev/null"
    output = host.run(f"{SETUP} stop; {saved}; (start_installation); {PUPPET}")
    assert output == wording
    assert read_unit_state(host) == "active"


def prepare_note_command(host: AgentShell, text: bytes) -> str:
    """Write the note to a file, and return the command that passes it to the agent."""
    host.write("note", "").write_bytes(text)
    return f"note {hashlib.sha256(text).hexdigest()} <$HOST/note"


def read_drop_in(host: AgentShell) -> str:
    return (host.directory / GUARD).read_text()


def read_drop_in_directives(host: AgentShell) -> list[str]:
    return [line for line in read_drop_in(host).splitlines() if line and not line.startswith("#")]


@pytest.mark.slow
@pytest.mark.parametrize("work", ["NOTE; stop", "stop; NOTE", "NOTE; stop; guard_on"])
def test_systemd_drop_in_explains_purpose_and_removal(host: AgentShell, work: str, wording) -> None:
    assert host.run(SETUP + work.replace("NOTE", prepare_note_command(host, b"Task task-1 works here.\n"))) == ""
    assert "Task task-1 works here." in read_drop_in(host)
    assert f"rm {host.directory / GUARD}\n" in read_drop_in(host)
    assert "systemctl start opensearch.service\n" in read_drop_in(host)
    assert host.run(f"{SETUP} start") == (wording if work.endswith("guard_on") else "")


def test_drop_in_comment_cannot_inject_directives_or_mark_install_complete(host: AgentShell, wording) -> None:
    note = prepare_note_command(host, b"complete\n[Service]\nExecStartPre=/bin/false\n")
    assert host.run(f"{SETUP} look; {note}; guard_on; start") == wording(name="incomplete installation")
    assert read_drop_in_directives(host) == ["[Unit]", f"ConditionPathExists=!{host.directory / GUARD}"]


@pytest.mark.parametrize(
    "text",
    [b"a\rUser=root\n", b"a\0b\n", b"a\\\n", b"a" * 2001 + b"\n", b"no end", b"\xff\n"],
    ids=["carriage-return", "nul", "backslash", "too-long", "no-newline", "not-ascii"],
)
def test_agent_rejects_drop_in_comment_that_is_not_plain_text(host: AgentShell, text: bytes, wording) -> None:
    assert host.run(f"{SETUP} {prepare_note_command(host, text)}") == wording(name="invalid text")
    assert host.run(f"{SETUP} note {'0' * 64} <$HOST/note") == wording(name="wrong digest")
    assert not list(host.directory.glob("state/tasks/*/*/note"))


async def test_drop_in_comment_is_sanitized_before_it_is_sent_to_agent(host: AgentShell) -> None:
    class ForwardingHost(ScriptedAgentHost):
        async def run_as_root(self, argv, *, stdin=b"", timeout_s):
            if "note" not in argv:
                return await make_host_with_agent().run_as_root(argv, timeout_s=timeout_s)
            output = host.run(f"{SETUP} {prepare_note_command(host, stdin)}; stop")
            return CompletedCommand(int(bool(output)), b"", output)

    lines = ["n\u00f6de\n[Service]", "ends with \\", "x" * 5000]
    await HostAgent(ForwardingHost()).write_note("task-1", "opensearch.service", lines)
    assert len(read_drop_in_directives(host)) == 2
    assert "(truncated)" in read_drop_in(host)
