"""Notifications that a task has started, needs an operator, has stalled, has failed or has finished."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
import smtplib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from email.message import EmailMessage
from functools import partial
from typing import Any
from urllib.parse import unquote, urlsplit

import httpx
import structlog

from shardlift.background.apprise_channel import open_receivers, send
from shardlift.background.traces import send_trace, traces_wanted
from shardlift.config.reading import content_of, text_of
from shardlift.config.settings import Settings
from shardlift.errors import NotFoundError, ShardliftError
from shardlift.model import Cluster, StepStatus, Task, TaskStatus, WaitKind
from shardlift.service.service import Service
from shardlift.store.notices import NoticeRow, NoticeStore
from shardlift.summary.data import Summary
from shardlift.summary.phase import Phase, phase_of
from shardlift.summary.summaries import of_task_alone
from shardlift.summary.wording import joined
from shardlift.system.tls import client_context
from shardlift.text.printed import command

_LOOK_S = 15.0
_STALLED = timedelta(minutes=30)
_NEWS = timedelta(hours=1)  # skips old tasks when notifications are first enabled
_PAUSE_S, _PAUSE_MAX_S = 10, 3600
_TRY_FOR = timedelta(days=1)
_KEPT = timedelta(days=90)
_TIMEOUT_S = 20.0
_ENDS = {"failed", "finished"}
_FOR_PEOPLE = {Phase.APPROVAL: WaitKind.APPROVAL, Phase.BY_HAND: WaitKind.HOST, Phase.PAUSED: WaitKind.PAUSE}
_MOVING = {Phase.RUNS, Phase.PAUSES, Phase.ENDS, Phase.UNREACHED}
_OPENINGS = {
    "started": "Shardlift has started working on {}.",
    "stalled": "There has been no progress on {} for 30 minutes.",
}

_log = structlog.get_logger(__name__)


def events_of(task: Task, now: datetime, *, returned: bool = False) -> Iterator[tuple[str, str]]:
    """Yield the task's notification events, each as a kind and a key that is unique within the task.

    `returned`: the task failed, and Shardlift started its rollback automatically.
    """
    phase = phase_of(task)
    if task.status is TaskStatus.RUNNING:
        if phase is not Phase.QUEUE:
            yield "started", "started"
        if phase in _FOR_PEOPLE:
            yield "waits", f"waits-{_FOR_PEOPLE[phase]}-{len(task.completed)}-{task.execute_times}"
        elif phase in _MOVING and _at_work(task) and now - task.moved_at >= _STALLED:
            yield "stalled", f"stalled-{task.moved_at.timestamp():.0f}"
    elif phase is Phase.FAILED or returned:
        yield "failed", f"failed-{task.execute_times}"
    else:
        yield "finished", "finished"


def _at_work(task: Task) -> bool:
    """Return whether the task is expected to be making progress.

    This is false right after a long pause or a retry, when the next sub-step has not started yet.
    """
    rows = [row for row in task.steps if row.begin is not None]
    return not rows or any(row.status is StepStatus.RUNNING for row in rows)


def message(kind: str, task: Task, cluster: Cluster, summary: Summary) -> dict[str, Any]:
    """Return the notification payload. All fields except `text` are a stable interface."""
    said = (_OPENINGS.get(kind, "").format(cluster.name), f"{summary.sentence}.", summary.detail, *summary.commands)
    return {
        "event": kind,
        "cluster": cluster.name,
        "task_id": task.id,
        "kind": str(task.kind),
        "status": str(task.status),
        "nodes_completed": len(task.completed),
        "nodes_total": len(task.total),
        "text": str(joined(said)),
    }


class Notices:
    """Detects task events and sends notifications. Failed deliveries are retried for one day."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._settings = settings = service.settings
        self._store = NoticeStore(service.store.database)
        self._receivers = open_receivers(settings.notify_apprise) if settings.notify_apprise else ()
        places = {
            "url": settings.notify_url,
            "mail": settings.notify_mail,
            "apprise": self._receivers,
            "traces": traces_wanted(),
        }
        self.channels = tuple(name for name, place in places.items() if place)

    async def run(self) -> None:
        """Queue and send notifications until canceled. Returns immediately if no channel is configured."""
        if not self.channels:
            return
        while True:
            try:
                await self.collect()
                await self.send()
            except ShardliftError as error:
                _log.warning("notices_delayed", error=error.message)
            await self._service.clock.sleep(_LOOK_S)

    async def collect(self) -> None:
        """Queue a notification for each new event."""
        now = self._service.clock.now()
        fresh = await self._service.recent_tasks(now - _NEWS)
        if not fresh:
            return
        known = await self._store.known([task.id for task in fresh])
        returned = {task.plan.undoes for task in fresh if task.plan.automatic}
        events = ((task, *one) for task in fresh for one in events_of(task, now, returned=task.id in returned))
        news = [(task, kind, event) for task, kind, event in events if (task.id, event) not in known]
        clusters = {one.id: one for one in (await self._service.clusters()).items} if news else {}
        rows = []
        for task, kind, event in news:
            if (cluster := clusters.get(task.cluster_id)) is not None:
                content = message(kind, task, cluster, await of_task_alone(self._service, cluster, task))
                channels = (one for one in self.channels if one != "traces" or kind in _ENDS)
                rows += [NoticeRow(task.id, event, one, content, now, next_at=now) for one in channels]
        if rows:
            await self._store.add(rows)
            await self._store.forget(now - _KEPT)

    async def send(self) -> None:
        """Send all notifications that are due, to all channels in parallel."""
        await asyncio.gather(*map(self._send_to, self.channels))

    async def _send_to(self, channel: str) -> None:
        """Send a channel's notifications, oldest first. A failure defers the rest to the next poll."""
        for row in await self._store.due(self._service.clock.now(), channel):
            try:
                await self._deliver(row)
            except Exception as error:  # noqa: BLE001  (one bad notification must not block later ones)
                reason = str(error)[:200] or type(error).__name__
                _log.warning("notice_not_sent", channel=row.channel, event_name=row.event, error=reason)
                await self._store.tried(row, self._again(row))
                return
            await self._store.tried(row, None)

    async def _deliver(self, row: NoticeRow) -> None:
        if row.channel == "url":
            await _post(self._settings, row.content, f"{row.task_id}:{row.event}")
        elif row.channel == "apprise":
            await send(self._receivers, row.content)
        elif row.channel == "traces":
            with suppress(NotFoundError):  # the cluster was deleted
                await asyncio.to_thread(send_trace, await self._service.task(row.task_id), row.content["cluster"])
        else:
            await asyncio.to_thread(_mail, self._settings, row.content)

    def _again(self, row: NoticeRow) -> datetime | None:
        now = self._service.clock.now()
        pause_s = min(_PAUSE_S * 2**row.attempts, _PAUSE_MAX_S)
        return now + timedelta(seconds=pause_s) if now - row.created_at < _TRY_FOR else None


async def _post(settings: Settings, content: Mapping[str, Any], number: str) -> None:
    """Post a notification to the webhook URL. Receivers can detect duplicates by its ID."""
    # Slack interprets these characters as links and channel-wide mentions.
    text = content["text"].replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    document = {"text": text} if settings.notify_format == "slack" else {**content, "id": number}
    await post_signed(settings, settings.notify_url, json.dumps(document).encode(), "application/json")


async def post_signed(settings: Settings, url: str, body: bytes, kind: str) -> None:
    """Post the body, signed if a secret is configured. Raises httpx.HTTPError unless the request succeeds."""
    headers = {"Content-Type": kind}
    if settings.notify_secret_file:
        secret = await asyncio.to_thread(_signing_secret, settings.notify_secret_file)
        headers["X-Shardlift-Signature"] = f"sha256={hmac.new(secret, body, hashlib.sha256).hexdigest()}"
    async with httpx.AsyncClient(timeout=_TIMEOUT_S, verify=client_context(settings)) as client:
        answer = await client.post(url, content=body, headers=headers)
    if not answer.is_success:  # callers log the error, and httpx's own would include the possibly secret URL
        raise httpx.HTTPError(f"the receiver returned {answer.status_code} {answer.reason_phrase}")


def _signing_secret(file: str) -> bytes:
    """Read the signing secret. Text in any encoding is converted to UTF-8; binary content is not converted."""
    content = content_of(file, "SHARDLIFT_NOTIFY_SECRET_FILE")
    try:
        text = text_of(content)
    except ValueError:
        return content.strip()
    return (text.encode() if "".join(text.split()).isprintable() else content).strip()


def _mail(settings: Settings, content: Mapping[str, Any]) -> None:
    server, context = urlsplit(settings.smtp_url), client_context(settings)
    user, host = unquote(server.username or ""), server.hostname or "localhost"
    to = sorted(settings.names_in("notify_mail"))
    mail = EmailMessage()
    mail["Subject"] = f"Shardlift: {content['cluster']}: {content['event']}"
    mail["From"] = settings.notify_from or (user if "@" in user else f"shardlift@{host}")
    mail["To"] = ", ".join(to)
    mail.set_content(f"{content['text']}\n\n{command('shardlift task show {}', content['task_id'])}\n")
    encrypted = server.scheme == "smtps"
    kind = partial(smtplib.SMTP_SSL, context=context) if encrypted else smtplib.SMTP
    with kind(host, server.port or 0, timeout=_TIMEOUT_S) as client:
        if server.password:
            if not encrypted:
                client.starttls(context=context)
            client.login(user, unquote(server.password))
        client.send_message(mail)
