"""Tests of the SSH transport on real hosts: reboots, power loss, changed host keys and sudo."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.protocol import CompletedCommand, Host, HostUnreachableError
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import SshAccess
from tests.support.real_hosts.rack import Rack

TIMEOUT_S = 120.0
Connect = Callable[..., Host]


@pytest.fixture
async def connect(rack: Rack) -> AsyncIterator[Connect]:
    """A factory that opens a separate SSH connection to a host. Keyword arguments are passed to `SshAccess`."""
    opened: list[SshHosts] = []

    def connect(name: str, **login: str) -> Host:
        if name not in rack.list_running_hosts():  # an earlier test may have used fewer hosts
            rack.boot(name)
        opened.append(SshHosts(SshAccess(**login), config=str(rack.home / "ssh_config")))
        return opened[-1].get_host(name)

    yield connect
    for hosts in opened:
        await hosts.close()


async def start_long_command(host: Host) -> asyncio.Task[CompletedCommand]:
    """Start a long-running command, and wait until it is running."""
    command = asyncio.create_task(host.run(["sh", "-c", "touch /tmp/begun; sleep 1000"], timeout_s=TIMEOUT_S))
    while (await host.run(["rm", "/tmp/begun"], timeout_s=TIMEOUT_S)).code:  # noqa: ASYNC110  (another machine)
        await asyncio.sleep(0.1)
    return command


async def wait_for_reboot(host: Host) -> None:
    """Wait until the host is reachable and the marker file /run/before is gone."""
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            with suppress(HostUnreachableError):
                if (await host.run(["test", "-e", "/run/before"], timeout_s=TIMEOUT_S)).code:
                    return
            await asyncio.sleep(0.5)


async def test_reboot_during_command_raises_host_unreachable(connect: Connect) -> None:
    host = connect("h1")
    assert (await host.run_as_root(["touch", "/run/before"], timeout_s=TIMEOUT_S)).code == 0
    command = await start_long_command(host)
    with suppress(HostUnreachableError):  # the host may go down before this command returns
        await host.run_as_root(["systemctl", "reboot", "--no-block"], timeout_s=TIMEOUT_S)
    with pytest.raises(HostUnreachableError):
        await command
    await wait_for_reboot(host)


async def test_power_loss_is_detected_and_connection_recovers(connect: Connect, rack: Rack) -> None:
    host = connect("h2")
    command = await start_long_command(host)
    try:
        rack.kill("h2")
        with pytest.raises(HostUnreachableError, match=r"h2 .* keepalive"):
            await command
        with pytest.raises(HostUnreachableError, match="cannot reach h2"):
            await host.run(["true"], timeout_s=TIMEOUT_S)
    finally:
        rack.boot("h2")
    assert (await host.run(["hostname"], timeout_s=TIMEOUT_S)).stdout == b"h2\n"


async def test_changed_host_key_blocks_new_connections(connect: Connect) -> None:
    before = connect("h3")
    key, old = "/etc/ssh/ssh_host_ed25519_key", "/root/old_key"
    change = f"cp -p {key} {old} && rm {key} && ssh-keygen -q -t ed25519 -N '' -f {key} && systemctl restart ssh"
    try:
        assert (await before.run_as_root(["sh", "-c", change], timeout_s=TIMEOUT_S)).code == 0
        with pytest.raises(DriverError, match="h3") as raised:
            await connect("h3").run(["true"], timeout_s=TIMEOUT_S)
        assert "`ssh-keygen -R 10.77.0.13 -f " in str(raised.value.remedy)
    finally:
        restore = f"mv {old} {key} && ssh-keygen -y -f {key} >{key}.pub && systemctl restart ssh"
        assert (await before.run_as_root(["sh", "-c", restore], timeout_s=TIMEOUT_S)).code == 0
    assert (await connect("h3").run(["true"], timeout_s=TIMEOUT_S)).code == 0


async def test_sudo_accepts_correct_password_and_reports_wrong_or_missing_one(connect: Connect, wording) -> None:
    host = connect("h1", user="opw", sudo_password="secret")
    for data in (b"one", b"two\n"):  # with cached credentials, sudo would pass the password on as input
        assert (await host.run_as_root(["tee", "/root/file"], stdin=data, timeout_s=TIMEOUT_S)).stdout == data
    with pytest.raises(DriverError) as error:
        await connect("h1", user="opw", sudo_password="wrong").run_as_root(["true"], timeout_s=TIMEOUT_S)
    assert error.value.message == wording
    with pytest.raises(DriverError) as error:
        await connect("h1", user="opw").run_as_root(["true"], timeout_s=TIMEOUT_S)
    assert error.value.message == wording
