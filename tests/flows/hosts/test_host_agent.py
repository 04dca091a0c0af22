"""Tests for the host agent's argument validation, and for how `HostAgent` locates it and parses its output."""

import os
import re
import subprocess

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent import systemd as agent
from shardlift.hosts.agent.node import UnitProcess, UnitState
from shardlift.hosts.agent.systemd import AGENT, HostAgent, JobState
from shardlift.hosts.protocol import Completed
from shardlift.model import PluginSeen
from tests.support.fake_hosts.scripted_host import FakeHost, installed_agent

PROGRAM = agent.program().decode()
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
HOSTILE = [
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


def run(*words: str) -> subprocess.CompletedProcess[str]:
    """Run the agent locally as a non-root user, because an invalid argument that it accepted could cause damage."""
    nobody = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}
    text = PROGRAM
    command = ["sh", "-s", "--", *words]
    return subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=30, check=False, cwd="/", **nobody
    )


@pytest.mark.parametrize("verb", VERBS)
def test_the_agent_refuses_every_argument_that_is_not_plain(verb):
    for position, good in enumerate(VERBS[verb]):
        for pattern in HOSTILE if verb in {"find", "stage", "write"} else HOSTILE[:1]:
            words = list(VERBS[verb])
            words[position] = pattern.format(good)
            ended = run(verb, *words)
            assert (ended.returncode, ended.stdout) == (2, ""), words
            cause, remedy = ended.stderr.splitlines()
            assert cause.startswith("shardlift-host: invalid argument "), words
            assert remedy.startswith("remedy: "), words


@pytest.mark.parametrize("verb", VERBS)
def test_the_agent_refuses_missing_and_extra_arguments(verb):
    for words in (VERBS[verb][:-1], [*VERBS[verb], "x"]):
        ended = run(verb, *words)
        assert (ended.returncode, ended.stdout) == (2, "")
        assert f"the command {verb} requires {len(VERBS[verb])} arguments" in ended.stderr


@pytest.mark.parametrize("verb", ["", "main", "fail", "show", "install_package", "inspect;id", "rm"])
def test_the_agent_runs_no_other_verb(verb):
    assert run(verb, UNIT).returncode == 2


@pytest.mark.parametrize("name", ["opensearch.yml", "jvm.options.d/heap.options", "certs/node-1_a.pem"])
@pytest.mark.parametrize("unit", ["opensearch.service", "opensearch@a-1.service", "opensearch_1@books.service"])
def test_the_agent_accepts_ordinary_names(unit, name):
    ended = run("saved", "test-accepts-names", unit, name)
    assert ended.returncode == 1
    assert "is not running as root" in ended.stderr


async def test_an_installed_agent_answers():
    host = installed_agent(process="state\trunning\npid\t123\nstarted_at_s\t1766294499\nresult\tsuccess\n")
    seen = await HostAgent(host).process(UNIT)
    assert seen == UnitProcess(UnitState.RUNNING, 123, 1766294499, "success")
    assert host.commands == [(AGENT, "version"), (AGENT, "process", UNIT)]


async def test_a_missing_or_old_agent_is_uploaded_to_run():
    for host in (FakeHost(), FakeHost(version="digest\tprevious\n")):
        host.answers |= {"-c": "", "uploaded": "staged\tdeb\nstaged\trepository-s3\n"}
        assert await HostAgent(host).staged(PACKAGE, VERSION) == {"deb", "repository-s3"}
        assert host.commands[-1][:2] == ("sh", f"/run/shardlift-host/agent-{agent.digest()[:16]}")


async def test_after_a_reboot_the_agent_is_uploaded_again():
    host = FakeHost(**{"-c": "", "uploaded": "staged\tdeb\n"})
    hosts = HostAgent(host)
    await hosts.staged(PACKAGE, VERSION)
    answers = iter([Completed(2, b"", "sh: 0: cannot open /run/shardlift-host/agent"), Completed(0, b"", "")])
    del host.answers["uploaded"]
    as_root = host.as_root

    async def rebooted(argv, **rest):
        return next(answers) if "staged" in argv else await as_root(argv, **rest)

    host.as_root = rebooted
    assert not await hosts.staged(PACKAGE, VERSION)
    assert host.commands[-1][:2] == ("sh", "-c")


async def test_an_old_agent_that_sudo_alone_allows_is_named():
    class Strict(FakeHost):
        async def as_root(self, argv, **rest):
            if argv[0] != AGENT:
                raise DriverError("sudo on h1 refuses a command")
            return await super().as_root(argv, **rest)

    with pytest.raises(DriverError, match="is too old to work with this version") as error:
        await HostAgent(Strict(version="digest\tprevious\n")).process(UNIT)
    assert "shardlift host agent" in str(error.value.remedy)
    with pytest.raises(DriverError, match="sudo on h1 refuses"):
        await HostAgent(Strict()).process(UNIT)


async def test_an_error_has_the_agent_s_cause_and_remedy():
    said = "sudo: unable to resolve host h1\nshardlift-host: someone has masked x\nremedy: run: systemctl unmask x\n"
    with pytest.raises(DriverError, match=r"^h1: someone has masked x$") as error:
        await HostAgent(installed_agent(start=Completed(1, b"", said))).start(UNIT)
    assert error.value.remedy == "run: systemctl unmask x"


async def test_a_missing_file_is_none_and_an_unreadable_one_is_an_error():
    missing, broken = Completed(3, b"", "shardlift-host: no"), Completed(1, b"", "shardlift-host: no")
    assert await HostAgent(installed_agent(read=missing)).read(UNIT, NAME) is None
    with pytest.raises(DriverError):
        await HostAgent(installed_agent(read=broken)).read(UNIT, NAME)


async def test_an_installation_reports_its_version_or_its_failure():
    done = await HostAgent(installed_agent(installing="state\tdone\t3.4.0\noutput\tSetting up\n")).installing(KEY)
    assert (done.state, done.version, done.output) == (JobState.DONE, "3.4.0", ("Setting up",))
    text = "state\tfailed\nfailure\tthe disk is full\nremedy\tfree 2 GiB\n"
    failed = await HostAgent(installed_agent(installing=text)).installing(KEY)
    assert (failed.state, failed.failure, failed.remedy) == (JobState.FAILED, "the disk is full", "free 2 GiB")


@pytest.mark.parametrize(
    ("before", "is_new"), [("2.19.4\tinstalled", True), ("3.4.0\tunpacked", True), ("3.4.0\tinstalled", False)]
)
async def test_an_installation_says_whether_the_version_is_new(before, is_new):
    host = installed_agent(install=f"before\t{before}\n")
    assert await HostAgent(host).install(KEY, UNIT, PACKAGE, VERSION) is is_new


def test_the_agent_asks_systemd_for_each_property_that_it_reads():
    asked = {name for line in re.findall(r"(?m)^PROPERTIES=(.*)", PROGRAM) for name in line.split(",")}
    assert set(re.findall(r"\bshow ([A-Z]\w+)", PROGRAM)) == asked - {"$PROPERTIES"}


async def test_a_backup_lists_files_and_plugins():
    text = "digest\tabc\nfile\topensearch.yml\nplugin\textra\t2.19.4.0\textra\nplugin\tsecurity\t2.19.4.0\tpackaged\n"
    saved = await HostAgent(installed_agent(backup=text)).backup(KEY, UNIT)
    assert (saved.files, saved.digest) == (("opensearch.yml",), "abc")
    assert saved.plugins == (PluginSeen("extra", "2.19.4.0"), PluginSeen("security", "2.19.4.0"))


@pytest.mark.parametrize(
    ("text", "seconds"), [("1min 15s", 75), ("15min", 900), ("infinity", None), ("1h 500ms", 3600.5)]
)
def test_time_spans_of_systemd_become_seconds(text, seconds):
    assert agent._seconds(text) == seconds


def test_the_sudoers_line_allows_only_the_agent(shardlift):
    code, out, _ = shardlift("host", "sudoers", "--user", "deploy")
    assert code == 0
    lines = out.splitlines()
    assert [line for line in lines if not line.startswith("#")] == [f"deploy ALL=(root) NOPASSWD: {AGENT}"]
    assert sum("HOST" in line and "&&" in line for line in lines) == 2


@pytest.mark.parametrize("user", ["ops ALL=(ALL) NOPASSWD: ALL #", "a\nb", "", "%wheel", "$(id)"])
def test_a_strange_user_gets_no_sudoers_line(shardlift, user):
    code, out, err = shardlift("host", "sudoers", "--user", user)
    assert (code, out) == (2, "")
    assert "not a valid user name" in err


def test_the_printed_agent_is_the_program(shardlift):
    assert shardlift("host", "agent")[:2] == (0, PROGRAM)
    assert shardlift("host", "agent", "--json")[1]["sha256"] == agent.digest()


async def test_an_error_includes_the_output_of_the_failed_tool():
    printed = "gzip: stdin: unexpected end of file\nshardlift-host: cannot unpack\nremedy: retry\n"
    with pytest.raises(DriverError, match=r"cannot unpack \(gzip: stdin: unexpected end of file\)"):
        await HostAgent(installed_agent(rehearse=Completed(1, b"", printed))).rehearse(UNIT, PACKAGE, VERSION, {})
    job = "state\tfailed\nfailure\tcannot unpack\n" + "".join(f"output\t{line}\n" for line in printed.splitlines())
    assert "unexpected end of file" in (await HostAgent(installed_agent(installing=job)).installing(KEY)).failure
