"""The rehearsal gives the copy of a node the unit, the environment and the rights that the node itself will have."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.hosts.agent_shell import AgentShell, agent_shell

UNIT, DROP_IN = "units/opensearch.service", "units/opensearch.service.d/slow.conf"
GUARD, ENVIRONMENT = "units/opensearch.service.d/shardlift-installs.conf", "default/opensearch"
HERE = f"""
kind='rpm opensearch' format=rpm product=opensearch version=3.4.0 prefix=OPENSEARCH home=/usr/share/opensearch
unit=opensearch.service conf=$HOST/config UNITS=$HOST/units REHEARSAL=$HOST/rehearsal binds=
seen="FragmentPath=$HOST/{UNIT}
DropInPaths=$HOST/{DROP_IN} $HOST/{GUARD}"
"""
# The header of a keystore, and whether it has a password.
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
        made.program("stat", "echo 0 755")  # only root can change each folder
        made.write("config/none", "")
        yield made


def packaged(host: AgentShell, name: str, text: str) -> None:
    """Let the new package bring this file of the host."""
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
    """A package renews only a keystore without one. Then the node does it, if it may write to the folder."""
    keystore = host.write("config/opensearch.keystore", "")
    keystore.write_bytes(KEYSTORE + bytes([password]))
    keystore.parent.chmod(mode)
    printed = host.run(f"{HERE} close_configuration")
    assert ("keystore upgrade" in printed, "chmod a-w" in printed) == (closes, closes)
    keystore.parent.chmod(0o755)


def test_a_folder_that_the_new_unit_closes_is_closed_for_the_copy(host: AgentShell) -> None:
    host.write("rehearsal/readonly", f"{host.folder}/config\n")
    assert host.run(f"{HERE} close_configuration") == f"chmod a-w {host.folder}/config\n"
