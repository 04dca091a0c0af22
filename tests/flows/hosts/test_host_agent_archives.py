"""Tests for default archive installations, whose configuration and data stay in the engine's directory."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, agent_shell

OLD, NEW = "8.19.0", "9.2.4"
HERE = """
kind='archive ' product=elasticsearch package=elasticsearch prefix=ES unit=es.service format=archive
home=$HOST/engine conf=$home/config key=task-1 task=$STATE/tasks/task-1 user=$(id -un) group=$(id -gn)
mkdir -p $task/$unit; test -e $task/$unit/plugins || : >$task/$unit/plugins
as_engine() { "$@"; }
"""
SHOW = "cd $home && cat bin/elasticsearch && ls lib && cat config/elasticsearch.yml data/books; package_state"
# A fake `mv` that fails from its nth call onward, to simulate a power failure.
MOVES = 'left=$(cat "$HOST/moves"); test "$left" -gt 0 || exit 1; echo $((left - 1)) >"$HOST/moves"; exec /bin/mv "$@"'


def state(version: str) -> list[str]:
    return [version, f"elasticsearch-{version}.jar", "mine:", "true", "all", "installed"]


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with agent_shell() as made:
        made.program("sync", "true")
        for top, version in (("engine", OLD), ("new/elasticsearch", NEW)):
            made.write(f"{top}/bin/elasticsearch", f"{version}\n")
            made.write(f"{top}/lib/elasticsearch-{version}.jar", "")
            made.write(f"{top}/config/elasticsearch.yml", "mine: true\n" if version == OLD else "example: 1\n")
            made.write(f"{top}/plugins/.keep", "")
        made.write("engine/data/books", "all\n")
        made.write("moves", "99")
        made.run(
            f"{HERE} mkdir -p $PACKAGES; tar -C $HOST/new -czf $PACKAGES/elasticsearch-{NEW}.tar elasticsearch\n"
            f"echo {OLD} >$task/$unit/version; echo $home >$task/$unit/engine"
        )
        yield made


def switch(host: AgentShell, version: str) -> str:
    return host.run(
        f"{HERE} version={version}; archive_preflight; archive_{'restore' if version == OLD else 'install'}"
    )


def test_the_programs_change_and_the_files_of_the_node_stay(host: AgentShell) -> None:
    for version in (NEW, NEW, OLD, NEW):  # includes a revert and a second attempt
        assert switch(host, version) == ""
        assert host.run(f"{HERE} version={version}; {SHOW}").split() == state(version)


@pytest.mark.parametrize("then", [NEW, OLD])
def test_an_interruption_at_any_point_harms_nothing(host: AgentShell, then: str) -> None:
    """An interruption can leave even the engine's executable missing, which is the first file that is checked.

    The node must not start until the installation is complete.
    """
    host.program("mv", MOVES)
    for moves in range(8):
        host.write("moves", str(moves), 0o666)
        cut = "try again" in switch(host, NEW)
        assert host.run(f"{HERE} package_state").strip() == ("half-installed" if cut else "installed")
        host.write("moves", "99", 0o666)
        for version in (then, OLD):
            assert switch(host, version) == ""
            assert host.run(f"{HERE} version={version}; {SHOW}").split() == state(version)
    assert not cut, "the last round was long enough for all of it"


def test_the_file_of_the_node_is_not_that_of_the_release(host: AgentShell) -> None:
    """Treating the node's file as the vendor's default would drop the operator's settings in the next release."""
    look = f"{HERE} describe_folders() {{ :; }}; name=elasticsearch.yml; version="
    assert host.run(f"{look}{NEW}; packaged_file") == "example: 1\n"
    assert "this host has no elasticsearch.yml of" in host.run(f"{look}{OLD}; packaged_file")


def test_a_return_needs_the_backup_and_the_old_programs(host: AgentShell) -> None:
    ask = f"{HERE} describe() {{ :; }}; version={OLD}; revertible; preflight"
    assert switch(host, NEW) == ""
    assert "the pre-upgrade backup of es.service is missing" in host.run(ask)
    assert host.run(f"{HERE} : >$task/$unit/config.tar; {ask}") == ""
    assert f"no longer contains the programs of elasticsearch {OLD}" in host.run(f"{HERE} rm -r $home/$PREVIOUS; {ask}")


def test_a_damaged_archive_reports_the_error_of_tar_and_changes_nothing(host: AgentShell) -> None:
    printed = host.run(f"{HERE} version={NEW}; truncate -s 100 $(staged_file tar); archive_install")
    assert "unexpected end of file" in printed
    assert host.run(f"{HERE} {SHOW}").split() == state(OLD)


@pytest.mark.parametrize("name", ["next-version/lib/own.jar", "previous-version/config/elasticsearch.yml"])
def test_a_directory_of_the_operator_is_not_taken_for_ours(host: AgentShell, name: str) -> None:
    own = host.write(f"engine/{name}", "own")
    assert "move it elsewhere" in switch(host, NEW)
    assert own.exists()


def test_deleting_a_release_leaves_the_other_files_in_its_directory(host: AgentShell) -> None:
    host.write("new/elasticsearch/backups/index-0", "snapshot")
    assert host.run(f"{HERE} delete_release $HOST/new/elasticsearch; cd $HOST/new; find . -type f").split() == [
        "./elasticsearch.leftover/backups/index-0"
    ]
