"""Tests for running commands over SSH and reporting each kind of failure, using an in-process SSH server."""

import asyncio
import os
import re
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import asyncssh
import pytest

from shardlift.errors import DriverError
from shardlift.hosts.protocol import Host, HostUnreachableError
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.lease_gate import PauseGate, enable_pausing
from shardlift.model import SshAccess
from tests.support import needs
from tests.support.fake_hosts.ssh_machine import PASSWORD, FakeSshServer
from tests.support.remedies.remedy_parser import extract_shell_commands

TIMEOUT_S = 60.0


class SshEnvironment:
    """Two SSH servers, h1 and bastion, and the client's SSH configuration and keys."""

    def __init__(self, directory: Path) -> None:
        self.config, self.known, self.key = directory / "config", directory / "known_hosts", directory / "id_ed25519"
        self.authorized = directory / "authorized_keys"
        self.host_key = asyncssh.generate_private_key("ssh-ed25519")
        self.h1, self.bastion = (
            FakeSshServer(directory / "h1", "127.0.0.71"),
            FakeSshServer(directory / "bastion", "127.0.0.72"),
        )
        self.open: list[SshHosts] = []

    async def start(self) -> None:
        key = asyncssh.generate_private_key("ssh-ed25519")
        key.write_private_key(self.key)
        key.write_public_key(self.authorized)
        for machine in (self.h1, self.bastion):
            await machine.start(self.authorized, self.host_key)
        self.trust_host_key(self.host_key)
        self.write_config()

    def trust_host_key(self, key: asyncssh.SSHKey) -> None:
        public = key.export_public_key().decode()
        self.known.write_text("".join(f"[{host.address}]:{host.port} {public}" for host in (self.h1, self.bastion)))

    def write_config(self, *more: str) -> None:
        lines = [
            *("Host h1 h2", f"HostName {self.h1.address}", f"Port {self.h1.port}", *more),
            *("Host bastion", f"HostName {self.bastion.address}", f"Port {self.bastion.port}"),
            *("Host *", "User ops", f"IdentityFile {self.key}", f"UserKnownHostsFile {self.known}"),
        ]
        self.config.write_text("\n".join(lines))

    def open_hosts(self, **options: object) -> SshHosts:
        ssh_access = SshAccess(sudo_password=options.pop("password", None))  # type: ignore[arg-type]
        self.open.append(SshHosts(ssh_access, config=str(self.config), **options))  # type: ignore[arg-type]
        return self.open[-1]

    def open_host(self, **options: object) -> Host:
        return self.open_hosts(**options).get_host("h1")


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SshEnvironment]:
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    site = SshEnvironment(tmp_path)
    await site.start()
    yield site
    for hosts in site.open:
        await hosts.close()
    for machine in (site.h1, site.bastion):
        await machine.stop()


async def wait_until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110  (other processes change it)
            await asyncio.sleep(0.01)


async def capture_ssh_error(host: Host, kind: type[DriverError] = DriverError) -> DriverError:
    with pytest.raises(DriverError) as raised:
        await host.run(["true"], timeout_s=TIMEOUT_S)
    assert type(raised.value) is kind
    assert raised.value.remedy
    return raised.value


async def test_run_passes_stdin_and_returns_exit_code_and_output(site: SshEnvironment) -> None:
    host = site.open_host()
    result = await host.run(["sh", "-c", r"cat; printf 'a\377' >&2; exit 7"], stdin=b"\xff\0\n", timeout_s=TIMEOUT_S)
    assert (result.code, result.stdout, result.stderr) == (7, b"\xff\0\n", "a\N{REPLACEMENT CHARACTER}")
    odd = "'; exit 3 $HOME \n*"
    assert (await host.run(["printf", "%s", odd], timeout_s=TIMEOUT_S)).stdout == odd.encode()
    assert (await host.run(["sh", "-c", "kill -9 $$"], timeout_s=TIMEOUT_S)).code == 128 + 9
    assert len(site.h1.connections) == 1


@pytest.mark.parametrize("greeting", [b"Authorized use only: ask ops\n", b"\x1b[H\x1b[2J"])
async def test_login_banner_is_stripped_from_command_output(site: SshEnvironment, greeting: bytes) -> None:
    """The banner would otherwise become the first line of every file that Shardlift reads."""
    site.h1.greeting = greeting
    assert (await site.open_host().run(["echo", "node.name: h1"], timeout_s=TIMEOUT_S)).stdout == b"node.name: h1\n"
    assert (await site.open_host().run_as_root(["cat"], stdin=b"\xff\0", timeout_s=TIMEOUT_S)).stdout == b"\xff\0"


@pytest.mark.slow
async def test_oversized_output_raises_error_instead_of_truncating(site: SshEnvironment, wording) -> None:
    host = site.open_host()
    whole = await host.run(["head", "-c", "4194304", "/dev/zero"], timeout_s=TIMEOUT_S)
    assert len(whole.stdout) == 4 * 2**20
    with pytest.raises(DriverError) as raised:
        await host.run(["head", "-c", "4194305", "/dev/zero"], timeout_s=TIMEOUT_S)
    assert raised.value.message == wording
    assert "4194305" in raised.value.message
    assert not isinstance(raised.value, HostUnreachableError)


@pytest.mark.slow
async def test_concurrent_commands_share_connection_with_limited_sessions(site: SshEnvironment) -> None:
    host = site.open_host()
    results = await asyncio.gather(*(host.run(["echo", str(at)], timeout_s=TIMEOUT_S) for at in range(30)))
    assert [int(result.stdout) for result in results] == list(range(30))
    assert len(site.h1.connections) == 1
    assert 1 < site.h1.running_max <= 8


async def test_lost_connection_raises_unreachable_and_next_command_reconnects(site: SshEnvironment, wording) -> None:
    host = site.open_host()
    running = asyncio.create_task(host.run(["sh", "-c", "echo begun; sleep 100"], timeout_s=TIMEOUT_S))
    await wait_until(lambda: site.h1.running == 1)
    await site.h1.stop()
    with pytest.raises(HostUnreachableError) as lost:
        await running
    assert lost.value.message.partition(":")[0] == wording  # the rest comes from the SSH library
    refused = (await capture_ssh_error(host, HostUnreachableError)).message
    assert re.search(r"cannot reach h1 over SSH at 127\.0\.0\.\d+:\d+: Connection refused", refused), refused
    await site.h1.start(site.authorized, site.host_key)
    assert (await host.run(["echo", "back"], timeout_s=TIMEOUT_S)).stdout == b"back\n"


@pytest.mark.slow
async def test_command_timeout_raises_host_unreachable(site: SshEnvironment, wording) -> None:
    host = site.open_host()
    await host.run(["true"], timeout_s=TIMEOUT_S)
    with pytest.raises(HostUnreachableError) as raised:
        await host.run(["sleep", "100"], timeout_s=0.5)
    assert raised.value.message == wording
    assert "`sleep 100`" in raised.value.message
    assert (await host.run(["true"], timeout_s=TIMEOUT_S)).code == 0


async def test_close_interrupts_running_commands(site: SshEnvironment) -> None:
    hosts = site.open_hosts()
    running = asyncio.create_task(hosts.get_host("h1").run(["sleep", "100"], timeout_s=TIMEOUT_S))
    await wait_until(lambda: site.h1.running == 1)
    await hosts.close()
    with pytest.raises(HostUnreachableError):
        await running


@pytest.mark.slow
async def test_unknown_and_changed_host_keys_have_different_remedies(site: SshEnvironment, wording) -> None:
    site.known.write_text("")
    unknown = await capture_ssh_error(site.open_host())
    fingerprint = site.host_key.get_fingerprint()
    assert unknown.message.replace(fingerprint, "<fingerprint>") == wording(name="unknown")
    assert f"ssh-ed25519 {fingerprint}" in unknown.message
    assert f"`ssh -F {site.config} h1`" in str(unknown.remedy)
    for other in ("ssh-ed25519", "ecdsa-sha2-nistp256", "ssh-rsa"):  # a reinstalled host may use another key type
        site.trust_host_key(asyncssh.generate_private_key(other))
        changed = await capture_ssh_error(site.open_host())
        assert changed.message.replace(fingerprint, "<fingerprint>") == wording(name="changed")
        assert fingerprint in changed.message
        assert f"`ssh-keygen -R '[127.0.0.71]:{site.h1.port}' -f {site.known}`" in str(changed.remedy)
    needs.ssh()
    await asyncio.to_thread(
        subprocess.run, ["/bin/sh", "-ec", extract_shell_commands(str(changed.remedy))[0]], check=True
    )
    assert (await capture_ssh_error(site.open_host())).message == unknown.message
    assert site.bastion.address in site.known.read_text(), "the keys of other hosts are preserved"


async def test_ssh_config_cannot_disable_host_key_checking(site: SshEnvironment, wording) -> None:
    site.write_config("StrictHostKeyChecking no", "UserKnownHostsFile none")
    error = await capture_ssh_error(site.open_host())
    assert error.message.replace(site.host_key.get_fingerprint(), "<fingerprint>") == wording


async def test_error_suggests_keyscan_if_known_hosts_file_is_disabled(
    site: SshEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    site.write_config("StrictHostKeyChecking no", "UserKnownHostsFile /dev/null")
    remedy = str((await capture_ssh_error(site.open_host())).remedy)
    assert f"`ssh-keyscan -p {site.h1.port} 127.0.0.71 >>~/.ssh/known_hosts`" in remedy
    (tmp_path / ".ssh").mkdir()
    site.known.rename(tmp_path / ".ssh" / "known_hosts")
    assert (await site.open_host().run(["true"], timeout_s=TIMEOUT_S)).code == 0


async def test_user_ssh_config_takes_precedence_over_system_config(
    site: SshEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Companies often define known hosts and jump hosts in the system-wide SSH configuration."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "config").write_text("User other\n")
    site.open.append(SshHosts(SshAccess(), system=str(site.config)))
    assert (await site.open[-1].get_host("h1").run(["true"], timeout_s=TIMEOUT_S)).code == 0
    assert site.h1.connections[0].get_extra_info("username") == "other"


async def test_hosts_share_jump_host_connection(site: SshEnvironment) -> None:
    site.write_config("ProxyJump bastion")
    hosts = site.open_hosts()
    results = await asyncio.gather(*(hosts.get_host(name).run(["pwd"], timeout_s=TIMEOUT_S) for name in ("h1", "h2")))
    assert [result.stdout.decode().strip() for result in results] == [str(site.h1.directory)] * 2
    assert (len(site.bastion.connections), len(site.h1.connections)) == (1, 2)


async def test_default_user_ssh_config_is_honored(
    site: SshEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.write_config("IdentityFile ~/.ssh/missing", "RequestTTY force", "SendEnv LANG")
    (tmp_path / ".ssh").mkdir()
    site.config.rename(tmp_path / ".ssh" / "config")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "missing"))
    site.open.append(SshHosts(SshAccess("other")))
    result = await site.open[-1].get_host("h1").run(["sh", "-c", "tty; echo"], timeout_s=TIMEOUT_S)
    assert result.stdout == b"not a tty\n\n"
    assert site.h1.connections[0].get_extra_info("username") == "other"


async def test_invalid_ssh_config_gives_helpful_error(site: SshEnvironment, wording) -> None:
    site.config.write_text("Host *\nProxyJump h1")
    assert (await capture_ssh_error(site.open_host())).message == wording(name="jump loop")
    site.config.write_text("Port no-service")
    assert "line 1: Invalid Port integer value" in (await capture_ssh_error(site.open_host())).message
    site.config.write_text("Port 22 # ours\nPort abc")
    assert f"{site.config} line 2" in (await capture_ssh_error(site.open_host())).message
    site.config.unlink()
    error = await capture_ssh_error(site.open_host())
    assert str(site.config) in error.message
    assert "SHARDLIFT_SSH_CONFIG" in str(error.remedy)


@asynccontextmanager
async def start_ssh_agent(directory: Path, monkeypatch: pytest.MonkeyPatch, key: Path) -> AsyncIterator[None]:
    """Run an SSH agent with the given key loaded. If the key has a passphrase, it must be `open sesame`."""
    askpass, socket = directory / "answer", directory / "agent"
    askpass.write_text("#!/bin/sh\necho open sesame\n")
    askpass.chmod(0o755)
    monkeypatch.setenv("SSH_AUTH_SOCK", str(socket))
    command = ["ssh-agent", "-D", "-a", socket]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as agent:  # noqa: ASYNC220
        try:
            await wait_until(socket.exists)
            env = os.environ | {"SSH_ASKPASS": str(askpass), "SSH_ASKPASS_REQUIRE": "force"}
            subprocess.run(["ssh-add", "-q", key], env=env, check=True, timeout=TIMEOUT_S)  # noqa: ASYNC221
            yield
        finally:
            agent.terminate()


@pytest.mark.slow
async def test_key_with_passphrase_requires_ssh_agent(
    site: SshEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    needs.ssh()
    site.key.unlink()
    make = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "open sesame", "-f", site.key]
    subprocess.run(make, check=True, timeout=TIMEOUT_S)  # noqa: ASYNC221  (does not depend on this event loop)
    locked = await capture_ssh_error(site.open_host())
    assert locked.message == wording
    assert f"`ssh-add {site.key}`" in str(locked.remedy)

    site.authorized.write_text(site.key.with_suffix(".pub").read_text())
    await site.h1.stop()
    await site.h1.start(site.authorized, site.host_key)
    async with start_ssh_agent(tmp_path, monkeypatch, site.key):
        assert (await site.open_host().run(["true"], timeout_s=TIMEOUT_S)).code == 0


@pytest.mark.slow
async def test_identity_file_is_tried_before_agent_keys(
    site: SshEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An SSH server disconnects after six rejected keys."""
    needs.ssh()
    other = tmp_path / "other"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", other], check=True, timeout=TIMEOUT_S)  # noqa: ASYNC221
    async with start_ssh_agent(tmp_path, monkeypatch, other):
        assert (await site.open_host().run(["true"], timeout_s=TIMEOUT_S)).code == 0
        assert site.h1.rejected_keys == 0
        site.authorized.write_text(other.with_suffix(".pub").read_text())
        await site.h1.stop()
        await site.h1.start(site.authorized, site.host_key)
        assert (await site.open_host().run(["true"], timeout_s=TIMEOUT_S)).code == 0, "the others are tried, too"


async def test_sudo_without_password(site: SshEnvironment) -> None:
    result = await site.open_host().run_as_root(["tee", "file"], stdin=b"data", timeout_s=TIMEOUT_S)
    assert (result.code, result.stdout) == (0, b"data")


async def test_sudo_password_is_not_passed_to_command_stdin(site: SshEnvironment) -> None:
    site.h1.set_sudo_mode("password")
    host = site.open_host(password=PASSWORD)
    for data in (b"data", b"more"):
        result = await host.run_as_root(["tee", "file"], stdin=data, timeout_s=TIMEOUT_S)
        assert (result.code, result.stdout, result.stderr) == (0, data, "")
        assert (site.h1.directory / "file").read_bytes() == data
    assert set(site.h1.list_password_attempts()) == {PASSWORD}


@pytest.mark.slow
async def test_sudo_password_is_not_sent_without_prompt(site: SshEnvironment) -> None:
    """An administrator may allow the command without a password between Shardlift's two attempts."""
    site.h1.set_sudo_mode("changed")
    with pytest.raises(HostUnreachableError):
        await site.open_host(password=PASSWORD).run_as_root(["tee", "file"], stdin=b"data", timeout_s=1)
    await wait_until(lambda: site.h1.running == 0)
    assert (site.h1.directory / "file").read_bytes() == b""


async def test_wrong_sudo_password_is_tried_only_once(site: SshEnvironment, wording) -> None:
    """Further attempts, on this host or on others, could lock the account."""
    site.h1.set_sudo_mode("password")
    hosts = site.open_hosts(password="wrong")
    for name in ("h1", "h2", "h1"):
        with pytest.raises(DriverError) as raised:
            await hosts.get_host(name).run_as_root(["tee", "file"], stdin=b"1\n2\n3\n", timeout_s=TIMEOUT_S)
        assert raised.value.message == wording(name="rejected by h1")
        assert "`shardlift host sudoers`" in str(raised.value.remedy)
    assert site.h1.list_password_attempts() == ["wrong"]


@pytest.mark.parametrize("sudoers", ["password", "forbidden"])
async def test_missing_sudo_permission_gives_helpful_error(site: SshEnvironment, sudoers: str, wording) -> None:
    site.h1.set_sudo_mode(sudoers)
    with pytest.raises(DriverError) as raised:
        await site.open_host().run_as_root(["true"], timeout_s=TIMEOUT_S)
    assert raised.value.message == wording
    assert "`shardlift host sudoers`" in str(raised.value.remedy)


async def test_sudo_requiretty_gives_helpful_error(site: SshEnvironment, wording) -> None:
    site.h1.set_sudo_mode("requiretty")
    with pytest.raises(DriverError) as raised:
        await site.open_host().run_as_root(["true"], timeout_s=TIMEOUT_S)
    assert raised.value.message == wording
    assert "`Defaults:ops !requiretty`" in str(raised.value.remedy)


async def test_root_user_does_not_use_sudo(site: SshEnvironment) -> None:
    site.write_config("User root")
    site.h1.set_sudo_mode("forbidden")
    assert (await site.open_host().run_as_root(["true"], timeout_s=TIMEOUT_S)).code == 0


@pytest.mark.slow
async def test_commands_are_logged_without_secrets(site: SshEnvironment, wording) -> None:
    site.h1.set_sudo_mode("password")
    lines = []
    host = site.open_host(password=PASSWORD, log=lambda *line: lines.append(line))
    await host.run_as_root(["printf", r"state\trunning\n"], timeout_s=TIMEOUT_S)
    await host.run(["echo", "keystore_password: x"], timeout_s=TIMEOUT_S)
    await host.run(["ls", "/none"], timeout_s=TIMEOUT_S)
    with pytest.raises(HostUnreachableError):
        await host.run(["sleep", "100"], timeout_s=0.5)
    assert [(name, argv[0], code) for name, argv, code, _, _ in lines] == [
        *(("h1", "printf", 0), ("h1", "echo", 0), ("h1", "ls", 2), ("h1", "sleep", None))
    ]
    facts, file, failure, unknown = (line[-1] for line in lines)
    assert (facts, file) == ("state running", "")
    assert "/none" in failure
    assert unknown == wording
    assert PASSWORD not in str(lines)


class EarlyExitMachine(FakeSshServer):
    """An SSH server whose commands exit immediately, without reading their input."""

    async def _run_command(self, process: asyncssh.SSHServerProcess[bytes]) -> None:
        process.exit(0)


async def test_command_can_exit_without_reading_stdin(site: SshEnvironment, tmp_path: Path) -> None:
    site.h1 = EarlyExitMachine(tmp_path / "hasty", "127.0.0.73")
    await site.h1.start(site.authorized, site.host_key)
    site.trust_host_key(site.host_key)
    site.write_config()
    assert (await site.open_host().run(["true"], stdin=b"data", timeout_s=TIMEOUT_S)).code == 0
    await site.h1.stop()


async def test_paused_task_starts_no_command_until_resumed(site: SshEnvironment, tmp_path: Path) -> None:
    host, started, second, resumed = site.open_host(), tmp_path / "started", tmp_path / "second", asyncio.Event()
    paused = asyncio.Event()
    gate: PauseGate

    class ObservedGate(PauseGate):
        def add_waiter(self) -> asyncio.Future[None]:
            paused.set()  # the paused task can be a helper of the SSH library, for which the owner then waits
            return super().add_waiter()

    async def run_two_commands() -> bytes:
        nonlocal gate
        gate = ObservedGate(lambda: resumed.is_set() or not started.exists(), lambda: False, pytest.fail)
        with gate.activate():
            done = await host.run(["sh", "-c", f"touch {started}; echo first"], timeout_s=TIMEOUT_S)
            await host.run(["touch", str(second)], timeout_s=TIMEOUT_S)
            return done.stdout

    enable_pausing()
    working = asyncio.create_task(run_two_commands())
    await asyncio.wait_for(paused.wait(), TIMEOUT_S)
    assert (await host.run(["true"], timeout_s=TIMEOUT_S)).code == 0, "other work can use the connection"
    assert not second.exists()
    resumed.set()
    gate.wake_waiters()
    assert (await working, second.exists()) == (b"first\n", True)
