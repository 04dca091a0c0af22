"""Tests for the agent's flushes and records, and for its report of a full disk."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

FULL_DF = "echo 'Filesystem 1024-blocks Used Available Capacity Mounted on'; echo '/dev/loop0 90000 90000 0 100% /var'"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("sync", 'printf "%s\\n" "${@:-everything}" >>"$HOST/flushed"')
        yield shell


def list_flushed(host: AgentShell) -> set[str]:
    return {
        str(Path(line).relative_to(host.directory)) for line in (host.directory / "flushed").read_text().splitlines()
    }


def test_tree_is_flushed_with_its_entry_but_without_link_targets(host: AgentShell) -> None:
    host.write("plugins/icu/a b.jar", "x")
    host.write("data/segment", "x")
    assert host.run("ln -s $HOST/data $HOST/plugins/icu/link; flush_trees $HOST/plugins/icu $HOST/plugins/absent") == ""
    assert list_flushed(host) == {"plugins", "plugins/icu", "plugins/icu/a b.jar"}


def test_new_directories_are_flushed_with_their_entries(host: AgentShell) -> None:
    assert host.run("make_directory $HOST/a/b") == ""
    assert list_flushed(host) == {".", "a", "a/b"}


def test_record_keeps_its_content_if_the_flush_fails(host: AgentShell) -> None:
    record = host.write("version", "2.19.4\n")
    host.stub_program("sync", "false")
    assert "cannot write" in host.run("write_record $HOST/version 3.4.0")
    assert record.read_text() == "2.19.4\n"


def test_empty_record_is_damaged_and_absent_one_is_not(host: AgentShell) -> None:
    host.write("version", "")
    assert "is damaged" in host.run("read_record $HOST/version")
    assert host.run("read_record $HOST/absent") == ""


def test_any_failure_names_a_full_disk(host: AgentShell) -> None:
    host.stub_program("df", FULL_DF)
    assert "the disk at /var is full: cannot save" in host.run("task=$STATE/tasks/t; fail 'cannot save' retry")


def test_invalid_argument_is_not_blamed_on_a_full_disk(host: AgentShell) -> None:
    host.stub_program("df", FULL_DF)
    assert "full" not in host.run("valid_key /")
