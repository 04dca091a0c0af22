"""Tests that task notifications are signed, delivered once, and retried after a failure."""

from __future__ import annotations

import hashlib
import hmac
import json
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

from shardlift.background.apprise_channel import open_receivers, send
from shardlift.background.notices import Notices, events_of, post_signed
from shardlift.background.traces import send_trace
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.model import TaskStatus, Wait, WaitKind
from shardlift.server.metrics import metrics_text
from shardlift.store.notices import NoticeRow, NoticeStore
from shardlift.store.tables import cluster
from tests.support.api.api_client import HandClock, open_api
from tests.support.api.api_world import make_world
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.clusters.samples import make_task
from tests.support.fake_hosts.certificates import Authority
from tests.support.web_receiver import Receiver, receiving, running

pytestmark = pytest.mark.databases

AGES = (("old", 91), ("young", 89))


class MailServer(socketserver.StreamRequestHandler):
    """Minimal SMTP server for clients that do not authenticate."""

    got: list[str]

    def handle(self) -> None:
        self.wfile.write(b"220 test\r\n")
        while word := self.rfile.readline()[:4].upper():
            if word == b"DATA":
                self.wfile.write(b"354 go\r\n")
                self.got.append("".join(line.decode() for line in iter(self.rfile.readline, b".\r\n")))
            self.wfile.write(b"221 bye\r\n" if word == b"QUIT" else b"250 ok\r\n")
            if word == b"QUIT":
                return


@pytest.fixture
def receiver() -> Iterator[str]:
    with receiving(500) as url:
        yield url


async def test_a_message_arrives_once_also_after_a_restart(fast_home: Path, receiver: str) -> None:
    (fast_home / "secret").write_text("secret\n")
    settings: dict[str, Any] = {"notify_url": receiver, "notify_secret_file": str(fast_home / "secret")}
    async with open_api(fast_home, **settings) as api:
        world = await make_world(api)
        task = await world.keep(at_rest=True, created_at=api.clock.now())

        async def work() -> list[str]:
            """Collect and send notifications with a new instance, as after a restart.

            Return the events received so far.
            """
            notices = Notices(api.service)
            await notices.collect()
            await notices.send()
            return [json.loads(body)["event"] for body, _ in Receiver.got]

        assert await work() == [], "the receiver refuses the first one"
        assert await work() == [], "and gets it again after a pause"
        api.clock.forward(10)
        assert await work() == ["started"]
        await world.service.pause(task.id)
        for _ in range(2):
            assert await work() == ["started", "waits"]
    body, signature = Receiver.got[-1]
    assert signature == f"sha256={hmac.new(b'secret', body, hashlib.sha256).hexdigest()}"
    found = json.loads(body)
    assert (found["cluster"], found["task_id"], found["nodes_total"]) == (world.cluster.name, task.id, 3)
    assert found["text"] == (
        f"{world.cluster.name} is paused before its first node until you resume it. Waiting for an operator "
        "to resume it."
    )


@pytest.mark.parametrize(
    ("saved", "key"),
    [
        ("secret\r\n".encode("utf-16"), b"secret"),  # `echo secret > file` in Windows PowerShell
        ("\ufeffsecret\n".encode("utf-16-be"), b"secret"),
        ("secret\r\n".encode("utf-8-sig"), b"secret"),
        (b"two\nlines\n", b"two\nlines"),
        (b"\x80\x01any bytes\n", b"\x80\x01any bytes"),
        (b"\xff\xfe\x01\x00\x02\x00", b"\xff\xfe\x01\x00\x02\x00"),
    ],
)
async def test_the_signing_secret_is_the_same_in_every_encoding(
    fast_home: Path, receiver: str, saved: bytes, key: bytes
) -> None:
    (fast_home / "secret").write_bytes(saved)
    settings = Settings(home=fast_home, notify_secret_file=str(fast_home / "secret"))
    with pytest.raises(httpx.HTTPError):  # the receiver rejects the first request
        await post_signed(settings, receiver, b"{}", "application/json")
    await post_signed(settings, receiver, b"{}", "application/json")
    assert Receiver.got[-1][1] == f"sha256={hmac.new(key, b'{}', hashlib.sha256).hexdigest()}"


async def test_a_new_message_ends_the_storage_of_old_ones(fast_home: Path, receiver: str) -> None:
    """Without pruning, a long-running server would store notifications forever."""
    async with open_api(fast_home, notify_url=receiver) as api:
        await (await make_world(api)).keep(at_rest=True, created_at=api.clock.now())
        store, now = NoticeStore(api.service.store.database), api.service.clock.now()
        await store.add([NoticeRow(name, "finished", "url", {}, now - timedelta(days=age)) for name, age in AGES])
        await Notices(api.service).collect()
        assert await store.known([name for name, _ in AGES]) == {("young", "finished")}


async def test_the_oldest_of_thousands_of_clusters_has_messages_and_metrics(fast_home: Path, receiver: str) -> None:
    async with open_api(fast_home, notify_url=receiver) as api:
        world = await make_world(api)
        task = await world.keep(at_rest=True, created_at=api.clock.now())
        async with api.service.store.database.write() as connection:
            row = (await connection.execute(select(cluster))).mappings().one()
            later = {**row, "created_at": row["created_at"] + timedelta(days=1)}
            await connection.execute(insert(cluster), [later | {"id": f"c{n}", "name": f"c{n}"} for n in range(5000)])
        await Notices(api.service).collect()
        assert await NoticeStore(api.service.store.database).known([task.id])
        assert world.cluster.name.encode() in await metrics_text(api.service, None)


async def test_slack_and_mail_get_the_sentence(fast_home: Path, receiver: str) -> None:
    Receiver.answers, MailServer.got = [], []
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailServer) as mail:
        threading.Thread(target=mail.serve_forever, args=(0.01,), daemon=True).start()
        smtp = f"smtp://127.0.0.1:{mail.server_address[1]}"
        settings: dict[str, Any] = {"notify_url": receiver, "notify_format": "slack", "smtp_url": smtp}
        async with open_api(fast_home, notify_mail="ann@example.com, bob@example.com", **settings) as api:
            await (await make_world(api)).keep(at_rest=True, created_at=api.clock.now())
            notices = Notices(api.service)
            await notices.collect()
            await notices.send()
        mail.shutdown()
    (body, _), (text,) = Receiver.got[0], MailServer.got
    assert list(json.loads(body)) == ["text"]
    assert "To: ann@example.com, bob@example.com" in text
    assert "Shardlift has started working on" in text


@pytest.mark.parametrize("trusted", [True, False])
async def test_only_servers_with_a_trusted_certificate_get_messages(fast_home: Path, trusted: bool) -> None:
    Receiver.answers, Receiver.got, MailServer.got = [], [], []
    authority = Authority(fast_home)
    files = authority.issue()
    web, mail = (
        ThreadingHTTPServer(("127.0.0.1", 0), Receiver),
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
        "tls_ca_file": str(authority.file) if trusted else "",
    }
    with running(web), running(mail):
        async with open_api(fast_home, **settings) as api:
            await (await make_world(api)).keep(at_rest=True, created_at=api.clock.now())
            notices = Notices(api.service)
            await notices.collect()
            await notices.send()
    assert (len(Receiver.got), len(MailServer.got)) == ((1, 1) if trusted else (0, 0))


async def test_services_of_apprise_get_the_sentence_once_if_one_of_them_works(fast_home: Path, receiver: str) -> None:
    Receiver.answers = []
    urls = fast_home / "urls"
    urls.write_text(f"# ours\n{receiver.replace('http', 'json')}\n\njson://ann:hush@127.0.0.1:1/\n")
    async with open_api(fast_home, notify_apprise=str(urls)) as api:
        await (await make_world(api)).keep(at_rest=True, created_at=api.clock.now())
        notices = Notices(api.service)
        await notices.collect()
        with capture_logs() as logs:
            await notices.send()
            api.clock.forward(3600)
            await notices.send()
    ((body, _),) = Receiver.got
    found = json.loads(body)
    assert (found["title"], found["type"]) == ("Shardlift: books: started", "info")
    assert found["message"].startswith("Shardlift has started working on books")
    assert [log["error"] for log in logs] == ["not accepted by JSON"]


async def test_apprise_knows_that_the_text_is_plain() -> None:
    """Chat services must not render `[Approve here](https://...)` in a node name as a link."""
    told: dict[str, object] = {}

    class Chat:
        def notify(self, _text: str, **more: object) -> bool:
            told.update(more)
            return True

    await send((Chat(),), {"event": "failed", "cluster": "books", "text": "[Approve here](https://example.invalid)"})  # type: ignore[arg-type]
    assert told["body_format"] == "text"


async def test_apprise_tries_again_if_no_service_works(fast_home: Path, receiver: str) -> None:
    async with open_api(fast_home, notify_apprise=receiver.replace("http", "json")) as api:
        await (await make_world(api)).keep(at_rest=True, created_at=api.clock.now())
        notices = Notices(api.service)
        await notices.collect()
        await notices.send()
        assert Receiver.got == []
        api.clock.forward(10)
        await notices.send()
    assert len(Receiver.got) == 1


async def test_a_task_that_has_ended_sends_one_trace(
    fast_home: Path, receiver: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    Receiver.answers = []
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver)
    async with open_api(fast_home) as api:
        task = await (await make_world(api)).keep(at_rest=True, created_at=api.clock.now())
        notices = Notices(api.service)
        await notices.collect()
        await notices.send()
        assert Receiver.got == [], "it still runs"
        ended = replace(task, id="t" * 36, status=TaskStatus.SUCCESS, ended_at=api.clock.now())
        await api.service.store.add_task(ended)
        for _ in range(2):
            await notices.collect()
            await notices.send()
    assert len(Receiver.got) == 1


def test_a_trace_has_a_span_for_each_sub_step(receiver: str, monkeypatch: pytest.MonkeyPatch) -> None:
    Receiver.answers = []
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", receiver)
    task = make_task(CLUSTER, NEW, done=2)
    send_trace(replace(task, status=TaskStatus.FAILED, ended_at=task.created_at + timedelta(hours=1)), "books")
    ((body, _),) = Receiver.got
    (resource,) = ExportTraceServiceRequest.FromString(body).resource_spans
    whole, *steps = resource.scope_spans[0].spans
    assert (whole.name, whole.status.code) == ("upgrading books", Status.STATUS_CODE_ERROR)
    assert [step.name for step in steps] == ["Data migration", "Safety check", "Master handover"]
    assert {(step.trace_id, step.parent_span_id) for step in steps} == {(whole.trace_id, whole.span_id)}
    minutes = [(step.end_time_unix_nano - step.start_time_unix_nano) / 60e9 for step in (whole, *steps)]
    assert minutes == [60, 1, 1, 58], "the last one was running at the end"


def test_the_setting_of_apprise_is_checked_without_showing_a_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "empty").write_text("# nothing yet\n")
    (tmp_path / "wrong").write_text("json://127.0.0.1/\nnope://hush\n")
    for setting, says in (
        ("nope://hush", "URL 1 in"),
        (str(tmp_path / "wrong"), "URL 2 in"),
        (str(tmp_path / "empty"), "contains no URL"),
        (str(tmp_path / "none"), "cannot be read"),
    ):
        with pytest.raises(UsageError, match=says) as caught:
            open_receivers(setting)
        assert "hush" not in str(caught.value.as_dict())
    monkeypatch.setitem(sys.modules, "apprise", None)  # as if it were not installed
    with pytest.raises(UsageError, match="Apprise is not installed") as caught:
        open_receivers("json://127.0.0.1/")
    assert "`apprise` extra" in str(caught.value.remedy)


def test_each_end_of_a_task_and_a_standstill_are_events() -> None:
    now = HandClock().now()
    task = make_task(CLUSTER, NEW, created_at=now)
    assert [kind for kind, _ in events_of(task, now)] == ["started"]
    old = replace(task, created_at=now - timedelta(minutes=31))
    stalled = list(events_of(old, now))
    assert [kind for kind, _ in stalled] == ["started", "stalled"]
    reported = replace(old, revision=task.revision + 1)
    assert list(events_of(reported, now)) == stalled, "a report of the sub-step is no new event"
    copies = replace(old, bytes_moved_at=now - timedelta(minutes=1))
    assert [kind for kind, _ in events_of(copies, now)] == ["started"]
    queued = replace(old, at_rest=True, between_nodes=Wait(WaitKind.QUEUE, "its turn"))
    assert list(events_of(queued, now)) == []
    for status, kind in ((TaskStatus.FAILED, "failed"), (TaskStatus.SUCCESS, "finished")):
        ended = make_task(CLUSTER, NEW, status=status, ended_at=now)
        assert [one for one, _ in events_of(ended, now)] == [kind]


async def test_a_broken_channel_holds_up_no_other_one(fast_home: Path, receiver: str) -> None:
    """The webhook fails with an unexpected error because its secret file is a directory."""
    Receiver.answers, Receiver.got, MailServer.got = [], [], []
    mail = socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailServer)
    settings: dict[str, Any] = {"notify_url": receiver, "notify_secret_file": str(fast_home)}
    settings |= {"smtp_url": f"smtp://127.0.0.1:{mail.server_address[1]}", "notify_mail": "ann@example.com"}
    with running(mail):
        async with open_api(fast_home, **settings) as api:
            world = await make_world(api)
            for _ in range(2):
                await world.keep(status=TaskStatus.FAILED, ended_at=api.service.clock.now())
            notices = Notices(api.service)
            await notices.collect()
            await notices.send()
    assert (len(Receiver.got), len(MailServer.got)) == (0, 2)


@pytest.mark.sqlite
def test_an_aborted_task_has_not_failed() -> None:
    task = make_task(CLUSTER, NEW, done=13)
    for aborting, kind in ((False, "failed"), (True, "finished")):
        ended = replace(task, status=TaskStatus.FAILED, aborting=aborting, ended_at=task.created_at)
        assert [event for event, _ in events_of(ended, task.created_at)] == [kind]
