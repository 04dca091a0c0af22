"""Tests that a sandbox's configuration is as readable as the node's, and that preparing it changes no live file."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from shardlift.hosts.agent.archives import build_tar_archive
from shardlift.hosts.compose.helper import build_agent_command
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

_SETUP = """
conf=$HOST/config REHEARSAL=$HOST/rehearsal
installation() { cat "$HOST/listed" 2>/dev/null; }
"""
_COPY = "rehearsal/config"
_USERS = "opensearch-security/internal_users.yml"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.write("config/opensearch.yml", "")
        shell.write("rehearsal/replacements.tar", "")
        shell.stub_program("chown", "true")
        yield shell
        shell.run("chmod -R u+rwX $HOST")


def copy_configuration(host: AgentShell) -> str:
    """Copy the configuration, and return the agent's response."""
    return host.run(f"{_SETUP} mkdir $REHEARSAL/config; copy_configuration 2>/dev/null || echo failed")


def list_unreadable(host: AgentShell, directory: str = _COPY) -> list[str]:
    return host.run(f"find $HOST/{directory} ! -readable -prune -printf '%y %P\\n'").splitlines()


def read_tree(directory: Path) -> dict[str, str]:
    return {str(file.relative_to(directory)): file.read_text() for file in directory.rglob("*") if file.is_file()}


@pytest.mark.parametrize("name", ["opensearch.keystore", "jvm.options.d/my heap.options"])
def test_unreadable_file_is_unreadable_in_the_copy(host: AgentShell, name: str) -> None:
    host.write(f"config/{name}", "secret", 0)
    assert copy_configuration(host) == ""
    assert list_unreadable(host) == [f"f {name}"]


@pytest.mark.parametrize("mode", [0o000, 0o400])
def test_inaccessible_directory_is_unreadable_in_the_copy(host: AgentShell, mode: int) -> None:
    host.write("config/certs/node.key", "secret").parent.chmod(mode)
    assert copy_configuration(host) == ""
    assert list_unreadable(host) == ["d certs"]


def test_unreadable_file_in_read_only_directory_is_mirrored(host: AgentShell) -> None:
    host.write("config/certs/node.key", "secret", 0).parent.chmod(0o500)
    copy_configuration(host)
    assert list_unreadable(host) == ["f certs/node.key"]


def test_directory_that_cannot_be_listed_makes_the_copy_incomplete(host: AgentShell) -> None:
    """The node can open the files in it by name, but the copy cannot get them."""
    host.write("config/certs/node.key", "secret").parent.chmod(0o100)
    assert copy_configuration(host).startswith(
        f"incomplete\tthe copy lacks the files in {host.directory}/config/certs,"
    )


def test_default_of_new_package_does_not_replace_an_unreadable_file(host: AgentShell) -> None:
    host.write("config/jvm.options", "-Xmx4g", 0)
    host.write(f"rehearsal/new{host.directory}/config/jvm.options", "-Xmx1g")
    host.write("listed", f"{host.directory}/config/jvm.options {'0' * 32}\n")
    copy_configuration(host)
    assert list_unreadable(host) == ["f jvm.options"]


@pytest.mark.slow
def test_unreadable_file_is_unreadable_in_the_copy_of_a_container(host: AgentShell) -> None:
    host.write("config/opensearch.keystore", "secret", 0)
    host.write("config/certs/node.key", "secret").parent.chmod(0)
    host.write(f"{_COPY}/from-an-earlier-start", "")
    host.write("helper", build_agent_command()[2].replace("REHEARSAL=/sandbox", "REHEARSAL=$HOST/rehearsal"))
    fill = "DATA=$HOST/data CONFIG=$HOST/config sh $HOST/helper fill - no ''"
    assert host.run(f"{fill} && {fill}").split()[::2] == ["heap_mib", "heap_mib"]
    assert sorted(list_unreadable(host)) == ["d certs", "f opensearch.keystore"]


def test_unreadable_metadata_is_unreadable_in_the_copy(host: AgentShell) -> None:
    host.write("data/_state/segments_1", "readable")
    host.write("data/_state/_0.cfs", "unreadable", 0)
    host.run("mkdir $HOST/copy && cd $HOST/copy && copy_metadata $HOST/data")
    assert list_unreadable(host, "copy") == ["f _state/_0.cfs"]


def link_directory(host: AgentShell, name: str, files: dict[str, str]) -> Path:
    """Make a directory of the configuration an absolute link, and return its target."""
    for file, text in files.items():
        host.write(f"live/{file}", text)
    host.run(f"mkdir -p $(dirname $HOST/config/{name}) && ln -s $HOST/live $HOST/config/{name}")
    return host.directory / "live"


@pytest.mark.parametrize("source", ["package", "plugin", "replacement"])
def test_new_file_goes_to_the_copy_instead_of_a_linked_directory(host: AgentShell, source: str) -> None:
    live = link_directory(host, "opensearch-security", {"roles.yml": "mine"})
    if source == "package":
        host.write(f"rehearsal/new{host.directory}/config/{_USERS}", "new")
        host.write("listed", f"{host.directory}/config/{_USERS} {'0' * 32}\n")
    elif source == "plugin":
        host.write(f"rehearsal/plugin-config/{_USERS}", "new")
    else:
        (host.directory / "rehearsal/replacements.tar").write_bytes(build_tar_archive({_USERS: b"new"}))
    copy_configuration(host)
    assert read_tree(live) == {"roles.yml": "mine"}
    assert read_tree(host.directory / _COPY / "opensearch-security") == {
        "roles.yml": "mine",
        "internal_users.yml": "new",
    }


def test_unedited_file_behind_nested_links_is_replaced_only_in_the_copy(host: AgentShell) -> None:
    link_directory(host, "opensearch-security", {"roles.yml": "mine"})
    original = host.write("deeper/tenants.yml", "")
    host.run("ln -s ../deeper $HOST/live/more")
    name = "opensearch-security/more/tenants.yml"
    host.write(f"rehearsal/new{host.directory}/config/{name}", "new")
    host.write("listed", f"{host.directory}/config/{name} d41d8cd98f00b204e9800998ecf8427e\n")  # of an empty file
    copy_configuration(host)
    assert original.read_text() == ""
    assert (host.directory / _COPY / name).read_text() == "new"


def test_jvm_log_of_a_linked_directory_is_redirected_only_in_the_copy(host: AgentShell) -> None:
    options = "-Xlog:gc:file=/var/log/opensearch/gc.log\n"
    live = link_directory(host, "jvm.options.d", {"gc.options": options})
    copy_configuration(host)
    assert read_tree(live) == {"gc.options": options}
    assert read_tree(host.directory / _COPY / "jvm.options.d") == {"gc.options": "-Xlog:gc:file=/tmp/gc.log\n"}
