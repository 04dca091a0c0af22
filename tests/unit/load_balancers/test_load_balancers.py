"""Tests for traffic hooks: the HAProxy runtime API, HTTP hooks, and validation of hook settings."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import httpx
import pytest

from shardlift.errors import HookError, UsageError
from shardlift.load_balancers.haproxy import Haproxy
from shardlift.load_balancers.http import HttpHook
from shardlift.model import HookKind, TrafficAction, TrafficHook, fill_placeholders, get_placeholder_values
from shardlift.service.clusters.hooks import validate_hook
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import HookStore
from tests.support.clusters.samples import make_cluster, make_image
from tests.support.clusters.worlds import open_lab

NODES = make_cluster("p", make_image("2.19.4")).nodes
NODE = NODES[0]
HEAD = (
    "be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state srv_uweight srv_iweight "
    "srv_time_since_last_change srv_check_status srv_check_result srv_check_health srv_check_state srv_agent_state "
    "bk_f_forced_id srv_f_forced_id srv_fqdn srv_port srvrecord"
)


@dataclass
class FakeHaproxy:
    """A fake of the HAProxy 2.6 runtime API.

    `servers` maps `backend/server` to [address, port, operational state, administrative state, sessions].
    """

    servers: dict[str, list] = field(default_factory=dict)
    commands: list[str] = field(default_factory=list)
    denied: bool = False
    is_unresponsive: bool = False
    checks: bool = True

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        command = (await reader.readline()).decode().strip()
        self.commands.append(command)
        if self.is_unresponsive:
            with suppress(asyncio.CancelledError):
                await reader.read()
        else:
            writer.write(self.handle_command(command).encode())
            await writer.drain()
        writer.close()

    def handle_command(self, command: str) -> str:
        args = command.split()
        if args[:3] == ["show", "servers", "state"]:
            servers = {name: entry for name, entry in self.servers.items() if name.startswith(f"{args[3]}/")}
            if not servers:
                return "Can't find backend.\n\n"
            rows = [
                f"3 {name.split('/')[0]} 1 {name.split('/')[1]} {address} {op} {admin} 1 1 9 6 3 4 6 0 0 0 - {port} -"
                for name, (address, port, op, admin, _) in servers.items()
            ]
            return "1\n# " + "\n".join([HEAD, *rows]) + "\n\n"
        if args[:2] == ["show", "stat"]:
            rows = [f"{name.replace('/', ',')},0,0,{sessions},9" for name, (*_, sessions) in self.servers.items()]
            return "# pxname,svname,qcur,qmax,scur,smax\n" + "\n".join(rows) + "\n\n"
        if self.denied:
            return "Permission denied\n\n"
        server = self.servers[args[2]]
        server[3] = server[3] & ~0x09 | {"drain": 8, "ready": 0}[args[4]]  # only the two operator-set flags change
        server[2] = 2 if self.checks else 0
        return "\n"


@asynccontextmanager
async def open_fake_haproxy(
    directory: Path, timeout_s: float = 60, **more: bool
) -> AsyncIterator[tuple[FakeHaproxy, Haproxy]]:
    fake = FakeHaproxy(
        {f"nodes/s{at}": [node.address, node.http_port, 2, 0, 0] for at, node in enumerate(NODES, 1)}, **more
    )
    path = directory / "haproxy.sock"
    server = await asyncio.start_unix_server(fake.serve, path)
    try:
        yield fake, Haproxy(str(path), ("nodes",), timeout_s)
    finally:
        server.close()
        with suppress(TimeoutError):
            await asyncio.wait_for(server.wait_closed(), 1)


async def test_haproxy_drains_and_reenables_server_by_node_address(fast_home: Path) -> None:
    async with open_fake_haproxy(fast_home) as (fake, load_balancer):
        assert await load_balancer.list_pools(NODE) == ("nodes",)
        assert "nodes/s1" in await load_balancer.remove_node(NODE, ("nodes",))
        assert [server[3] for server in fake.servers.values()] == [8, 0, 0]
        assert await load_balancer.list_pools(NODE) == ()
        await load_balancer.remove_node(NODE, ("nodes",))
        fake.servers["nodes/s1"][4], fake.servers["nodes/s2"][4] = 3, 4
        assert await load_balancer.count_sessions(NODE) == 3
        await load_balancer.restore_node(NODE, ("nodes",))
        assert [server[3] for server in fake.servers.values()] == [0, 0, 0]


@pytest.mark.parametrize("flags", [0x04, 0x40, 0x44], ids=["disabled in the file", "named at runtime", "both"])
async def test_haproxy_ignores_state_flags_that_do_not_stop_traffic(fast_home: Path, flags: int) -> None:
    async with open_fake_haproxy(fast_home) as (fake, load_balancer):
        for server in fake.servers.values():
            server[3] = flags
        assert await load_balancer.list_pools(NODE) == ("nodes",)
        await load_balancer.remove_node(NODE, ("nodes",))
        assert await load_balancer.list_pools(NODE) == ()
        await load_balancer.restore_node(NODE, ("nodes",))
        assert fake.servers["nodes/s1"][3] == flags


async def test_haproxy_falls_back_to_matching_server_by_name(fast_home: Path) -> None:
    async with open_fake_haproxy(fast_home) as (fake, load_balancer):
        fake.servers = {f"nodes/{node.name}": [f"es{at}.example", 0, 2, 0, 0] for at, node in enumerate(NODES)}
        await load_balancer.remove_node(NODE, ("nodes",))
        assert fake.servers[f"nodes/{NODE.name}"][3] == 8


async def test_haproxy_missing_server_or_backend_raises_error(fast_home: Path, wording) -> None:
    async with open_fake_haproxy(fast_home) as (fake, load_balancer):
        unknown_node = replace(NODE, address="10.0.0.9", name="stranger")
        with pytest.raises(HookError) as raised:
            await load_balancer.remove_node(unknown_node, None)
        assert raised.value.message == wording
        assert "10.0.0.9:9200" in raised.value.message
        fake.servers.clear()
        with pytest.raises(HookError) as raised:
            await load_balancer.list_pools(NODE)
        assert raised.value.message == wording
        assert "Can't find backend" in raised.value.message


async def test_haproxy_does_not_drain_last_working_server(fast_home: Path, wording) -> None:
    async with open_fake_haproxy(fast_home) as (fake, load_balancer):
        fake.servers["nodes/s2"][2] = 0
        fake.servers["nodes/s3"][3] = 1
        with pytest.raises(HookError) as raised:
            await load_balancer.remove_node(NODE, ("nodes",))
        assert raised.value.message == wording
        assert fake.servers["nodes/s1"][3] == 0


@pytest.mark.slow
async def test_haproxy_permission_timeout_and_connection_errors_are_reported(fast_home: Path, wording) -> None:
    async with open_fake_haproxy(fast_home, denied=True) as (_, load_balancer):
        with pytest.raises(HookError, match="Permission denied") as error:
            await load_balancer.remove_node(NODE, ("nodes",))
        assert "level admin" in str(error.value.remedy)
    async with open_fake_haproxy(fast_home, timeout_s=0.2, is_unresponsive=True) as (_, load_balancer):
        with pytest.raises(HookError) as raised:
            await load_balancer.list_pools(NODE)
        assert raised.value.message == wording
    with pytest.raises(HookError) as raised:
        await Haproxy(str(fast_home / "none.sock"), ("nodes",), 1).list_pools(NODE)
    assert raised.value.remedy == wording(name="no connection")
    with socket.socket() as sock:  # bound but not listening, so it refuses connections
        sock.bind(("127.0.0.1", 0))
        with pytest.raises(HookError) as raised:
            await Haproxy(f"127.0.0.1:{sock.getsockname()[1]}", ("nodes",), 1).list_pools(NODE)
        assert raised.value.remedy == wording(name="no connection")


@pytest.mark.slow
async def test_reenabling_server_fails_if_health_check_fails(fast_home: Path, wording) -> None:
    async with open_fake_haproxy(fast_home, timeout_s=0.3, checks=False) as (_, load_balancer):
        with pytest.raises(HookError) as raised:
            await load_balancer.restore_node(NODE, ("nodes",))
        assert raised.value.message == wording


# HTTP

SECRETS = ("hush", "token-in-path", "s3cret")


def make_http_hook(
    handler: Callable[[httpx.Request], httpx.Response] | Callable[[httpx.Request], Awaitable], **more: float
):
    hook = TrafficHook(
        HookKind.HTTP,
        url="https://user:hush@lb.example:8443/token-in-path/{node}?to={action}",
        headers=(("X-Auth", "s3cret"),),
        **more,
    )
    return HttpHook(hook, ssl.create_default_context(), httpx.MockTransport(handler))


async def test_http_hook_encodes_url_placeholders(wording) -> None:
    requests: list[httpx.Request] = []

    def record_request(request: httpx.Request) -> httpx.Response:
        requests.append(request)
        return httpx.Response(204)

    odd = replace(NODE, name="a/b?c#d é")
    outcome = await make_http_hook(record_request).remove_node(odd, None)
    assert outcome == wording
    assert "https://lb.example:8443/... " in outcome
    assert requests[0].url.raw_path == b"/token-in-path/a%2Fb%3Fc%23d%20%C3%A9?to=remove"
    assert requests[0].headers["X-Auth"] == "s3cret"
    assert b'"action":"remove"' in requests[0].content.replace(b": ", b":")


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(lambda _: httpx.Response(500, text="hush"), id="server-error"),
        pytest.param(lambda _: httpx.Response(302, headers={"Location": "https://evil.example"}), id="redirect"),
    ],
)
async def test_http_status_error_does_not_leak_secrets(answer, wording) -> None:
    with pytest.raises(HookError) as error:
        await make_http_hook(answer).restore_node(NODE, None)
    assert error.value.message == wording
    assert not any(secret in f"{error.value.message} {error.value.remedy}" for secret in SECRETS)


@pytest.mark.slow
async def test_http_connection_and_timeout_errors_do_not_leak_secrets(wording) -> None:
    def refuse_connection(_: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("token-in-path")

    async def hang_forever(_: httpx.Request) -> httpx.Response:
        await asyncio.Event().wait()
        raise AssertionError

    for handler in (refuse_connection, hang_forever):
        with pytest.raises(HookError) as error:
            await make_http_hook(handler, timeout_s=0.1).remove_node(NODE, None)
        assert error.value.message == wording
        assert not any(secret in f"{error.value.message} {error.value.remedy}" for secret in SECRETS)


def test_hook_representations_do_not_contain_secrets() -> None:
    hook = TrafficHook(
        HookKind.HTTP,
        url="https://user:hush@lb.example:8443/token-in-path?k=s3cret",
        headers=(("X-Auth", "s3cret"),),
    )
    shown = f"{hook!r} {hook.to_redacted_dict()} {hook.target}"
    assert not any(secret in shown for secret in SECRETS)
    assert "lb.example:8443" in shown
    assert "X-Auth" in shown


SECRET_HOOK = TrafficHook(HookKind.HTTP, url="http://lb/hush", headers=(("A", "hush"),))


# Validation of user input


@pytest.mark.parametrize(
    ("hook", "field"),
    [
        (TrafficHook(HookKind.COMMAND, argv=()), "command"),
        (TrafficHook(HookKind.COMMAND, argv=("/bin/true", "{action}")), "command"),
        (TrafficHook(HookKind.COMMAND, argv=("/bin/true", "{action}", "{nod}", "{node}")), "command"),
        (TrafficHook(HookKind.COMMAND, argv=("no-such-program", "{action}", "{node}")), "command"),
        (TrafficHook(HookKind.COMMAND, argv=("/etc/passwd", "{action}", "{node}")), "command"),
        (TrafficHook(HookKind.HTTP, url="ftp://h/x"), "url"),
        (TrafficHook(HookKind.HTTP, url="http://h:99999/x"), "url"),
        (TrafficHook(HookKind.HTTP, url="http://{node}/x"), "url"),
        (TrafficHook(HookKind.HTTP, url="http://h/{x}"), "url"),
        (TrafficHook(HookKind.HTTP, url="http://h/\n"), "url"),
        (TrafficHook(HookKind.HTTP, url="http://h/", method="DELETE"), "method"),
        (TrafficHook(HookKind.HTTP, url="http://h/", headers=(("A b", "c"),)), "header"),
        (TrafficHook(HookKind.HTTP, url="http://h/", headers=(("A", "c\r\nB: d"),)), "header"),
        (TrafficHook(HookKind.HAPROXY, socket="run.sock", backends=("n",)), "haproxy"),
        (TrafficHook(HookKind.HAPROXY, socket="h:0", backends=("n",)), "haproxy"),
        (TrafficHook(HookKind.HAPROXY, socket="/s", backends=()), "backend"),
        (TrafficHook(HookKind.HAPROXY, socket="/s", backends=("a b",)), "backend"),
        (TrafficHook(HookKind.HAPROXY, socket="/s", backends=("a;shutdown",)), "backend"),
        (TrafficHook(HookKind.HAPROXY, socket="/s", backends=("n",), timeout_s=0), "timeout"),
        (TrafficHook(HookKind.HAPROXY, socket="/s", backends=("n",), timeout_s=float("nan")), "timeout"),
        (TrafficHook(HookKind.HAPROXY, socket="/s", backends=("n",), in_flight_timeout_s=1e9), "in-flight-timeout"),
    ],
)
def test_invalid_hook_error_identifies_field(hook: TrafficHook, field: str) -> None:
    with pytest.raises(UsageError) as error:
        validate_hook(hook)
    assert error.value.field == field
    assert error.value.remedy


def test_hook_command_is_resolved_to_absolute_path() -> None:
    hook = validate_hook(TrafficHook(HookKind.COMMAND, argv=("env", "{action}", "{address}")))
    assert Path(hook.argv[0]).is_absolute()
    assert hook.argv[1:] == ("{action}", "{address}")


def test_placeholders_are_not_expanded_recursively() -> None:
    values = get_placeholder_values(replace(NODE, name="{action}"), TrafficAction.REMOVE)
    assert fill_placeholders("{node} {action} {} {x}", values) == "{action} remove {} {x}"


@pytest.mark.databases
async def test_hooks_survive_master_key_rotation(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        assert (await lab.service.set_hook(lab.cluster.id, SECRET_HOOK)).tried
        old, new, _ = await lab.service.keys.rotate_master_key()
        assert old != new
        encryption = Encryption(lab.service.settings.master_key_path)
        assert await HookStore(lab.service.store.database, encryption).read(lab.cluster.id) == SECRET_HOOK


async def test_hook_secrets_are_not_stored_in_plain_text(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        await lab.service.set_hook(lab.cluster.id, SECRET_HOOK)
    files = read_all_files(fast_home)
    assert any(b"lb" in content for content in files)
    assert not any(b"hush" in content for content in files)


def read_all_files(directory: Path) -> list[bytes]:
    return [path.read_bytes() for path in directory.iterdir() if path.is_file()]
