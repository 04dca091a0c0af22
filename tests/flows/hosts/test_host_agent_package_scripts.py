"""Tests for how the host agent prepares for Elasticsearch package scripts and undoes their side effects."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

# The test's user stands in for root, except in `shared`.
SETUP = """
kind='deb elasticsearch' format=deb product=elasticsearch package=elasticsearch version=8.19.0 prefix=ES unit=es.service
home=$HOST/engine conf=$HOST/config key=task-1 task=$STATE/tasks/task-1 MAP_COUNT=$HOST/map_count
mkdir -p $task/$unit
root_only() { test "$1" != "$HOST/shared"; }
"""
KEYSTORE = "1234\x16elasticsearch.keystore1234\x00 secrets"  # the zero means that it has no password


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("dpkg-query", "true")
        shell.write("map_count", "262144\n")
        yield shell


@pytest.mark.parametrize(("before", "after"), [("1048576", "1048576"), ("65530", "262144")])
def test_package_cannot_lower_max_map_count(host: AgentShell, before: str, after: str) -> None:
    setting = host.write("map_count", before)
    host.stub_program("dpkg", "echo 262144 >$HOST/map_count")
    host.run(f"{SETUP} run_installer")
    assert setting.read_text().strip() == after


@pytest.mark.parametrize(
    ("version", "directory", "is_passed"),
    [("6.8.23", "jdk", True), ("6.8.23", "shared", False), ("7.17.29", "jdk", False)],
)
def test_java_home_is_passed_only_for_es6_with_root_owned_jdk(
    host: AgentShell, version: str, directory: str, is_passed: bool
) -> None:
    java = host.write(f"{directory}/bin/java", "").parents[1]
    host.stub_program("dpkg", 'echo "$JAVA_HOME"')
    script = f"{SETUP} unset JAVA_HOME; version={version} seen=Environment=JAVA_HOME={java}/; run_installer"
    assert host.run(script).strip() == (str(java) if is_passed else "")


@pytest.mark.parametrize("status", [0, 1])
def test_keystore_is_restored_after_interrupted_installation(host: AgentShell, status: int) -> None:
    keystore = host.write("config/elasticsearch.keystore", KEYSTORE)
    assert host.run(f"{SETUP} hide_keystore") == ""
    assert not keystore.exists()
    host.write("config/elasticsearch.keystore", KEYSTORE.replace("secrets", "created by the package"))
    host.stub_program("dpkg", f"exit {status}")
    host.run(f"{SETUP} replace_package && finish_package")
    assert [file.read_text() for file in keystore.parent.iterdir()] == [KEYSTORE]


def test_agent_converts_keystore_outside_package_directory(host: AgentShell) -> None:
    directory = host.write("config/elasticsearch.keystore", KEYSTORE).parent
    directory.chmod(0o555)
    output = host.run(f"{SETUP} needs_new_keystore && echo converts")
    directory.chmod(0o755)
    assert output == "converts\n"
