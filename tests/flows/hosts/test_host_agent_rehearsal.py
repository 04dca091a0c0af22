"""Tests that a rehearsal uses the systemd unit, environment and permissions that the real node will have."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.systemd import pack_rehearsal_files
from tests.support.fake_hosts.agent_shell import AgentShell, agent_shell

UNIT, DROP_IN = "units/opensearch.service", "units/opensearch.service.d/slow.conf"
GUARD, ENVIRONMENT = "units/opensearch.service.d/shardlift-installs.conf", "default/opensearch"
HERE = f"""
kind='rpm opensearch' format=rpm product=opensearch version=3.4.0 prefix=OPENSEARCH home=/usr/share/opensearch
unit=opensearch.service conf=$HOST/config UNITS=$HOST/units REHEARSAL=$HOST/rehearsal binds=
seen="FragmentPath=$HOST/{UNIT}
DropInPaths=$HOST/{DROP_IN} $HOST/{GUARD}"
"""
# A keystore header, up to the byte that indicates whether it has a password.
KEYSTORE = b"\x3f\xd7\x6c\x17\x13opensearch.keystore\x00\x00\x00\x04"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with agent_shell() as made:
        made.write(UNIT, f"[Unit]\nAfter=x\n[Service]\nUser=old\nEnvironmentFile=-{made.folder}/{ENVIRONMENT}\n")
        made.write(DROP_IN, "[Service]\nTimeoutStartSec=90")
        made.write(GUARD, "[Unit]\nConditionPathExists=!x\n")
        made.write(ENVIRONMENT, "OLD=1\n")
        made.program("rpm", 'cat "$HOST/listed" 2>/dev/null')
        made.program("systemctl", "true")
        made.program("stat", "echo 0 755")  # report every directory as writable only by root
        made.write("config/none", "")
        yield made


def packaged(host: AgentShell, name: str, text: str) -> None:
    """Add a file to the unpacked new package, at the given host path."""
    host.write(f"rehearsal/new{host.folder}/{name}", text)


def service(host: AgentShell) -> list[str]:
    return host.run(f'{HERE} service=$(future_service); use_future_environment; echo "$service"').split()


def test_the_copy_has_the_unit_of_the_new_package_and_the_drop_ins_of_the_host(host: AgentShell) -> None:
    old = f"EnvironmentFile=-{host.folder}/{ENVIRONMENT}"
    assert service(host) == ["User=old", old, "TimeoutStartSec=90"]
    packaged(host, UNIT, "[Service]\nProtectSystem=full\n[Install]\nWantedBy=x\n")
    assert service(host) == ["ProtectSystem=full", "TimeoutStartSec=90"]


def test_a_unit_that_people_have_edited_stays_if_the_package_keeps_it(host: AgentShell) -> None:
    packaged(host, UNIT, "[Service]\nUser=new\n")
    host.write("listed", f"{host.folder}/{UNIT} {'0' * 64} c\n")
    assert service(host)[0] == "User=old"


def test_the_copy_has_the_environment_of_the_new_package(host: AgentShell) -> None:
    packaged(host, ENVIRONMENT, "NEW=1\n")
    assert service(host)[1] == f"EnvironmentFile=-{host.folder}/rehearsal/new{host.folder}/{ENVIRONMENT}"


@pytest.mark.parametrize(("password", "mode", "closes"), [(1, 0o555, True), (0, 0o555, False), (1, 0o755, False)])
def test_a_keystore_with_a_password_stays_as_old_as_on_the_host(
    host: AgentShell, password: int, mode: int, *, closes: bool
) -> None:
    """A package upgrades only keystores that have no password.

    Otherwise the node upgrades the keystore, which requires write access to the directory.
    """
    keystore = host.write("config/opensearch.keystore", "")
    keystore.write_bytes(KEYSTORE + bytes([password]))
    keystore.parent.chmod(mode)
    printed = host.run(f"{HERE} close_configuration")
    assert ("keystore upgrade" in printed, "chmod a-w" in printed) == (closes, closes)
    keystore.parent.chmod(0o755)


def test_a_folder_that_the_new_unit_closes_is_closed_for_the_copy(host: AgentShell) -> None:
    host.write("rehearsal/readonly", f"{host.folder}/config\n")
    assert host.run(f"{HERE} close_configuration") == f"chmod a-w {host.folder}/config\n"


def run_start_script(host: AgentShell, environment: str) -> str:
    """Return the JVM options of a rehearsal whose start script sources the environment file, as in a package."""
    original = host.write(ENVIRONMENT, environment)
    prepare = f"{HERE} ENVIRONMENT_DIRECTORIES=$HOST/default heap_mib=512; mkdir -p $REHEARSAL;"
    host.program("chown", "true")
    binds = host.run(
        f"{prepare} service=$(future_service); use_future_environment; bind_environment_files; echo $binds"
    )
    (visible,) = [bind.partition(":")[0] for bind in binds.split() if bind.endswith(f":{original}")] or [str(original)]
    assert original.read_text() == environment
    return host.run(f"{prepare} {{ small_java; echo '. {visible}; printenv OPENSEARCH_JAVA_OPTS'; }} | bash -e")


@pytest.mark.parametrize(
    ("environment", "own"),
    [
        ("#OPENSEARCH_JAVA_OPTS=", []),
        ("OPENSEARCH_JAVA_OPTS=-Dlog4j2.formatMsgNoLookups=true", ["-Dlog4j2.formatMsgNoLookups=true"]),
        ('OPENSEARCH_JAVA_OPTS="-Xms31g -Xmx31g"\n', ["-Xms31g", "-Xmx31g"]),
        ('export OPENSEARCH_JAVA_OPTS="$OPENSEARCH_JAVA_OPTS -Xmx31g"\n', ["-Xmx31g"]),
    ],
)
def test_the_environment_file_cannot_cancel_the_small_heap(host: AgentShell, environment: str, own: list[str]) -> None:
    assert run_start_script(host, environment).split()[:-2] == [*own, "-Xms512m", "-Xmx512m", "-XX:-AlwaysPreTouch"]


@pytest.mark.parametrize("source", ["new", "restored"])
def test_the_small_heap_follows_the_file_that_an_upgrade_or_rollback_installs(host: AgentShell, source: str) -> None:
    host.write(f"rehearsal/{source}{host.folder}/{ENVIRONMENT}", "OPENSEARCH_JAVA_OPTS=-Xmx9g\n")
    assert run_start_script(host, "OPENSEARCH_JAVA_OPTS=-Xmx8g\n").startswith("-Xmx9g -Xms512m -Xmx512m")


def test_the_environment_file_cannot_redirect_the_copy_to_other_settings(host: AgentShell) -> None:
    assert "-Xmx512m" in run_start_script(host, f"OPENSEARCH_PATH_CONF={host.folder}/config/\n")
    output = run_start_script(host, "export OPENSEARCH_PATH_CONF=/etc\n")
    assert f"sets OPENSEARCH_PATH_CONF to /etc, but the unit has {host.folder}/config" in output
    assert "-Xmx" not in output


def test_a_temporary_directory_that_only_the_start_script_sets_is_replaced_too(host: AgentShell) -> None:
    host.write("jna/file", "")
    host.write(ENVIRONMENT, f'export OPENSEARCH_JAVA_OPTS="-Xmx1g -Djna.tmpdir={host.folder}/jna"\n')
    assert host.run(f"{HERE} ENVIRONMENT_DIRECTORIES=$HOST/default; temporary_directories") == f"{host.folder}/jna\n"


@pytest.mark.parametrize(
    ("overrides", "options"),
    [
        ({"a.size": "16mb", "a.size.max_headroom": "-1", "b": "$(id)"}, "-Ea.size=16mb -Ea.size.max_headroom=-1"),
        ({}, ""),
        (None, "-Enode.search.cache.size=1gb"),  # as sent by an earlier release
    ],
)
def test_the_copy_gets_the_settings_that_shardlift_sends(
    host: AgentShell, overrides: dict[str, str] | None, options: str
) -> None:
    host.write("config/opensearch.yml", "node.search.cache.size: 2tb\n")
    host.write("rehearsal/replacements.tar", "").write_bytes(pack_rehearsal_files({}, overrides))
    assert f'set -- "$@" {options}\n' in host.run(f"{HERE} data=/data folders=/data heap_mib=512; copied_node")
