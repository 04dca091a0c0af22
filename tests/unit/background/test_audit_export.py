"""Tests for exporting audit records to a file, a syslog server and a URL, including after failures and restarts."""

import asyncio
import hashlib
import hmac
import json
import os
import socket
import socketserver
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from shardlift.access.audit import ACCEPTED, AuditEntry
from shardlift.background.audit_export import AuditExporter
from shardlift.config.settings import load_settings
from shardlift.errors import UsageError
from shardlift.store.audit_chain import verify_lines
from shardlift.store.audit_export import AuditExportStore
from tests.support.api.api_client import ApiClient, open_api
from tests.support.web_receiver import WebhookReceiver, run_webhook_receiver, serve_in_thread

pytestmark = pytest.mark.databases


@pytest.fixture
def receiver() -> Iterator[str]:
    with run_webhook_receiver() as url:
        yield url


async def add_records(api: ApiClient, count: int) -> None:
    for _ in range(count):
        await api.service.audit.record(AuditEntry("css", actor="me", project_id="mine", action="upgrade"), ACCEPTED)


async def start_export(api: ApiClient) -> AuditExporter:
    """Start a fresh audit export, as a newly started process would."""
    export = AuditExporter(api.service)
    await export.register_channels()
    return export


async def send_all(export: AuditExporter, channel: str) -> None:
    while await export.send_next_batch(channel):
        pass


@pytest.mark.slow
async def test_file_export_writes_each_record_once_across_restart_and_rotation(fast_home: Path) -> None:
    file, old = fast_home / "audit.log", fast_home / "audit.log.1"
    async with open_api(fast_home) as api:
        await add_records(api, 2)  # recorded before the export was enabled
    async with open_api(fast_home, audit_file=str(file)) as api:
        export = await start_export(api)
        await add_records(api, 105)  # more than one batch
        await send_all(export, "file")
        file.rename(old)
        await add_records(api, 3)  # the process exits before it exports these
    async with open_api(fast_home, audit_file=str(file)) as api:
        await send_all(await start_export(api), "file")
        lines = [*old.read_text().splitlines(), *file.read_text().splitlines()]
        assert [json.loads(line)["id"] for line in lines] == list(range(3, 111))
        assert verify_lines(lines).problem == ""
        assert file.stat().st_mode & 0o077 == 0


async def test_truncated_line_does_not_corrupt_later_records(fast_home: Path) -> None:
    file = fast_home / "audit.log"
    async with open_api(fast_home, audit_file=str(file)) as api:
        export = await start_export(api)
        await add_records(api, 1)
        await send_all(export, "file")
        with file.open("a") as sink:
            sink.write('{"action":"upg')
        await add_records(api, 1)
        await send_all(export, "file")
    result = verify_lines(file.read_text().splitlines())
    assert (result.records, result.problem) == (2, "")


async def test_file_export_refuses_paths_that_other_users_can_replace(fast_home: Path) -> None:
    """Another user could replace the audit file with a symlink and make root write to an arbitrary file."""
    target, shared = fast_home / "target", fast_home / "shared"
    target.touch()
    shared.mkdir()
    shared.chmod(0o777)
    (fast_home / "link.log").symlink_to(target)
    (fast_home / "linked").symlink_to(fast_home)
    os.mkfifo(fast_home / "fifo.log")
    for number, name in enumerate(("shared/audit.log", "link.log", "linked/target", "fifo.log")):
        async with open_api(fast_home, audit_file=str(fast_home / name)) as api:
            export = await start_export(api)
            await add_records(api, 1)
            assert not await export.send_next_batch("file"), name
            assert await AuditExportStore(api.service.store.database).claim("file", api.clock.now()) is None
            assert (await api.service.audit.list()).total == number + 1
    assert (target.read_bytes(), list(shared.iterdir())) == (b"", [])


@pytest.mark.slow
async def test_url_export_is_signed_and_retried_after_failure(fast_home: Path, receiver: str) -> None:
    (fast_home / "secret").write_text("secret\n")
    settings: dict[str, Any] = {"audit_url": receiver, "notify_secret_file": str(fast_home / "secret")}
    async with open_api(fast_home, **settings) as api:
        export = await start_export(api)
        await add_records(api, 2)
        WebhookReceiver.statuses = [500, 302]
        with capture_logs() as logs:
            for pause_s in (5, 10):
                assert not await export.send_next_batch("url")
                assert not await export.send_next_batch("url"), "the retry is delayed"
                api.clock.advance(pause_s)
        assert [log["error"].split()[3] for log in logs] == ["500", "302"]
        assert receiver not in str(logs), "the URL of a receiver can be a secret"
        assert WebhookReceiver.got == []
        assert await export.send_next_batch("url")
        assert not await export.send_next_batch("url")
    ((body, signature),) = WebhookReceiver.got
    assert verify_lines(body.decode().splitlines()).records == 2
    assert signature == f"sha256={hmac.new(b'secret', body, hashlib.sha256).hexdigest()}"


async def test_records_pruned_before_export_are_counted(fast_home: Path, receiver: str) -> None:
    async with open_api(fast_home, audit_url=receiver, audit_records_max=10) as api:
        export = await start_export(api)
        await add_records(api, 30)
        await api.service.audit.prune()
        with capture_logs() as logs:
            await send_all(export, "url")
        assert [(log["event"], log["records"]) for log in logs] == [("audit_records_not_exported", 20)]
    assert len(WebhookReceiver.got[0][0].splitlines()) == 10


@pytest.mark.slow
async def test_two_servers_export_each_record_once_and_fail_over(fast_home: Path, receiver: str) -> None:
    async with open_api(fast_home, audit_url=receiver) as api, open_api(fast_home, audit_url=receiver) as two:
        exports = [await start_export(api) for api in (api, two)]
        await add_records(api, 60)
        await add_records(two, 60)
        await asyncio.gather(*(send_all(export, "url") for export in exports))
        await send_all(exports[0], "url")
        lines = b"".join(body for body, _ in WebhookReceiver.got).splitlines()
        assert [json.loads(line)["id"] for line in lines] == list(range(1, 121))
        await add_records(api, 1)
        store = AuditExportStore(api.service.store.database)
        assert await store.claim("url", api.clock.now()) is not None, "simulates a process that crashes after its claim"
        assert not await exports[1].send_next_batch("url")
        two.clock.advance(60)
        assert await exports[1].send_next_batch("url")
    assert json.loads(WebhookReceiver.got[-1][0])["id"] == 121


def _bind_datagram_socket(family: int, address: Any) -> socket.socket:
    receiver = socket.socket(family, socket.SOCK_DGRAM)
    receiver.settimeout(30)
    receiver.bind(address)
    return receiver


@pytest.mark.parametrize("scheme", ["udp", "unix"])
async def test_syslog_export_sends_one_message_per_record(fast_home: Path, scheme: str) -> None:
    path = str(fast_home / "log")
    endpoint = (socket.AF_INET, ("127.0.0.1", 0)) if scheme == "udp" else (socket.AF_UNIX, path)
    with _bind_datagram_socket(*endpoint) as server:
        address = f"udp://127.0.0.1:{server.getsockname()[1]}" if scheme == "udp" else f"unix://{path}"
        async with open_api(fast_home, audit_syslog=address) as api:
            export = await start_export(api)
            await add_records(api, 3)
            assert await export.send_next_batch("syslog")
        messages = [server.recv(65_536).decode() for _ in range(3)]
    head, _, _ = messages[0].partition("{")
    assert head == f"<85>1 2026-11-24T12:00:00+00:00 {socket.gethostname()} shardlift - audit - "
    assert verify_lines(messages).records == 3


class SyslogTcpHandler(socketserver.StreamRequestHandler):
    """Request handler that reads length-prefixed syslog messages."""

    got: list[str]

    def handle(self) -> None:
        while length := b"".join(iter(lambda: self.rfile.read(1).strip(), b"")):
            self.got.append(self.rfile.read(int(length)).decode())


async def test_tcp_syslog_export_retries_until_server_is_reachable(fast_home: Path) -> None:
    SyslogTcpHandler.got = []
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), SyslogTcpHandler, bind_and_activate=False)
    server.server_bind()  # not listening yet
    async with open_api(fast_home, audit_syslog=f"tcp://127.0.0.1:{server.server_address[1]}") as api:
        export = await start_export(api)
        await add_records(api, 3)
        assert not await export.send_next_batch("syslog")
        server.server_activate()
        with serve_in_thread(server):
            api.clock.advance(5)
            assert await export.send_next_batch("syslog")
    assert verify_lines(SyslogTcpHandler.got).records == 3


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("audit_syslog", "logs:514"),
        ("audit_syslog", "udp://"),
        ("audit_syslog", "tcp://logs:99999"),
        ("audit_syslog", "unix:"),
        ("audit_url", "udp://logs"),
        ("audit_url", "https://[logs"),
        ("notify_url", "https://hooks:hush"),
        ("smtp_url", "smtps://ann:hu#sh@mail"),
    ],
)
def test_invalid_receiver_url_is_rejected(name: str, value: str, wording) -> None:
    with pytest.raises(UsageError) as refused:
        load_settings(**{name: value})
    assert refused.value.message == wording
    assert refused.value.field == f"SHARDLIFT_{name.upper()}"
    shown = f"{refused.value.message} {refused.value.value}"
    assert (value in shown) is (name == "audit_syslog"), "the other settings can contain passwords"
