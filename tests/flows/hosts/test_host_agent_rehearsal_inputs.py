"""Tests that a rehearsal gets the operator's files and host names, and blames the sandbox for what it withholds."""

from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.archives import SandboxSettings, pack_rehearsal_files
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

SETUP = """
kind='deb opensearch' format=deb product=opensearch prefix=OPENSEARCH unit=os.service task=$STATE binds=
home=$HOST/engine conf=$HOST/config REHEARSAL=$HOST/rehearsal new=$HOST/rehearsal/new$HOST/engine
deb_list_files() { printf "$home/%s\\n" lib/log4j-2.11.jar lib/core-2.jar plugins/own/plugin-descriptor.properties; }
likely_data_paths() { echo "$home/disk"; }
"""
_LIST = "cd $new; find . ! -type d | cut -c 3-"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        for name in ("lib/core-2.jar", "lib/log4j-2.17.jar", "plugins/own/extra.jar", "plugins/ik/ik.jar", "disk/a"):
            shell.write(f"engine/{name}", "mine")
        shell.write(f"rehearsal/new{shell.directory}/engine/lib/core-3.jar", "new")
        shell.stub_program("getent", 'test "$2" = node.example || exit 2; echo 10.0.0.7 STREAM; echo 10.0.0.7 DGRAM')
        yield shell


def test_rehearsal_gets_added_files_that_stay(host: AgentShell) -> None:
    for name in ("lib/core-3.jar", "notes/small", "notes/too large"):
        host.write(f"engine/{name}", name)
    files = host.run(f"{SETUP} COPY_BYTES_MAX=12; copy_added_files; cat $new/lib/core-3.jar; echo; {_LIST}").split()
    assert sorted(files) == ["lib/core-3.jar", "lib/log4j-2.17.jar", "new", "notes/small", "plugins/own/extra.jar"]


def test_rehearsal_of_archive_gets_no_added_programs(host: AgentShell) -> None:
    host.write("engine/notes/small", "")
    assert sorted(host.run(f"{SETUP} format=archive; copy_added_files; {_LIST}").split()) == [
        "lib/core-3.jar",
        "notes/small",
    ]


def test_added_file_is_never_written_through_link_of_new_release(host: AgentShell) -> None:
    host.write("engine/jdk/own", "")
    host.write("outside/none", "")
    assert host.run(f"{SETUP} ln -s $HOST/outside $new/jdk; copy_added_files; ls $HOST/outside") == "none\n"


def test_unknown_package_contents_are_not_taken_for_added_files(host: AgentShell) -> None:
    assert host.run(f"{SETUP} deb_list_files() {{ false; }}; copy_added_files || {{ {_LIST}; }}") == "lib/core-3.jar\n"


def test_rollback_rehearsal_repeats_saved_changes(host: AgentShell) -> None:
    host.write("state/os.service/home/changes", "deleted restorable lib/core-3.jar\nchanged restorable bin/env\n")
    host.write("state/os.service/home/2", "mine")
    assert host.run(f"{SETUP} each_saved_change apply_saved_change; {_LIST}; cat bin/env") == "bin/env\nmine"


def test_hosts_file_has_addresses_of_own_names(host: AgentShell) -> None:
    settings = SandboxSettings({}, ("_site_,${NAME:node.example}", "10.0.0.1", "unknown.example", "--help"))
    host.write("rehearsal/replacements.tar", "").write_bytes(pack_rehearsal_files({}, settings))
    script = "bind_hosts_file; grep -vxFf /etc/hosts $REHEARSAL/hosts | grep .; echo $binds"
    assert host.run(f"{SETUP} {script}") == f"10.0.0.7 node.example\n{host.directory}/rehearsal/hosts:/etc/hosts\n"


_FATAL = "[ERROR][o.e.b.Elasticsearch] [rehearsal] fatal exception while booting Elasticsearch\n"
_UNKNOWN_HOST = "Caused by: java.net.UnknownHostException: {}: Temporary failure in name resolution\n".format


@pytest.mark.parametrize(
    ("output", "starts"),
    [
        (_FATAL + _UNKNOWN_HOST("node.example"), "unknown"),
        (_FATAL + "Caused by: java.net.SocketException: Network is unreachable\n", "unknown"),
        (_FATAL + "java.nio.file.NoSuchFileException: $home/lib/log4j-2.17.jar\n", "unknown"),
        (_FATAL + "java.nio.file.NoSuchFileException: $home/lib/core-2.jar\n", "no"),
        (_FATAL + _UNKNOWN_HOST("mistyped.example"), "no"),
        (_UNKNOWN_HOST("node.example") + _FATAL + "java.lang.IllegalArgumentException: unknown setting\n", "no"),
    ],
)
def test_failure_is_inconclusive_only_if_sandbox_withholds_its_cause(
    host: AgentShell, output: str, starts: str
) -> None:
    host.write("rehearsal/out", output.replace("$home", f"{host.directory}/engine") + "node ended with 1\n")
    assert host.run(f"{SETUP} seconds=1; collect_errors; explain_rehearsal").startswith(f"starts\t{starts}\n")
