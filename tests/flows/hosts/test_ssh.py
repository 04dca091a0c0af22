"""Tests for running commands over SSH and reporting each kind of failure, using an in-process SSH server."""

from __future__ import annotations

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
from shardlift.model import SshLogin
from shardlift.system.pausing import Gate, enable_pausing
from tests.support import needs
from tests.support.fake_hosts.ssh_machine import PASSWORD, Machine
from tests.support.remedies.reading import commands

TIME_S = 60.0


class Site:
    """Two SSH servers, h1 and bastion, and the client's SSH configuration and keys."""

    def __init__(self, folder: Path) -> None:
        self.config, self.known, self.key = folder / "config", folder / "known_hosts", folder / "id_ed25519"
        self.authorized = folder / "authorized_keys"
        self.host_key = asyncssh.generate_private_key("ssh-ed25519")
        self.h1, self.bastion = Machine(folder / "h1", "127.0.0.71"), Machine(folder / "bastion", "127.0.0.72")
        self.open: list[SshHosts] = []

    async def start(self) -> None:
        key = asyncssh.generate_private_key("ssh-ed25519")
        key.write_private_key(self.key)
        key.write_public_key(self.authorized)
        for machine in (self.h1, self.bastion):
            await machine.start(self.authorized, self.host_key)
        self.trust(self.host_key)
        self.configure()

    def trust(self, key: asyncssh.SSHKey) -> None:
        public = key.export_public_key().decode()
        self.known.write_text("".join(f"[{one.address}]:{one.port} {public}" for one in (self.h1, self.bastion)))

    def configure(self, *more: str) -> None:
        lines = [
            *("Host h1 h2", f"HostName {self.h1.address}", f"Port {self.h1.port}", *more),
            *("Host bastion", f"HostName {self.bastion.address}", f"Port {self.bastion.port}"),
            *("Host *", "User ops", f"IdentityFile {self.key}", f"UserKnownHostsFile {self.known}"),
        ]
        self.config.write_text("\n".join(lines))

    def hosts(self, **options: object) -> SshHosts:
        login = SshLogin(sudo_password=options.pop("password", None))  # type: ignore[arg-type]
        self.open.append(SshHosts(login, config=str(self.config), **options))  # type: ignore[arg-type]
        return self.open[-1]

    def host(self, **options: object) -> Host:
        return self.hosts(**options).host("h1")


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    site = Site(tmp_path)
    await site.start()
    yield site
    for hosts in site.open:
        await hosts.close()
    for machine in (site.h1, site.bastion):
        await machine.stop()


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(TIME_S):
        while not holds():  # noqa: ASYNC110  (other processes change it)
            await asyncio.sleep(0.01)


async def refusal(host: Host, kind: type[DriverError] = DriverError) -> DriverError:
    with pytest.raises(DriverError) as raised:
        await host.run(["true"], timeout_s=TIME_S)
    assert type(raised.value) is kind
    assert raised.value.remedy
    return raised.value


async def test_a_command_has_its_code_its_output_and_its_input(site: Site) -> None:
    host = site.host()
    done = await host.run(["sh", "-c", r"cat; printf 'a\377' >&2; exit 7"], stdin=b"\xff\0\n", timeout_s=TIME_S)
    assert (done.code, done.stdout, done.stderr) == (7, b"\xff\0\n", "a\N{REPLACEMENT CHARACTER}")
    odd = "'; exit 3 $HOME \n*"
    assert (await host.run(["printf", "%s", odd], timeout_s=TIME_S)).stdout == odd.encode()
    assert (await host.run(["sh", "-c", "kill -9 $$"], timeout_s=TIME_S)).code == 128 + 9
    assert len(site.h1.connections) == 1


@pytest.mark.parametrize("greeting", [b"Authorized use only: ask ops\n", b"\x1b[H\x1b[2J"])
async def test_what_a_login_shell_prints_is_no_output_of_the_command(site: Site, greeting: bytes) -> None:
    """The banner would otherwise become the first line of every file that Shardlift reads."""
    site.h1.greeting = greeting
    assert (await site.host().run(["echo", "node.name: h1"], timeout_s=TIME_S)).stdout == b"node.name: h1\n"
    assert (await site.host().as_root(["cat"], stdin=b"\xff\0", timeout_s=TIME_S)).stdout == b"\xff\0"


async def test_too_much_output_is_an_error_and_never_cut(site: Site) -> None:
    host = site.host()
    whole = await host.run(["head", "-c", "4194304", "/dev/zero"], timeout_s=TIME_S)
    assert len(whole.stdout) == 4 * 2**20
    with pytest.raises(DriverError, match="printed 4194305 bytes") as raised:
        await host.run(["head", "-c", "4194305", "/dev/zero"], timeout_s=TIME_S)
    assert not isinstance(raised.value, HostUnreachableError)


async def test_thirty_commands_at_once_share_one_connection_and_few_sessions(site: Site) -> None:
    host = site.host()
    done = await asyncio.gather(*(host.run(["echo", str(at)], timeout_s=TIME_S) for at in range(30)))
    assert [int(one.stdout) for one in done] == list(range(30))
    assert len(site.h1.connections) == 1
    assert 1 < site.h1.running_max <= 8


async def test_a_lost_connection_is_no_end_and_the_next_command_opens_another(site: Site) -> None:
    host = site.host()
    running = asyncio.create_task(host.run(["sh", "-c", "echo begun; sleep 100"], timeout_s=TIME_S))
    await until(lambda: site.h1.running == 1)
    await site.h1.stop()
    with pytest.raises(HostUnreachableError, match="lost the connection to h1"):
        await running
    refused = (await refusal(host, HostUnreachableError)).message
    assert re.search(r"cannot reach h1 over SSH at 127\.0\.0\.\d+:\d+: Connection refused", refused), refused
    await site.h1.start(site.authorized, site.host_key)
    assert (await host.run(["echo", "back"], timeout_s=TIME_S)).stdout == b"back\n"


async def test_a_command_beyond_its_time_limit_has_an_unknown_end(site: Site) -> None:
    host = site.host()
    await host.run(["true"], timeout_s=TIME_S)
    with pytest.raises(HostUnreachableError, match=r"`sleep 100` timed out on h1 after 0\.5 s"):
        await host.run(["sleep", "100"], timeout_s=0.5)
    assert (await host.run(["true"], timeout_s=TIME_S)).code == 0


async def test_closing_ends_what_runs(site: Site) -> None:
    hosts = site.hosts()
    running = asyncio.create_task(hosts.host("h1").run(["sleep", "100"], timeout_s=TIME_S))
    await until(lambda: site.h1.running == 1)
    await hosts.close()
    with pytest.raises(HostUnreachableError):
        await running


async def test_unknown_and_changed_host_keys_have_different_remedies(site: Site) -> None:
    site.known.write_text("")
    unknown = await refusal(site.host())
    fingerprint = site.host_key.get_fingerprint()
    assert f"the host key of h1 is unknown: ssh-ed25519 {fingerprint}" in unknown.message
    assert f"`ssh -F {site.config} h1`" in str(unknown.remedy)
    for other in ("ssh-ed25519", "ecdsa-sha2-nistp256", "ssh-rsa"):  # a reinstalled host may use another key type
        site.trust(asyncssh.generate_private_key(other))
        changed = await refusal(site.host())
        assert "the host key of h1 has changed" in changed.message
        assert fingerprint in changed.message
        assert f"`ssh-keygen -R '[127.0.0.71]:{site.h1.port}' -f {site.known}`" in str(changed.remedy)
    needs.ssh()
    await asyncio.to_thread(subprocess.run, ["/bin/sh", "-ec", commands(str(changed.remedy))[0]], check=True)
    assert "is unknown" in (await refusal(site.host())).message
    assert site.bastion.address in site.known.read_text(), "the keys of other hosts stay"


async def test_the_configuration_cannot_switch_off_the_check_of_host_keys(site: Site) -> None:
    site.configure("StrictHostKeyChecking no", "UserKnownHostsFile none")
    assert "is unknown" in (await refusal(site.host())).message


async def test_if_ssh_records_no_keys_the_remedy_is_another_one(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    site.configure("StrictHostKeyChecking no", "UserKnownHostsFile /dev/null")
    remedy = str((await refusal(site.host())).remedy)
    assert f"`ssh-keyscan -p {site.h1.port} 127.0.0.71 >>~/.ssh/known_hosts`" in remedy
    (tmp_path / ".ssh").mkdir()
    site.known.rename(tmp_path / ".ssh" / "known_hosts")
    assert (await site.host().run(["true"], timeout_s=TIME_S)).code == 0


async def test_the_configuration_of_the_machine_comes_after_the_user_s_own(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Companies often define known hosts and jump hosts in the system-wide SSH configuration."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh" / "config").write_text("User other\n")
    site.open.append(SshHosts(SshLogin(), system=str(site.config)))
    assert (await site.open[-1].host("h1").run(["true"], timeout_s=TIME_S)).code == 0
    assert site.h1.connections[0].get_extra_info("username") == "other"


async def test_hosts_behind_a_jump_host_share_its_connection(site: Site) -> None:
    site.configure("ProxyJump bastion")
    hosts = site.hosts()
    done = await asyncio.gather(*(hosts.host(name).run(["pwd"], timeout_s=TIME_S) for name in ("h1", "h2")))
    assert [one.stdout.decode().strip() for one in done] == [str(site.h1.folder)] * 2
    assert (len(site.bastion.connections), len(site.h1.connections)) == (1, 2)


async def test_the_users_own_configuration_works_as_it_does_for_ssh(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.configure("IdentityFile ~/.ssh/missing", "RequestTTY force", "SendEnv LANG")
    (tmp_path / ".ssh").mkdir()
    site.config.rename(tmp_path / ".ssh" / "config")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "missing"))
    site.open.append(SshHosts(SshLogin("other")))
    done = await site.open[-1].host("h1").run(["sh", "-c", "tty; echo"], timeout_s=TIME_S)
    assert done.stdout == b"not a tty\n\n"
    assert site.h1.connections[0].get_extra_info("username") == "other"


async def test_an_unusable_configuration_is_explained(site: Site) -> None:
    site.config.write_text("Host *\nProxyJump h1")
    assert "the ProxyJump of h1 forms a loop" in (await refusal(site.host())).message
    site.config.write_text("Port no-service")
    assert "line 1: Invalid Port integer value" in (await refusal(site.host())).message
    site.config.write_text("Port 22 # ours\nPort abc")
    assert f"{site.config} line 2" in (await refusal(site.host())).message
    site.config.unlink()
    error = await refusal(site.host())
    assert str(site.config) in error.message
    assert "SHARDLIFT_SSH_CONFIG" in str(error.remedy)


@asynccontextmanager
async def agent_with(folder: Path, monkeypatch: pytest.MonkeyPatch, key: Path) -> AsyncIterator[None]:
    """Run an SSH agent with the given key loaded. If the key has a passphrase, it must be `open sesame`."""
    answer, socket = folder / "answer", folder / "agent"
    answer.write_text("#!/bin/sh\necho open sesame\n")
    answer.chmod(0o755)
    monkeypatch.setenv("SSH_AUTH_SOCK", str(socket))
    command = ["ssh-agent", "-D", "-a", socket]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as agent:  # noqa: ASYNC220
        try:
            await until(socket.exists)
            asking = os.environ | {"SSH_ASKPASS": str(answer), "SSH_ASKPASS_REQUIRE": "force"}
            subprocess.run(["ssh-add", "-q", key], env=asking, check=True, timeout=TIME_S)  # noqa: ASYNC221
            yield
        finally:
            agent.terminate()


async def test_a_key_with_a_passphrase_needs_the_agent(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    needs.ssh()
    site.key.unlink()
    make = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "open sesame", "-f", site.key]
    subprocess.run(make, check=True, timeout=TIME_S)  # noqa: ASYNC221  (does not depend on this event loop)
    locked = await refusal(site.host())
    assert locked.message == "h1 rejected the SSH login of ops"
    assert f"`ssh-add {site.key}`" in str(locked.remedy)

    site.authorized.write_text(site.key.with_suffix(".pub").read_text())
    await site.h1.stop()
    await site.h1.start(site.authorized, site.host_key)
    async with agent_with(tmp_path, monkeypatch, site.key):
        assert (await site.host().run(["true"], timeout_s=TIME_S)).code == 0


async def test_the_named_key_comes_before_those_of_the_agent(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An SSH server disconnects after six rejected keys."""
    needs.ssh()
    other = tmp_path / "other"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", other], check=True, timeout=TIME_S)  # noqa: ASYNC221
    async with agent_with(tmp_path, monkeypatch, other):
        assert (await site.host().run(["true"], timeout_s=TIME_S)).code == 0
        assert site.h1.wrong_keys == 0
        site.authorized.write_text(other.with_suffix(".pub").read_text())
        await site.h1.stop()
        await site.h1.start(site.authorized, site.host_key)
        assert (await site.host().run(["true"], timeout_s=TIME_S)).code == 0, "the others are tried, too"


async def test_sudo_without_a_password(site: Site) -> None:
    done = await site.host().as_root(["tee", "file"], stdin=b"data", timeout_s=TIME_S)
    assert (done.code, done.stdout) == (0, b"data")


async def test_sudo_with_a_password_keeps_it_out_of_the_commands_input(site: Site) -> None:
    site.h1.sudoers("password")
    host = site.host(password=PASSWORD)
    for data in (b"data", b"more"):
        done = await host.as_root(["tee", "file"], stdin=data, timeout_s=TIME_S)
        assert (done.code, done.stdout, done.stderr) == (0, data, "")
        assert (site.h1.folder / "file").read_bytes() == data
    assert set(site.h1.attempts()) == {PASSWORD}


async def test_sudo_that_no_longer_asks_gets_no_password(site: Site) -> None:
    """An administrator may allow the command without a password between Shardlift's two attempts."""
    site.h1.sudoers("changed")
    with pytest.raises(HostUnreachableError):
        await site.host(password=PASSWORD).as_root(["tee", "file"], stdin=b"data", timeout_s=1)
    await until(lambda: site.h1.running == 0)
    assert (site.h1.folder / "file").read_bytes() == b""


async def test_a_wrong_sudo_password_is_tried_once(site: Site) -> None:
    """Further attempts, on this host or on others, could lock the account."""
    site.h1.sudoers("password")
    hosts = site.hosts(password="wrong")
    for name in ("h1", "h2", "h1"):
        with pytest.raises(DriverError, match="sudo on h1 rejected the stored password") as raised:
            await hosts.host(name).as_root(["tee", "file"], stdin=b"1\n2\n3\n", timeout_s=TIME_S)
        assert "`shardlift host sudoers`" in str(raised.value.remedy)
    assert site.h1.attempts() == ["wrong"]


@pytest.mark.parametrize(
    ("sudoers", "says"), [("password", "wants a password"), ("forbidden", "Sorry, user ops is not allowed to execute")]
)
async def test_missing_rights_are_explained(site: Site, sudoers: str, says: str) -> None:
    site.h1.sudoers(sudoers)
    with pytest.raises(DriverError, match=says) as raised:
        await site.host().as_root(["true"], timeout_s=TIME_S)
    assert "`shardlift host sudoers`" in str(raised.value.remedy)


async def test_sudo_that_wants_a_terminal_is_explained(site: Site) -> None:
    site.h1.sudoers("requiretty")
    with pytest.raises(DriverError, match="sudo on h1 requires a terminal") as raised:
        await site.host().as_root(["true"], timeout_s=TIME_S)
    assert "`Defaults:ops !requiretty`" in str(raised.value.remedy)


async def test_root_needs_no_sudo(site: Site) -> None:
    site.configure("User root")
    site.h1.sudoers("forbidden")
    assert (await site.host().as_root(["true"], timeout_s=TIME_S)).code == 0


async def test_the_log_has_each_command_and_no_secret(site: Site) -> None:
    site.h1.sudoers("password")
    lines = []
    host = site.host(password=PASSWORD, log=lambda *line: lines.append(line))
    await host.as_root(["printf", r"state\trunning\n"], timeout_s=TIME_S)
    await host.run(["echo", "keystore_password: x"], timeout_s=TIME_S)
    await host.run(["ls", "/none"], timeout_s=TIME_S)
    with pytest.raises(HostUnreachableError):
        await host.run(["sleep", "100"], timeout_s=0.5)
    assert [(name, argv[0], code) for name, argv, code, _, _ in lines] == [
        *(("h1", "printf", 0), ("h1", "echo", 0), ("h1", "ls", 2), ("h1", "sleep", None))
    ]
    facts, file, failure, unknown = (line[-1] for line in lines)
    assert (facts, file) == ("state running", "")
    assert "/none" in failure
    assert "timed out" in unknown
    assert PASSWORD not in str(lines)


class Hasty(Machine):
    """An SSH server whose commands exit immediately, without reading their input."""

    async def _run(self, process: asyncssh.SSHServerProcess[bytes]) -> None:
        process.exit(0)


async def test_a_command_that_ends_without_reading_its_input_has_ended(site: Site, tmp_path: Path) -> None:
    site.h1 = Hasty(tmp_path / "hasty", "127.0.0.73")
    await site.h1.start(site.authorized, site.host_key)
    site.trust(site.host_key)
    site.configure()
    assert (await site.host().run(["true"], stdin=b"data", timeout_s=TIME_S)).code == 0
    await site.h1.stop()


async def test_paused_work_gets_its_result_later_and_starts_no_command(site: Site, tmp_path: Path) -> None:
    host, started, second, resumed = site.host(), tmp_path / "started", tmp_path / "second", asyncio.Event()
    gate: Gate

    async def work() -> bytes:
        nonlocal gate
        gate = Gate(lambda: resumed.is_set() or not started.exists(), lambda: False, pytest.fail)
        with gate.applied():
            done = await host.run(["sh", "-c", f"touch {started}; echo first"], timeout_s=TIME_S)
            await host.run(["touch", str(second)], timeout_s=TIME_S)
            return done.stdout

    enable_pausing()
    working = asyncio.create_task(work())
    async with asyncio.timeout(TIME_S):
        while not started.exists():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    await asyncio.sleep(0.3)
    assert (await host.run(["true"], timeout_s=TIME_S)).code == 0, "other work can use the connection"
    assert not second.exists()
    resumed.set()
    gate.wake()
    assert (await working, second.exists()) == (b"first\n", True)
