"""Tests for the host agent's argument validation, and for how `HostAgent` locates it and parses its output."""

import os
import re
import subprocess

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent import systemd as agent
from shardlift.hosts.agent.node import UnitProcess, UnitState
from shardlift.hosts.agent.report_parser import parse_time_span
from shardlift.hosts.agent.systemd import AGENT, HostAgent, JobState
from shardlift.hosts.protocol import CompletedCommand
from shardlift.model import ObservedPlugin
from tests.support.fake_hosts.scripted_host import ScriptedAgentHost, make_host_with_agent

PROGRAM = agent.build_agent_script().decode()
UNIT, KEY, PACKAGE, VERSION, NAME = "opensearch.service", "task-1", "opensearch", "3.4.0", "opensearch.yml"
VERBS = {
    "find": ["1"],
    "inspect": [UNIT],
    "startable": [UNIT],
    "rebooted": [KEY, UNIT],
    "note": [KEY, UNIT, "0" * 64],
    "process": [UNIT],
    "installed": [UNIT],
    "plugins": [UNIT],
    "stop": [UNIT],
    "kill": [UNIT],
    "start": [UNIT],
    "log": [UNIT, "40"],
    "stage": [PACKAGE, VERSION],
    "staged": [PACKAGE, VERSION],
    "packaged": [UNIT, PACKAGE, VERSION, NAME],
    "rehearse": [UNIT, PACKAGE, VERSION, "yes"],
    "installing": [KEY],
    "tidy": [KEY],
    "backup": [KEY, UNIT],
    "data-paths": [KEY, UNIT],
    "preflight": [KEY, UNIT, PACKAGE, VERSION],
    "rehearse-rollback": [KEY, UNIT],
    "revert": [KEY, UNIT],
    "revertible": [KEY, UNIT],
    "finish": [KEY, UNIT],
    "receive": [PACKAGE, VERSION, "tar", "0"],
    "received": [PACKAGE, VERSION, "repository-s3", "0" * 64],
    "install": [KEY, UNIT, PACKAGE, VERSION],
    "install-now": [KEY, UNIT, PACKAGE, VERSION],
    "keepable": [UNIT],
    "keep": [KEY, UNIT, "data"],
    "verify": [KEY, UNIT],
    "untouched": [KEY, UNIT],
    "return": [KEY, UNIT, "0" * 64],
    "free": [KEY, UNIT],
    "read": [UNIT, NAME],
    "saved": [KEY, UNIT, NAME],
    "write": [KEY, UNIT, NAME, "0" * 64],
}
# Each kind of argument is tested with all of these patterns in one command. Other commands use only the first.
UNSAFE_PATTERNS = [
    "{};id",
    " ",
    ";id",
    "../{}",
    "/{}",
    "{} x",
    "{}\n",
    "{}\nx",
    "\n{}",
    "$(id)",
    "`id`",
    "-{}",
    "{}/..",
    "{}*",
    "",
]


def run_agent(*words: str) -> subprocess.CompletedProcess[str]:
    """Run the agent locally as a non-root user, because an invalid argument that it accepted could cause damage."""
    nobody = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}
    text = PROGRAM
    command = ["sh", "-s", "--", *words]
    return subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=30, check=False, cwd="/", **nobody
    )


@pytest.mark.slow
@pytest.mark.parametrize("verb", VERBS)
def test_agent_rejects_unsafe_arguments(verb):
    for position, good in enumerate(VERBS[verb]):
        for pattern in UNSAFE_PATTERNS if verb in {"find", "stage", "write"} else UNSAFE_PATTERNS[:1]:
            args = list(VERBS[verb])
            args[position] = pattern.format(good)
            result = run_agent(verb, *args)
            assert (result.returncode, result.stdout) == (2, ""), args
            cause, remedy = result.stderr.splitlines()
            assert cause.startswith("shardlift-host: invalid argument "), args
            assert remedy.startswith("remedy: "), args


@pytest.mark.slow
@pytest.mark.parametrize("verb", VERBS)
def test_agent_rejects_wrong_number_of_arguments(verb):
    for args in (VERBS[verb][:-1], [*VERBS[verb], "x"]):
        result = run_agent(verb, *args)
        assert (result.returncode, result.stdout) == (2, "")
        assert f"the command {verb} requires {len(VERBS[verb])} arguments" in result.stderr


@pytest.mark.parametrize("verb", ["", "main", "fail", "show", "install_package", "inspect;id", "rm"])
def test_agent_rejects_unknown_commands(verb):
    assert run_agent(verb, UNIT).returncode == 2


@pytest.mark.parametrize("name", ["opensearch.yml", "jvm.options.d/heap.options", "certs/node-1_a.pem"])
@pytest.mark.parametrize("unit", ["opensearch.service", "opensearch@a-1.service", "opensearch_1@books.service"])
def test_agent_accepts_valid_unit_and_file_names(unit, name, wording):
    result = run_agent("saved", "test-accepts-names", unit, name)
    assert result.returncode == 1
    assert result.stderr == wording


async def test_installed_agent_reports_process_state():
    host = make_host_with_agent(process="state\trunning\npid\t123\nstarted_at_s\t1766294499\nresult\tsuccess\n")
    seen = await HostAgent(host).fetch_process(UNIT)
    assert seen == UnitProcess(UnitState.RUNNING, 123, 1766294499, "success")
    assert host.commands == [(AGENT, "version"), (AGENT, "process", UNIT)]


async def test_missing_or_outdated_agent_is_uploaded():
    for host in (ScriptedAgentHost(), ScriptedAgentHost(version="digest\tprevious\n")):
        host.responses |= {"-c": "", "uploaded": "staged\tdeb\nstaged\trepository-s3\n"}
        assert await HostAgent(host).list_staged_files(PACKAGE, VERSION) == {"deb", "repository-s3"}
        assert host.commands[-1][:2] == ("sh", f"/run/shardlift-host/agent-{agent.compute_agent_digest()[:16]}")


async def test_agent_is_uploaded_again_after_reboot():
    host = ScriptedAgentHost(**{"-c": "", "uploaded": "staged\tdeb\n"})
    hosts = HostAgent(host)
    await hosts.list_staged_files(PACKAGE, VERSION)
    results = iter(
        [CompletedCommand(2, b"", "sh: 0: cannot open /run/shardlift-host/agent"), CompletedCommand(0, b"", "")]
    )
    del host.responses["uploaded"]
    as_root = host.run_as_root

    async def run_after_reboot(argv, **rest):
        return next(results) if "staged" in argv else await as_root(argv, **rest)

    host.run_as_root = run_after_reboot
    assert not await hosts.list_staged_files(PACKAGE, VERSION)
    assert host.commands[-1][:2] == ("sh", "-c")


async def test_missing_agent_is_reported_if_sudo_forbids_upload():
    class RestrictedSudoHost(ScriptedAgentHost):
        async def run_as_root(self, argv, **rest):
            if argv[0] != AGENT:
                raise DriverError("sudo on h1 refuses a command")
            return await super().run_as_root(argv, **rest)

    with pytest.raises(DriverError, match="sudo on h1 refuses"):
        await HostAgent(RestrictedSudoHost()).fetch_process(UNIT)


async def test_agent_error_includes_cause_and_remedy():
    stderr = "sudo: unable to resolve host h1\nshardlift-host: someone has masked x\nremedy: run: systemctl unmask x\n"
    with pytest.raises(DriverError, match=r"^h1: someone has masked x$") as error:
        await HostAgent(make_host_with_agent(start=CompletedCommand(1, b"", stderr))).start(UNIT)
    assert error.value.remedy == "run: systemctl unmask x"


async def test_read_returns_none_if_missing_and_raises_if_unreadable():
    missing, broken = CompletedCommand(3, b"", "shardlift-host: no"), CompletedCommand(1, b"", "shardlift-host: no")
    assert await HostAgent(make_host_with_agent(read=missing)).read_config_file(UNIT, NAME) is None
    with pytest.raises(DriverError):
        await HostAgent(make_host_with_agent(read=broken)).read_config_file(UNIT, NAME)


async def test_installation_status_reports_version_or_failure():
    done = await HostAgent(
        make_host_with_agent(installing="state\tdone\t3.4.0\noutput\tSetting up\n")
    ).poll_installation(KEY)
    assert (done.state, done.version, done.output) == (JobState.DONE, "3.4.0", ("Setting up",))
    text = "state\tfailed\nfailure\tthe disk is full\nremedy\tfree 2 GiB\n"
    failed = await HostAgent(make_host_with_agent(installing=text)).poll_installation(KEY)
    assert (failed.state, failed.failure, failed.remedy) == (JobState.FAILED, "the disk is full", "free 2 GiB")


@pytest.mark.parametrize(
    ("before", "is_new"), [("2.19.4\tinstalled", True), ("3.4.0\tunpacked", True), ("3.4.0\tinstalled", False)]
)
async def test_install_returns_whether_version_is_new(before, is_new):
    host = make_host_with_agent(install=f"before\t{before}\n")
    assert await HostAgent(host).start_installation(KEY, UNIT, PACKAGE, VERSION) is is_new


def test_agent_requests_exactly_the_systemd_properties_it_uses():
    requested = {name for line in re.findall(r"(?m)^PROPERTIES=(.*)", PROGRAM) for name in line.split(",")}
    assert set(re.findall(r"\bshow ([A-Z]\w+)", PROGRAM)) == requested - {"$PROPERTIES"}


async def test_backup_lists_files_and_plugins():
    text = "digest\tabc\nfile\topensearch.yml\nplugin\textra\t2.19.4.0\textra\nplugin\tsecurity\t2.19.4.0\tpackaged\n"
    saved = await HostAgent(make_host_with_agent(backup=text)).back_up_config(KEY, UNIT)
    assert (saved.files, saved.digest) == (("opensearch.yml",), "abc")
    assert saved.plugins == (ObservedPlugin("extra", "2.19.4.0"), ObservedPlugin("security", "2.19.4.0"))


@pytest.mark.parametrize(
    ("text", "seconds"), [("1min 15s", 75), ("15min", 900), ("infinity", None), ("1h 500ms", 3600.5)]
)
def test_systemd_time_span_is_converted_to_seconds(text, seconds):
    assert parse_time_span(text) == seconds


def test_sudoers_rule_allows_only_agent(shardlift):
    code, out, _ = shardlift("host", "sudoers", "--user", "deploy")
    assert code == 0
    lines = out.splitlines()
    assert [line for line in lines if not line.startswith("#")] == [f"deploy ALL=(root) NOPASSWD: {AGENT}"]
    assert sum("HOST" in line and "&&" in line for line in lines) == 2


@pytest.mark.parametrize("user", ["ops ALL=(ALL) NOPASSWD: ALL #", "a\nb", "", "%wheel", "$(id)"])
def test_sudoers_command_rejects_invalid_user_name(shardlift, user, wording):
    code, out, err = shardlift("host", "sudoers", "--user", user)
    assert (code, out) == (2, "")
    assert err == wording


def test_host_agent_command_prints_agent_script(shardlift):
    assert shardlift("host", "agent")[:2] == (0, PROGRAM)
    assert shardlift("host", "agent", "--json")[1]["sha256"] == agent.compute_agent_digest()


async def test_error_includes_output_of_failed_tool():
    printed = "gzip: stdin: unexpected end of file\nshardlift-host: cannot unpack\nremedy: retry\n"
    with pytest.raises(DriverError, match=r"cannot unpack \(gzip: stdin: unexpected end of file\)"):
        await HostAgent(make_host_with_agent(rehearse=CompletedCommand(1, b"", printed))).rehearse_start(
            UNIT, PACKAGE, VERSION, {}
        )
    job = "state\tfailed\nfailure\tcannot unpack\n" + "".join(f"output\t{line}\n" for line in printed.splitlines())
    assert (
        "unexpected end of file"
        in (await HostAgent(make_host_with_agent(installing=job)).poll_installation(KEY)).failure
    )
