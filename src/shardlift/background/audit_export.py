"""Export of the audit log to a file, a syslog server or a URL, as configured.

The export never blocks requests. The records and each channel's position are stored in the database, so nothing is lost
on restart.
"""

import asyncio
import os
import socket
import stat
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx
import structlog

from shardlift.background.notifications import post_signed_request
from shardlift.config.state_dir import PRIVATE_FILE_MODE
from shardlift.errors import ShardliftError, UsageError
from shardlift.messages.quoting import command
from shardlift.service.service import Service
from shardlift.store.audit import AuditRow
from shardlift.store.audit_chain import serialize_audit_record
from shardlift.store.audit_export import AuditExportBatch, AuditExportStore

_POLL_INTERVAL_S = 1.0
_BACKOFF_S = 5
_MAX_BACKOFF_S = 300
_TIMEOUT_S = 10.0
_CLOSE_TIMEOUT_S = 2.0
_SYSLOG_PORT = 514
_PRIORITY = 10 * 8 + 5  # facility authpriv, severity notice
_OTHERS_WRITE = stat.S_IWGRP | stat.S_IWOTH

_log = structlog.get_logger(__name__)


class AuditExporter:
    """Exports audit records in order, and retries those that a receiver does not accept."""

    def __init__(self, service: Service) -> None:
        self._clock = service.clock
        self._settings = settings = service.settings
        self._store = AuditExportStore(service.store.database)
        self._failures = Counter[str]()
        targets = {"file": settings.audit_file, "syslog": settings.audit_syslog, "url": settings.audit_url}
        self.channels = tuple(name for name, target in targets.items() if target)

    async def register_channels(self) -> None:
        """Register the channels so that all future records are exported. Call this before the first request."""
        for channel in self.channels:
            await self._store.register_channel(channel, self._clock.now())

    async def run(self) -> None:
        """Export to each channel independently until canceled."""
        await asyncio.gather(*map(self._run_channel, self.channels))

    async def _run_channel(self, channel: str) -> None:
        while True:
            try:
                sent = await self.send_next_batch(channel)
            except ShardliftError as error:
                _log.warning("audit_export_delayed", channel=channel, error=error.message)
                sent = False
            if not sent:
                await self._clock.sleep(_POLL_INTERVAL_S)

    async def send_next_batch(self, channel: str) -> bool:
        """Claim and send the channel's next batch of records. Return whether a batch was delivered."""
        batch = await self._store.claim(channel, self._clock.now())
        if batch is None:
            return False
        try:
            await self._deliver_batch(batch)
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError, UsageError) as error:
            pause = timedelta(seconds=min(_BACKOFF_S * 2 ** self._failures[channel], _MAX_BACKOFF_S))
            self._failures[channel] += 1
            _log.warning("audit_export_delayed", channel=channel, error=str(error)[:200] or type(error).__name__)
            await self._store.finish(batch, batch.after_id, self._clock.now() + pause)
            return False
        self._failures[channel] = 0
        newest = batch.records[-1].id
        if lost := newest - batch.after_id - len(batch.records):
            _log.error(
                "audit_records_not_exported", channel=channel, records=lost, reason="the log had reached its limits"
            )
        await self._store.finish(batch, newest, self._clock.now())
        return True

    async def _deliver_batch(self, batch: AuditExportBatch) -> None:
        text = "".join(f"{serialize_audit_record(row.as_dict())}\n" for row in batch.records).encode()
        if batch.channel == "file":
            await asyncio.to_thread(_append_to_file, Path(self._settings.audit_file), text)
        elif batch.channel == "syslog":
            await asyncio.to_thread(_send_to_syslog, self._settings.audit_syslog, batch.records)
        else:
            await post_signed_request(self._settings, self._settings.audit_url, text, "application/x-ndjson")


def _append_to_file(path: Path, text: bytes) -> None:
    """Append lines to the export file, reopening it each time to allow for log rotation.

    Raises OSError if another user could have placed a link or a FIFO at the path.
    """
    flags = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    dir_fd = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | flags)
    try:
        dir_stat = os.fstat(dir_fd)
        if dir_stat.st_uid not in {0, os.geteuid()}:
            raise PermissionError(f"another user owns {path.parent}, and can write to it: choose a different directory")
        if dir_stat.st_mode & _OTHERS_WRITE:
            close = command("chmod go-w {}", path.parent)
            raise PermissionError(f"other users can write to {path.parent}: run `{close}`, or use another directory")
        file = os.open(path.name, os.O_RDWR | os.O_APPEND | os.O_CREAT | flags, PRIVATE_FILE_MODE, dir_fd=dir_fd)
    finally:
        os.close(dir_fd)
    with os.fdopen(file, "ab") as sink:
        size = os.fstat(file).st_size
        if size and os.pread(file, 1, size - 1) != b"\n":  # partial line after a full disk or a crash
            sink.write(b"\n")
        sink.write(text)
        sink.flush()
        os.fsync(file)


def _send_to_syslog(address: str, records: tuple[AuditRow, ...]) -> None:
    """Send each record as an RFC 5424 syslog message. TCP uses octet-counting framing (RFC 6587)."""
    url = urlsplit(address)
    host = socket.gethostname()
    messages = [
        f"<{_PRIORITY}>1 {row.as_dict()['at']} {host} shardlift - audit "
        f"- {serialize_audit_record(row.as_dict())}".encode()
        for row in records
    ]
    if url.scheme == "tcp":
        with socket.create_connection((url.hostname, url.port or _SYSLOG_PORT), _TIMEOUT_S) as stream:
            stream.sendall(b"".join(b"%d %s" % (len(message), message) for message in messages))
            # The server closes the connection after reading everything. If it has exited, the connection is reset.
            stream.shutdown(socket.SHUT_WR)
            stream.settimeout(_CLOSE_TIMEOUT_S)
            with suppress(TimeoutError):
                stream.recv(1)
        return
    target: Any = url.path
    family = socket.AF_UNIX
    if url.scheme == "udp":
        family, *_, target = socket.getaddrinfo(url.hostname, url.port or _SYSLOG_PORT, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as sender:
        sender.settimeout(_TIMEOUT_S)
        sender.connect(target)
        for message in messages:
            sender.send(message)
