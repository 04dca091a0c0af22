"""Tests for the host agent's report on whether an engine can start again, and how certain that is."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from shardlift.hosts.agent.systemd import HostAgent
from shardlift.model import HostReport
from shardlift.model.host_report import PasswordSource
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell
from tests.support.fake_hosts.scripted_host import make_host_with_agent

pytestmark = pytest.mark.slow

VARIABLE = "OPENSEARCH_KEYSTORE_PASSPHRASE_FILE"
# A fake systemctl with the vendor's unit. `show` prints only the requested properties. The `own` file holds the
# properties of a drop-in.
SYSTEMCTL = r"""
case $1 in
show-environment) cat "$HOST/manager" ;;
show)
    printf '%s\n' LoadState=loaded UnitFileState=enabled User=root Group=root StandardInput=null \
        'Requires=system.slice sysinit.target' Wants=network-online.target SupplementaryGroups= \
        "ExecStart={ path=$HOST/engine/bin/systemd-entrypoint ; }" "Environment=OPENSEARCH_PATH_CONF=$HOST/config" \
        'ExecStartPre={ path=/bin/mkdir ; argv[]=/bin/mkdir -p /dev/shm/performanceanalyzer ; }' \
        "EnvironmentFiles=$HOST/default (ignore_errors=yes)" "EnvironmentFiles=$HOST/none (ignore_errors=yes)" |
        cat - "$HOST/own" | grep -E "^($(echo "$3" | tr , '|'))=" || true
    ;;
esac
"""


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("systemctl", SYSTEMCTL)
        shell.stub_program("dpkg-query", "false")
        shell.stub_program("stat", 'cat "$HOST/file-system"')
        for manager in ("apt-get", "apt-cache", "dnf"):
            shell.stub_program(manager, ': >"$HOST/asked-a-source"')
        for name in ("engine/bin/opensearch", "engine/lib/opensearch-2.19.4.jar", "config/opensearch.yml"):
            shell.write(name, "")
        for name in ("manager", "own", "default", "systemd/system/none"):
            shell.write(name, "")
        shell.write("file-system", "xfs\n")
        shell.write("secret", "secret\n")
        shell.write("config/opensearch.keystore", "1234\x13opensearch.keystore1234\x01")
        yield shell


async def fetch_host_report(host: AgentShell) -> HostReport:
    output = host.run("unit=opensearch.service UNITS=$HOST/systemd/system CRON=$HOST/none CONFIGURED=$CRON; startable")
    assert "hunter2" not in output
    return await HostAgent(make_host_with_agent(startable=output)).inspect_startup("opensearch.service")


async def test_startup_check_does_not_query_package_repositories(host: AgentShell) -> None:
    result = await fetch_host_report(host)
    assert (result.keystore, result.enabled, result.password) == (
        "password",
        True,
        PasswordSource(has_vendor_command=True),
    )
    assert not (host.directory / "asked-a-source").exists()


@pytest.mark.parametrize(("where", "named_by"), [("default", "unit"), ("manager", "manager")])
async def test_keystore_password_file_is_detected(host: AgentShell, where: str, named_by: str) -> None:
    file = host.directory / "secret"
    host.write(where, f"{VARIABLE}={file}\n")
    assert (await fetch_host_report(host)).password == PasswordSource(named_by, str(file), has_vendor_command=True)
    host.write("file-system", "tmpfs\n")
    assert (await fetch_host_report(host)).password.volatile
    file.unlink()
    assert (await fetch_host_report(host)).password == PasswordSource(
        named_by, str(file), missing=True, has_vendor_command=True
    )


async def test_systemd_default_environment_counts_as_unit_environment(host: AgentShell) -> None:
    host.write("manager", f"{VARIABLE}={host.directory}/secret\n")
    host.write("systemd/system.conf", f"DefaultEnvironment={VARIABLE}={host.directory}/secret\n")
    assert (await fetch_host_report(host)).password.configured_by == "unit"


async def test_keystore_password_is_not_included_in_report(host: AgentShell) -> None:
    host.write("default", "KEYSTORE_PASSWORD=hunter2\n")
    assert (await fetch_host_report(host)).password == PasswordSource("unit", has_vendor_command=True)


@pytest.mark.parametrize(
    "own",
    [
        "ExecStartPre={ path=/usr/local/bin/fetch-secret ; }",
        "Requires=fetch-secret.service",
        "StandardInput=file",
        "SupplementaryGroups=secrets",
        f'Environment="{VARIABLE}=/etc/my secret"',
    ],
)
async def test_keystore_password_source_is_uncertain_with_custom_systemd_unit(host: AgentShell, own: str) -> None:
    host.write("own", f"{own}\n")
    assert not (await fetch_host_report(host)).password.has_vendor_command


async def test_keystore_password_source_is_uncertain_with_unreadable_env_file(host: AgentShell) -> None:
    host.write("default", f"{VARIABLE}={host.directory}/secret\n", 0o000)
    assert not (await fetch_host_report(host)).password.has_vendor_command


@pytest.mark.parametrize(
    ("started_s", "names"),
    [
        (3600, []),
        (-60, ["opensearch.yml", "default"]),
        (-3600, ["opensearch.keystore", "opensearch.yml", "default"]),
    ],
    ids=["started since", "the start has written the keystore", "edited since"],
)
async def test_files_modified_since_last_start_are_reported(host: AgentShell, started_s: int, names: list[str]) -> None:
    started = time.strftime("%a %F %T UTC", time.gmtime(time.time() + started_s))
    host.write("own", f"ExecMainStartTimestamp={started}\n")
    host.write("config/jvm.options.dpkg-dist", "")
    assert [Path(file).name for file in (await fetch_host_report(host)).files_changed_since_start] == names


@pytest.fixture
def certified(host: AgentShell) -> AgentShell:
    make = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=h1 "
        "-keyout key -out transport.crt "
        "&& openssl pkcs12 -export -in transport.crt -inkey key -passout pass:secret -out http.p12 && chmod 644 *"
    )
    subprocess.run(["sh", "-c", make], cwd=host.directory / "config", check=True, capture_output=True)
    host.write("config/opensearch.yml", "http.keystore: http.p12\ntransport.certificate: transport.crt\n")
    host.stub_program("openssl", 'exec setsid -w /usr/bin/openssl "$@"')  # no terminal, as over SSH
    return host


async def test_certificates_after_pkcs12_file_are_still_inspected(certified: AgentShell) -> None:
    ends = {Path(file).name: end_s is not None for file, end_s in (await fetch_host_report(certified)).certificates}
    assert ends == {"http.p12": False, "transport.crt": True}


_BOTH_VARIABLES = "JAVA_HOME=/a\nOPENSEARCH_JAVA_HOME=/b\n"


def inspect_with_variables(host: AgentShell, variables: str) -> str:
    host.write("default", variables)
    return host.run("unit=opensearch.service UNITS=$HOST/systemd/system CRON=$HOST/none CONFIGURED=$CRON; inspect")


async def test_jvm_of_each_variable_is_reported(host: AgentShell) -> None:
    output = inspect_with_variables(host, _BOTH_VARIABLES)
    jvms = (await HostAgent(make_host_with_agent(startable=output)).inspect_startup("opensearch.service")).jvms
    assert (jvms.java_home.path, jvms.engine_variable.path) == ("/a/bin/java", "/b/bin/java")
