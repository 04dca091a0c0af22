"""Notifications that a task has started, needs an operator, has stalled, has failed or has finished."""

import asyncio
import codecs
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

from shardlift.background.apprise_channel import create_apprise_receivers, send_apprise_notification
from shardlift.background.traces import is_tracing_enabled, send_trace
from shardlift.config.settings import Settings
from shardlift.config.text_files import read_file_or_stdin
from shardlift.errors import NotFoundError, ShardliftError, UsageError
from shardlift.messages.quoting import command
from shardlift.model import Cluster, StepStatus, Task, TaskStatus, WaitKind
from shardlift.model.wait import CANARY_INCIDENTS, CONNECTION_PROBLEM
from shardlift.service.service import Service
from shardlift.store.notices import NoticeRow, NoticeStore
from shardlift.summary.data import Summary
from shardlift.summary.phase import Phase, get_task_phase
from shardlift.summary.summaries import summarize_task_offline
from shardlift.summary.wording import join_text
from shardlift.tls.contexts import create_client_tls_context

_POLL_INTERVAL_S = 15.0
_STALL_THRESHOLD = timedelta(minutes=30)
_MAX_EVENT_AGE = timedelta(hours=1)  # skips old tasks when notifications are first enabled
_BACKOFF_S = 10
_MAX_BACKOFF_S = 3600
_RETRY_PERIOD = timedelta(days=1)
_RETENTION = timedelta(days=90)
_TIMEOUT_S = 20.0
_CANARY_NOTICES_MAX = 3  # a service manager can restart a crashing canary all night
_FINAL_EVENTS = {"failed", "finished"}
_OPERATOR_WAITS = {Phase.APPROVAL: WaitKind.APPROVAL, Phase.BY_HAND: WaitKind.HOST, Phase.PAUSED: WaitKind.PAUSE}
_ACTIVE_PHASES = {Phase.RUNS, Phase.PAUSES, Phase.ENDS, Phase.UNREACHED}
_OPENINGS = {
    "started": "Shardlift has started working on {}.",
    "stalled": "There has been no progress on {} for 30 minutes.",
}

_log = structlog.get_logger(__name__)


def iter_task_events(task: Task, now: datetime, *, returned: bool = False) -> Iterator[tuple[str, str]]:
    """Yield a (kind, key) pair for each of the task's notification events.

    Each key is unique within the task. Set `returned` if the task failed and Shardlift started its rollback
    automatically.
    """
    phase = get_task_phase(task)
    if task.status is TaskStatus.RUNNING:
        if phase is not Phase.QUEUE:
            yield "started", "started"
        evidence = {} if task.waits is None else task.waits.evidence
        if CONNECTION_PROBLEM in evidence:
            yield "waits", f"waits-access-{len(task.completed)}-{task.execute_times}"
        elif incidents := evidence.get(CANARY_INCIDENTS):
            yield "waits", f"waits-canary-{min(int(str(incidents)), _CANARY_NOTICES_MAX)}-{task.execute_times}"
        elif phase in _OPERATOR_WAITS:
            yield "waits", f"waits-{_OPERATOR_WAITS[phase]}-{len(task.completed)}-{task.execute_times}"
        elif phase in _ACTIVE_PHASES and _is_progress_expected(task) and now - task.stall_begins_at >= _STALL_THRESHOLD:
            yield "stalled", f"stalled-{task.stall_begins_at.timestamp():.0f}"
    elif phase is Phase.FAILED or returned:
        yield "failed", f"failed-{task.execute_times}"
    else:
        yield "finished", "finished"


def _is_progress_expected(task: Task) -> bool:
    """Return whether the task is expected to be making progress.

    This is false right after a long pause or a retry, when the next sub-step has not started yet. It is also false
    when an abort is about to end a long wait for an operator.
    """
    if task.waits is not None and task.waits.kind in _OPERATOR_WAITS.values():
        return False
    rows = [row for row in task.steps if row.begin is not None]
    return not rows or any(row.status is StepStatus.RUNNING for row in rows)


def build_notification(kind: str, task: Task, cluster: Cluster, summary: Summary) -> dict[str, Any]:
    """Return the notification payload. All fields except `text` are a stable interface."""
    parts = (_OPENINGS.get(kind, "").format(cluster.name), f"{summary.sentence}.", summary.detail, *summary.commands)
    return {
        "event": kind,
        "cluster": cluster.name,
        "task_id": task.id,
        "kind": str(task.kind),
        "status": str(task.status),
        "nodes_completed": len(task.completed),
        "nodes_total": len(task.total),
        "text": str(join_text(parts)),
    }


class Notifier:
    """Detects task events and sends notifications. Failed deliveries are retried for one day."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._settings = settings = service.settings
        self._store = NoticeStore(service.store.database)
        self._receivers = create_apprise_receivers(settings.notify_apprise) if settings.notify_apprise else ()
        targets = {
            "url": settings.notify_url,
            "mail": settings.notify_mail,
            "apprise": self._receivers,
            "traces": is_tracing_enabled(),
        }
        self.channels = tuple(name for name, target in targets.items() if target)

    async def run(self) -> None:
        """Queue and send notifications until canceled. Returns immediately if no channel is configured."""
        if not self.channels:
            return
        while True:
            try:
                await self.queue_new_events()
                await self.send_pending_notifications()
            except ShardliftError as error:
                _log.warning("notices_delayed", error=error.message)
            await self._service.clock.sleep(_POLL_INTERVAL_S)

    async def queue_new_events(self) -> None:
        """Queue a notification for each new event."""
        now = self._service.clock.now()
        recent = await self._service.list_recent_tasks(now - _MAX_EVENT_AGE)
        if not recent:
            return
        known = await self._store.list_recorded_events([task.id for task in recent])
        returned = {task.plan.undoes for task in recent if task.plan.automatic}
        events = (
            (task, *task_event)
            for task in recent
            for task_event in iter_task_events(task, now, returned=task.id in returned)
        )
        new_events = [(task, kind, event) for task, kind, event in events if (task.id, event) not in known]
        clusters = {entry.id: entry for entry in (await self._service.list_clusters()).items} if new_events else {}
        rows = []
        for task, kind, event in new_events:
            if (cluster := clusters.get(task.cluster_id)) is not None:
                content = build_notification(
                    kind, task, cluster, await summarize_task_offline(self._service, cluster, task)
                )
                channels = (channel for channel in self.channels if channel != "traces" or kind in _FINAL_EVENTS)
                rows += [NoticeRow(task.id, event, channel, content, now, next_at=now) for channel in channels]
        if rows:
            await self._store.add(rows)
            await self._store.prune(now - _RETENTION)

    async def send_pending_notifications(self) -> None:
        """Send all notifications that are due, to all channels in parallel."""
        await asyncio.gather(*map(self._send_to_channel, self.channels))

    async def _send_to_channel(self, channel: str) -> None:
        """Send a channel's notifications, oldest first. A failure defers the rest to the next poll."""
        for row in await self._store.list_due(self._service.clock.now(), channel):
            try:
                await self._deliver_notification(row)
            except Exception as error:  # noqa: BLE001  (one bad notification must not block later ones)
                reason = str(error)[:200] or type(error).__name__
                _log.warning("notice_not_sent", channel=row.channel, event_name=row.event, error=reason)
                await self._store.record_attempt(row, self._get_retry_time(row))
                return
            await self._store.record_attempt(row, None)

    async def _deliver_notification(self, row: NoticeRow) -> None:
        if row.channel == "url":
            await _post_webhook(self._settings, row.content, f"{row.task_id}:{row.event}")
        elif row.channel == "apprise":
            await send_apprise_notification(self._receivers, row.content)
        elif row.channel == "traces":
            with suppress(NotFoundError):  # the cluster was deleted
                await asyncio.to_thread(send_trace, await self._service.load_task(row.task_id), row.content["cluster"])
        else:
            await asyncio.to_thread(_send_email, self._settings, row.content)

    def _get_retry_time(self, row: NoticeRow) -> datetime | None:
        now = self._service.clock.now()
        pause_s = min(_BACKOFF_S * 2**row.attempts, _MAX_BACKOFF_S)
        return now + timedelta(seconds=pause_s) if now - row.created_at < _RETRY_PERIOD else None


async def _post_webhook(settings: Settings, content: Mapping[str, Any], message_id: str) -> None:
    """Post a notification to the webhook URL. Receivers can detect duplicates by its ID."""
    # Slack interprets these characters as links and channel-wide mentions.
    text = content["text"].replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    document = {"text": text} if settings.notify_format == "slack" else {**content, "id": message_id}
    await post_signed_request(settings, settings.notify_url, json.dumps(document).encode(), "application/json")


async def post_signed_request(settings: Settings, url: str, body: bytes, content_type: str) -> None:
    """Post the body, signed if a secret is configured. Raises httpx.HTTPError unless the request succeeds."""
    headers = {"Content-Type": content_type}
    if settings.notify_secret_file:
        secret = await asyncio.to_thread(_read_signing_secret, settings.notify_secret_file)
        headers["X-Shardlift-Signature"] = f"sha256={hmac.new(secret, body, hashlib.sha256).hexdigest()}"
    async with httpx.AsyncClient(timeout=_TIMEOUT_S, verify=create_client_tls_context(settings)) as client:
        response = await client.post(url, content=body, headers=headers)
    if not response.is_success:  # callers log the error, and httpx's own would include the possibly secret URL
        raise httpx.HTTPError(f"the receiver returned {response.status_code} {response.reason_phrase}")


def _read_signing_secret(file: str) -> bytes:
    """Read the webhook signing secret from a file.

    The secret can be text or binary. Raises UsageError if the file is unreadable or empty, because anyone can sign with
    an empty key. UTF-16 is also an error, because the receiver would expect a different key.
    """
    field = "SHARDLIFT_NOTIFY_SECRET_FILE"
    secret = read_file_or_stdin(file, field).removeprefix(codecs.BOM_UTF8).strip()
    if not secret.strip(b"\0"):  # HMAC pads its key with zeros
        raise UsageError(f"{field} is an empty file: {file}", field=field, value=file, remedy="write a secret to it")
    if secret.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or secret.count(b"\0") > len(secret) / 3:
        raise UsageError(f"{field} is a UTF-16 file: {file}", field=field, value=file, remedy="save the file as UTF-8")
    return secret


def _send_email(settings: Settings, content: Mapping[str, Any]) -> None:
    server = urlsplit(settings.smtp_url)
    context = create_client_tls_context(settings)
    user = unquote(server.username or "")
    host = server.hostname or "localhost"
    to = sorted(settings.get_names("notify_mail"))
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
