"""Tests for default archive installations, whose configuration and data stay in the engine's directory."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

OLD, NEW = "8.19.0", "9.2.4"
SETUP = """
kind='archive ' product=elasticsearch package=elasticsearch prefix=ES unit=es.service format=archive
home=$HOST/engine conf=$home/config key=task-1 task=$STATE/tasks/task-1 user=$(id -un) group=$(id -gn)
mkdir -p $task/$unit; test -e $task/$unit/plugins || : >$task/$unit/plugins
as_engine() { "$@"; }
"""
SHOW_STATE = "cd $home && cat bin/elasticsearch && ls lib && cat config/elasticsearch.yml data/books; package_state"
# A fake `mv` that fails from the nth move of a program onward, to simulate a power failure.
FAILING_MV = """
case $2 in "$HOST"/state/*) exec /bin/mv "$@" ;; esac
left=$(cat "$HOST/moves"); test "$left" -gt 0 || exit 1; echo $((left - 1)) >"$HOST/moves"; exec /bin/mv "$@"
"""


def build_expected_state(version: str) -> list[str]:
    return [version, f"elasticsearch-{version}.jar", "mine:", "true", "all", "installed"]


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("sync", "true")
        for top, version in (("engine", OLD), ("new/elasticsearch", NEW)):
            shell.write(f"{top}/bin/elasticsearch", f"{version}\n")
            shell.write(f"{top}/lib/elasticsearch-{version}.jar", "")
            shell.write(f"{top}/config/elasticsearch.yml", "mine: true\n" if version == OLD else "example: 1\n")
            shell.write(f"{top}/plugins/.keep", "")
        shell.write("engine/data/books", "all\n")
        shell.write("moves", "99")
        shell.run(
            f"{SETUP} mkdir -p $PACKAGES; tar -C $HOST/new -czf $PACKAGES/elasticsearch-{NEW}.tar elasticsearch\n"
            f"echo {OLD} >$task/$unit/version; echo $home >$task/$unit/engine"
        )
        yield shell


def switch_version(host: AgentShell, version: str) -> str:
    return host.run(
        f"{SETUP} version={version}; archive_preflight; archive_{'restore' if version == OLD else 'install'}"
    )


def test_version_switch_replaces_binaries_and_keeps_node_files(host: AgentShell) -> None:
    for version in (NEW, NEW, OLD, NEW):  # includes a revert and a second attempt
        assert switch_version(host, version) == ""
        assert host.run(f"{SETUP} version={version}; {SHOW_STATE}").split() == build_expected_state(version)


@pytest.mark.long_cases("8.19.0")
@pytest.mark.parametrize("then", [NEW, OLD])
def test_interrupted_archive_installation_can_be_resumed_or_reverted(host: AgentShell, then: str) -> None:
    """An interruption can leave even the engine's executable missing, which is the first file that is checked.

    The node must not start until the installation is complete.
    """
    host.stub_program("mv", FAILING_MV)
    for moves in range(8):
        host.write("moves", str(moves), 0o666)
        interrupted = "try again" in switch_version(host, NEW)
        assert host.run(f"{SETUP} package_state").strip() == ("half-installed" if interrupted else "installed")
        host.write("moves", "99", 0o666)
        for version in (then, OLD):
            assert switch_version(host, version) == ""
            assert host.run(f"{SETUP} version={version}; {SHOW_STATE}").split() == build_expected_state(version)
    assert not interrupted, "the last attempt ran to completion"


def test_node_config_is_not_mistaken_for_packaged_default(host: AgentShell, wording) -> None:
    """Treating the node's file as the vendor's default would drop the operator's settings in the next release."""
    script = f"{SETUP} describe_folders() {{ :; }}; name=elasticsearch.yml; version="
    assert host.run(f"{script}{NEW}; packaged_file") == "example: 1\n"
    assert host.run(f"{script}{OLD}; packaged_file") == wording(name="no packaged file")


def test_revert_requires_backup_and_old_binaries(host: AgentShell, wording) -> None:
    script = f"{SETUP} describe() {{ :; }}; version={OLD}; revertible; preflight"
    assert switch_version(host, NEW) == ""
    assert host.run(script) == wording(name="no backup")
    assert host.run(f"{SETUP} tar -cf $task/$unit/config.tar -T /dev/null; {script}") == ""
    assert host.run(f"{SETUP} rm -r $home/$PREVIOUS; {script}") == wording(name="no old binaries")


def test_corrupt_archive_reports_tar_error_and_changes_nothing(host: AgentShell) -> None:
    printed = host.run(f"{SETUP} version={NEW}; truncate -s 100 $(staged_file tar); archive_install")
    assert "unexpected end of file" in printed
    assert host.run(f"{SETUP} {SHOW_STATE}").split() == build_expected_state(OLD)


@pytest.mark.parametrize("name", ["next-version/lib/own.jar", "previous-version/config/elasticsearch.yml"])
def test_operator_directory_with_reserved_name_is_not_overwritten(host: AgentShell, name: str, wording) -> None:
    file = host.write(f"engine/{name}", "own")
    assert switch_version(host, NEW) == wording
    assert file.exists()


def test_deleting_release_preserves_unrelated_files(host: AgentShell) -> None:
    host.write("new/elasticsearch/backups/index-0", "snapshot")
    assert host.run(f"{SETUP} delete_release $HOST/new/elasticsearch; cd $HOST/new; find . -type f").split() == [
        "./elasticsearch.leftover/backups/index-0"
    ]
