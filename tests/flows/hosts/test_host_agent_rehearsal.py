"""Tests that a rehearsal uses the systemd unit, environment and permissions that the real node will have."""

from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.archives import SandboxSettings, pack_rehearsal_files
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

UNIT, DROP_IN = "units/opensearch.service", "units/opensearch.service.d/slow.conf"
GUARD, ENVIRONMENT = "units/opensearch.service.d/shardlift-installs.conf", "default/opensearch"
SETUP = f"""
kind='rpm opensearch' format=rpm product=opensearch version=3.4.0 prefix=OPENSEARCH home=/usr/share/opensearch
unit=opensearch.service conf=$HOST/config UNITS=$HOST/units REHEARSAL=$HOST/rehearsal binds=
seen="FragmentPath=$HOST/{UNIT}
DropInPaths=$HOST/{DROP_IN} $HOST/{GUARD}"
"""
# A keystore header, up to the byte that indicates whether it has a password.
KEYSTORE = b"\x3f\xd7\x6c\x17\x13opensearch.keystore\x00\x00\x00\x04"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.write(UNIT, f"[Unit]\nAfter=x\n[Service]\nUser=old\nEnvironmentFile=-{shell.directory}/{ENVIRONMENT}\n")
        shell.write(DROP_IN, "[Service]\nTimeoutStartSec=90")
        shell.write(GUARD, "[Unit]\nConditionPathExists=!x\n")
        shell.write(ENVIRONMENT, "OLD=1\n")
        shell.stub_program("rpm", 'cat "$HOST/listed" 2>/dev/null')
        shell.stub_program("systemctl", "true")
        shell.stub_program("stat", "echo 0 755")  # report every directory as writable only by root
        shell.write("config/none", "")
        yield shell


def add_packaged_file(host: AgentShell, name: str, text: str) -> None:
    """Add a file to the unpacked new package, at the given host path."""
    host.write(f"rehearsal/new{host.directory}/{name}", text)


def read_rehearsal_service(host: AgentShell) -> list[str]:
    return host.run(f'{SETUP} service=$(future_service); use_future_environment; echo "$service"').split()


def test_rehearsal_uses_new_unit_file_with_host_drop_ins(host: AgentShell) -> None:
    old = f"EnvironmentFile=-{host.directory}/{ENVIRONMENT}"
    assert read_rehearsal_service(host) == ["User=old", old, "TimeoutStartSec=90"]
    add_packaged_file(host, UNIT, "[Service]\nProtectSystem=full\n[Install]\nWantedBy=x\n")
    assert read_rehearsal_service(host) == ["ProtectSystem=full", "TimeoutStartSec=90"]


def test_rehearsal_uses_edited_unit_file_if_package_preserves_it(host: AgentShell) -> None:
    add_packaged_file(host, UNIT, "[Service]\nUser=new\n")
    host.write("listed", f"{host.directory}/{UNIT} {'0' * 64} c\n")
    assert read_rehearsal_service(host)[0] == "User=old"


def test_rehearsal_uses_environment_file_of_new_package(host: AgentShell) -> None:
    add_packaged_file(host, ENVIRONMENT, "NEW=1\n")
    assert (
        read_rehearsal_service(host)[1]
        == f"EnvironmentFile=-{host.directory}/rehearsal/new{host.directory}/{ENVIRONMENT}"
    )


@pytest.mark.parametrize(("password", "mode", "closes"), [(1, 0o555, True), (0, 0o555, False), (1, 0o755, False)])
def test_rehearsal_keeps_password_protected_keystore_read_only(
    host: AgentShell, password: int, mode: int, *, closes: bool
) -> None:
    """A package upgrades only keystores that have no password.

    Otherwise the node upgrades the keystore, which requires write access to the directory.
    """
    keystore = host.write("config/opensearch.keystore", "")
    keystore.write_bytes(KEYSTORE + bytes([password]))
    keystore.parent.chmod(mode)
    printed = host.run(f"{SETUP} close_configuration")
    assert ("keystore upgrade" in printed, "chmod a-w" in printed) == (closes, closes)
    keystore.parent.chmod(0o755)


def test_rehearsal_respects_read_only_paths_of_new_unit(host: AgentShell) -> None:
    host.write("rehearsal/readonly", f"{host.directory}/config\n")
    assert host.run(f"{SETUP} close_configuration") == f"chmod a-w {host.directory}/config\n"


def run_start_script(host: AgentShell, environment: str) -> str:
    """Return the JVM options of a rehearsal whose start script sources the environment file, as in a package."""
    original = host.write(ENVIRONMENT, environment)
    prepare = f"{SETUP} ENVIRONMENT_DIRECTORIES=$HOST/default heap_mib=512; mkdir -p $REHEARSAL;"
    host.stub_program("chown", "true")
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
def test_environment_file_cannot_override_rehearsal_heap_size(
    host: AgentShell, environment: str, own: list[str]
) -> None:
    assert run_start_script(host, environment).split()[:-2] == [*own, "-Xms512m", "-Xmx512m", "-XX:-AlwaysPreTouch"]


@pytest.mark.parametrize("source", ["new", "restored"])
def test_heap_override_applies_to_new_or_restored_environment_file(host: AgentShell, source: str) -> None:
    host.write(f"rehearsal/{source}{host.directory}/{ENVIRONMENT}", "OPENSEARCH_JAVA_OPTS=-Xmx9g\n")
    assert run_start_script(host, "OPENSEARCH_JAVA_OPTS=-Xmx8g\n").startswith("-Xmx9g -Xms512m -Xmx512m")


@pytest.mark.slow
def test_environment_file_cannot_change_rehearsal_config_path(host: AgentShell, wording) -> None:
    assert "-Xmx512m" in run_start_script(host, f"OPENSEARCH_PATH_CONF={host.directory}/config/\n")
    output = run_start_script(host, "export OPENSEARCH_PATH_CONF=/etc\n")
    assert output == wording
    assert "OPENSEARCH_PATH_CONF" in output
    assert "-Xmx" not in output


def test_temporary_directory_set_by_start_script_is_detected(host: AgentShell) -> None:
    host.write("jna/file", "")
    host.write(ENVIRONMENT, f'export OPENSEARCH_JAVA_OPTS="-Xmx1g -Djna.tmpdir={host.directory}/jna"\n')
    assert (
        host.run(f"{SETUP} ENVIRONMENT_DIRECTORIES=$HOST/default; temporary_directories") == f"{host.directory}/jna\n"
    )


@pytest.mark.parametrize(
    ("overrides", "options"),
    [
        ({"a.size": "16mb", "a.size.max_headroom": "-1", "b": "$(id)"}, "-Ea.size=16mb -Ea.size.max_headroom=-1"),
        ({}, ""),
        (None, "-Enode.search.cache.size=1gb"),  # as sent by an earlier release
    ],
)
def test_rehearsal_applies_setting_overrides(host: AgentShell, overrides: dict[str, str] | None, options: str) -> None:
    host.write("config/opensearch.yml", "node.search.cache.size: 2tb\n")
    settings = None if overrides is None else SandboxSettings(overrides)
    host.write("rehearsal/replacements.tar", "").write_bytes(pack_rehearsal_files({}, settings))
    assert f'set -- "$@" {options}\n' in host.run(f"{SETUP} data=/data folders=/data heap_mib=512; copied_node")
