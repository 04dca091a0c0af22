"""Tests that task notifications are signed, delivered once, and retried after a failure."""

import errno
import hashlib
import hmac
import json
import os
import quopri
import socketserver
import ssl
import sys
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Status
from sqlalchemy import insert, select
from structlog.testing import capture_logs

from shardlift.background.apprise_channel import create_apprise_receivers, send_apprise_notification
from shardlift.background.notifications import Notifier, iter_task_events, post_signed_request
from shardlift.background.traces import send_trace
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.model import TaskStatus, Wait, WaitKind
from shardlift.server.metrics import render_metrics
from shardlift.store.notices import NoticeRow, NoticeStore
from shardlift.store.tables import cluster
from tests.support.api.api_client import ManualClock, open_api
from tests.support.api.api_project import make_api_project
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.clusters.samples import make_task
from tests.support.fake_hosts.certificates import CertificateAuthority
from tests.support.web_receiver import WebhookReceiver, run_webhook_receiver, serve_in_thread

pytestmark = pytest.mark.databases

AGES = (("old", 91), ("young", 89))


class MailServer(socketserver.StreamRequestHandler):
    """Minimal SMTP server for clients that do not authenticate."""

    got: list[str]

    def handle(self) -> None:
        self.wfile.write(b"220 test\r\n")
        while command := self.rfile.readline()[:4].upper():
            if command == b"DATA":
                self.wfile.write(b"354 go\r\n")
                self.got.append("".join(line.decode() for line in iter(self.rfile.readline, b".\r\n")))
            self.wfile.write(b"221 bye\r\n" if command == b"QUIT" else b"250 ok\r\n")
            if command == b"QUIT":
                return


@pytest.fixture
def receiver() -> Iterator[str]:
    with run_webhook_receiver(500) as url:
        yield url


@pytest.mark.slow
async def test_notification_is_delivered_once_across_restarts(fast_home: Path, receiver: str, wording) -> None:
    (fast_home / "secret").write_text("secret\n")
    settings: dict[str, Any] = {"notify_url": receiver, "notify_secret_file": str(fast_home / "secret")}
    async with open_api(fast_home, **settings) as api:
        world = await make_api_project(api)
        task = await world.store_task(at_rest=True, created_at=api.clock.now())

        async def deliver_notifications() -> list[str]:
            """Collect and send notifications with a new instance, as after a restart.

            Return the events received so far.
            """
            notices = Notifier(api.service)
            await notices.queue_new_events()
            await notices.send_pending_notifications()
            return [json.loads(body)["event"] for body, _ in WebhookReceiver.got]

        assert await deliver_notifications() == [], "the receiver rejects the first attempt"
        assert await deliver_notifications() == [], "the retry is delayed"
        api.clock.advance(10)
        assert await deliver_notifications() == ["started"]
        await world.service.pause(task.id)
        for _ in range(2):
            assert await deliver_notifications() == ["started", "waits"]
    body, signature = WebhookReceiver.got[-1]
    assert signature == f"sha256={hmac.new(b'secret', body, hashlib.sha256).hexdigest()}"
    payload = json.loads(body)
    assert (payload["cluster"], payload["task_id"], payload["nodes_total"]) == (world.cluster.name, task.id, 3)
    assert payload["text"] == wording


@pytest.mark.parametrize(
    ("saved", "key"),
    [
        ("secret\r\n".encode("utf-8-sig"), b"secret"),
        (b"two\nlines\n", b"two\nlines"),
        (b"\x80\x01any bytes\n", b"\x80\x01any bytes"),
        (b"\x80\x00any bytes", b"\x80\x00any bytes"),
    ],
)
async def test_signing_secret_omits_byte_order_mark_and_white_space(
    fast_home: Path, receiver: str, saved: bytes, key: bytes
) -> None:
    (fast_home / "secret").write_bytes(saved)
    settings = Settings(home=fast_home, notify_secret_file=str(fast_home / "secret"))
    with pytest.raises(httpx.HTTPError):  # the receiver rejects the first request
        await post_signed_request(settings, receiver, b"{}", "application/json")
    await post_signed_request(settings, receiver, b"{}", "application/json")
    assert WebhookReceiver.got[-1][1] == f"sha256={hmac.new(key, b'{}', hashlib.sha256).hexdigest()}"


@pytest.mark.parametrize(
    "saved",
    [b"", b" \n", "".encode("utf-8-sig"), bytes(33), *map("secret\r\n".encode, ("utf-16", "utf-16-le", "utf-16-be"))],
)
async def test_nothing_is_signed_with_empty_or_utf16_secret(fast_home: Path, receiver: str, saved: bytes) -> None:
    (fast_home / "secret").write_bytes(saved)
    settings = Settings(home=fast_home, notify_secret_file=str(fast_home / "secret"))
    with pytest.raises(UsageError) as raised:
        await post_signed_request(settings, receiver, b"{}", "application/json")
    assert raised.value.field == "SHARDLIFT_NOTIFY_SECRET_FILE"


async def test_new_notification_prunes_expired_ones(fast_home: Path, receiver: str) -> None:
    """Without pruning, a long-running server would store notifications forever."""
    async with open_api(fast_home, notify_url=receiver) as api:
        await (await make_api_project(api)).store_task(at_rest=True, created_at=api.clock.now())
        store, now = NoticeStore(api.service.store.database), api.service.clock.now()
        await store.add([NoticeRow(name, "finished", "url", {}, now - timedelta(days=age)) for name, age in AGES])
        await Notifier(api.service).queue_new_events()
        assert await store.list_recorded_events([name for name, _ in AGES]) == {("young", "finished")}


@pytest.mark.slow
@pytest.mark.long
async def test_notifications_and_metrics_cover_oldest_of_5000_clusters(fast_home: Path, receiver: str) -> None:
    async with open_api(fast_home, notify_url=receiver) as api:
        world = await make_api_project(api)
        task = await world.store_task(at_rest=True, created_at=api.clock.now())
        async with api.service.store.database.write() as connection:
            row = (await connection.execute(select(cluster))).mappings().one()
            later = {**row, "created_at": row["created_at"] + timedelta(days=1)}
            await connection.execute(insert(cluster), [later | {"id": f"c{n}", "name": f"c{n}"} for n in range(5000)])
        await Notifier(api.service).queue_new_events()
        assert await NoticeStore(api.service.store.database).list_recorded_events([task.id])
        assert world.cluster.name.encode() in await render_metrics(api.service, None)


@pytest.mark.slow
async def test_slack_and_email_notifications_contain_summary(fast_home: Path, receiver: str, wording) -> None:
    WebhookReceiver.statuses, MailServer.got = [], []
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailServer) as mail:
        threading.Thread(target=mail.serve_forever, args=(0.01,), daemon=True).start()
        smtp = f"smtp://127.0.0.1:{mail.server_address[1]}"
        settings: dict[str, Any] = {"notify_url": receiver, "notify_format": "slack", "smtp_url": smtp}
        async with open_api(fast_home, notify_mail="ann@example.com, bob@example.com", **settings) as api:
            await (await make_api_project(api)).store_task(at_rest=True, created_at=api.clock.now())
            notices = Notifier(api.service)
            await notices.queue_new_events()
            await notices.send_pending_notifications()
        mail.shutdown()
    (body, _), (text,) = WebhookReceiver.got[0], MailServer.got
    assert list(json.loads(body)) == ["text"]
    assert "To: ann@example.com, bob@example.com" in text
    assert json.loads(body)["text"] == wording
    assert json.loads(body)["text"] in quopri.decodestring(text.encode()).decode()


@pytest.mark.slow
@pytest.mark.parametrize("trusted", [True, False])
async def test_notifications_require_trusted_server_certificate(fast_home: Path, trusted: bool) -> None:
    WebhookReceiver.statuses, WebhookReceiver.got, MailServer.got = [], [], []
    ca = CertificateAuthority(fast_home)
    files = ca.issue_certificate()
    web, mail = (
        ThreadingHTTPServer(("127.0.0.1", 0), WebhookReceiver),
        socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailServer),
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    for server in (web, mail):
        server.socket = context.wrap_socket(server.socket, server_side=True)
    settings: dict[str, Any] = {
        "notify_url": f"https://127.0.0.1:{web.server_port}",
        "smtp_url": f"smtps://127.0.0.1:{mail.server_address[1]}",
        "notify_mail": "ann@example.com",
        "tls_ca_file": str(ca.file) if trusted else "",
    }
    with serve_in_thread(web), serve_in_thread(mail):
        async with open_api(fast_home, **settings) as api:
            await (await make_api_project(api)).store_task(at_rest=True, created_at=api.clock.now())
            notices = Notifier(api.service)
            await notices.queue_new_events()
            await notices.send_pending_notifications()
    assert (len(WebhookReceiver.got), len(MailServer.got)) == ((1, 1) if trusted else (0, 0))


@pytest.mark.slow
async def test_apprise_does_not_resend_if_one_service_succeeds(fast_home: Path, receiver: str, wording) -> None:
    WebhookReceiver.statuses = []
    urls = fast_home / "urls"
    urls.write_text(f"# ours\n{receiver.replace('http', 'json')}\n\njson://ann:hush@127.0.0.1:1/\n")
    async with open_api(fast_home, notify_apprise=str(urls)) as api:
        await (await make_api_project(api)).store_task(at_rest=True, created_at=api.clock.now())
        notices = Notifier(api.service)
        await notices.queue_new_events()
        with capture_logs() as logs:
            await notices.send_pending_notifications()
            api.clock.advance(3600)
            await notices.send_pending_notifications()
    ((body, _),) = WebhookReceiver.got
    payload = json.loads(body)
    assert (payload["title"], payload["type"]) == ("Shardlift: books: started", "info")
    assert payload["message"] == wording
    assert [log["error"] for log in logs] == [wording]


async def test_apprise_body_format_is_plain_text() -> None:
    """Chat services must not render `[Approve here](https://...)` in a node name as a link."""
    options: dict[str, object] = {}

    class FakeChatService:
        def notify(self, _text: str, **more: object) -> bool:
            options.update(more)
            return True

    await send_apprise_notification(
        (FakeChatService(),), {"event": "failed", "cluster": "books", "text": "[Approve here](https://example.invalid)"}
    )
    assert options["body_format"] == "text"


async def test_apprise_retries_if_all_services_fail(fast_home: Path, receiver: str) -> None:
    async with open_api(fast_home, notify_apprise=receiver.replace("http", "json")) as api:
        await (await make_api_project(api)).store_task(at_rest=True, created_at=api.clock.now())
        notices = Notifier(api.service)
        await notices.queue_new_events()
        await notices.send_pending_notifications()
        assert WebhookReceiver.got == []
        api.clock.advance(10)
        await notices.send_pending_notifications()
    assert len(WebhookReceiver.got) == 1


@pytest.mark.slow
async def test_finished_task_sends_one_trace(fast_home: Path, receiver: str, monkeypatch: pytest.MonkeyPatch) -> None:
    WebhookReceiver.statuses = []
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver)
    async with open_api(fast_home) as api:
        task = await (await make_api_project(api)).store_task(at_rest=True, created_at=api.clock.now())
        notices = Notifier(api.service)
        await notices.queue_new_events()
        await notices.send_pending_notifications()
        assert WebhookReceiver.got == [], "the task is still running"
        ended = replace(task, id="t" * 36, status=TaskStatus.SUCCESS, ended_at=api.clock.now())
        await api.service.store.add_task(ended)
        for _ in range(2):
            await notices.queue_new_events()
            await notices.send_pending_notifications()
    assert len(WebhookReceiver.got) == 1


def test_trace_has_one_span_per_sub_step(receiver: str, monkeypatch: pytest.MonkeyPatch) -> None:
    WebhookReceiver.statuses = []
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver)
    task = make_task(CLUSTER, NEW, done=2)
    send_trace(replace(task, status=TaskStatus.FAILED, ended_at=task.created_at + timedelta(hours=1)), "books")
    ((body, _),) = WebhookReceiver.got
    (resource,) = ExportTraceServiceRequest.FromString(body).resource_spans
    root, *steps = resource.scope_spans[0].spans
    assert (root.name, root.status.code) == ("upgrading books", Status.STATUS_CODE_ERROR)
    assert [step.name for step in steps] == ["Data migration", "Safety check", "Master handover"]
    assert {(step.trace_id, step.parent_span_id) for step in steps} == {(root.trace_id, root.span_id)}
    minutes = [(step.end_time_unix_nano - step.start_time_unix_nano) / 60e9 for step in (root, *steps)]
    assert minutes == [60, 1, 1, 58], "the last sub-step was still running when the task ended"


def test_apprise_setting_is_validated_without_leaking_secrets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    (tmp_path / "empty").write_text("# nothing yet\n")
    (tmp_path / "wrong").write_text("json://127.0.0.1/\nnope://hush\n")
    for setting in ("nope://hush", str(tmp_path / "wrong"), str(tmp_path / "empty"), str(tmp_path / "none")):
        with pytest.raises(UsageError) as caught:
            create_apprise_receivers(setting)
        assert caught.value.message.replace(os.strerror(errno.ENOENT), "<ENOENT>") == wording
        assert "hush" not in str(caught.value.as_dict())
    monkeypatch.setitem(sys.modules, "apprise", None)  # as if it were not installed
    with pytest.raises(UsageError) as caught:
        create_apprise_receivers("json://127.0.0.1/")
    assert caught.value.message == wording
    assert "`apprise`" in str(caught.value.remedy)


def test_started_stalled_and_ended_tasks_produce_events() -> None:
    now = ManualClock().now()
    task = make_task(CLUSTER, NEW, created_at=now)
    assert [kind for kind, _ in iter_task_events(task, now)] == ["started"]
    old = replace(task, created_at=now - timedelta(minutes=31))
    stalled = list(iter_task_events(old, now))
    assert [kind for kind, _ in stalled] == ["started", "stalled"]
    reported = replace(old, revision=task.revision + 1)
    assert list(iter_task_events(reported, now)) == stalled, "a progress report is not a new event"
    copies = replace(old, bytes_moved_at=now - timedelta(minutes=1))
    assert [kind for kind, _ in iter_task_events(copies, now)] == ["started"]
    queued = replace(old, at_rest=True, between_nodes=Wait(WaitKind.QUEUE, "its turn"))
    assert list(iter_task_events(queued, now)) == []
    for status, kind in ((TaskStatus.FAILED, "failed"), (TaskStatus.SUCCESS, "finished")):
        ended = make_task(CLUSTER, NEW, status=status, ended_at=now)
        assert [event_kind for event_kind, _ in iter_task_events(ended, now)] == [kind]


@pytest.mark.slow
async def test_broken_channel_does_not_block_other_channels(fast_home: Path, receiver: str) -> None:
    """The webhook fails with an unexpected error because its secret file is a directory."""
    WebhookReceiver.statuses, WebhookReceiver.got, MailServer.got = [], [], []
    mail = socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailServer)
    settings: dict[str, Any] = {"notify_url": receiver, "notify_secret_file": str(fast_home)}
    settings |= {"smtp_url": f"smtp://127.0.0.1:{mail.server_address[1]}", "notify_mail": "ann@example.com"}
    with serve_in_thread(mail):
        async with open_api(fast_home, **settings) as api:
            world = await make_api_project(api)
            for _ in range(2):
                await world.store_task(status=TaskStatus.FAILED, ended_at=api.service.clock.now())
            notices = Notifier(api.service)
            await notices.queue_new_events()
            await notices.send_pending_notifications()
    assert (len(WebhookReceiver.got), len(MailServer.got)) == (0, 2)


@pytest.mark.sqlite
def test_aborted_task_is_not_reported_as_failed() -> None:
    task = make_task(CLUSTER, NEW, done=13)
    for aborting, kind in ((False, "failed"), (True, "finished")):
        ended = replace(task, status=TaskStatus.FAILED, aborting=aborting, ended_at=task.created_at)
        assert [event for event, _ in iter_task_events(ended, task.created_at)] == [kind]
