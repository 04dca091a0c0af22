"""Service startup and shutdown for a state directory."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from shardlift.config.settings import Settings
from shardlift.config.state_dir import find_database_evidence, make_missing_database_error, prepare_state_dir
from shardlift.errors import UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.service.service import Service
from shardlift.store.database import Database
from shardlift.store.sqlite import open_database
from shardlift.store.sqlite_schema import is_empty
from shardlift.timing.clock import Clock, SystemClock


@asynccontextmanager
async def open_service(
    settings: Settings,
    *,
    backend: ClusterBackend,
    clock: Clock | None = None,
    role: str = "cli",
    in_memory: bool = False,
) -> AsyncIterator[Service]:
    """Open the service on the configured state directory, creating the directory if necessary.

    Raises UsageError if the directory is unusable or its database has gone missing.

    `role`: the prefix of the name under which this process holds leases. The server, of which each state directory has
    only one, uses `serve`.
    `in_memory`: True if the state directory is in memory and no other process uses it.
    """
    state_dir = settings.home
    await asyncio.to_thread(prepare_state_dir, state_dir)
    # Look for these files before checking the database, because a concurrent process creates the database first.
    had_start = find_database_evidence(state_dir, of_project=False)
    had_project = find_database_evidence(state_dir, of_project=True)
    if had_start and not settings.database_url and is_empty(settings.database_path):
        raise make_missing_database_error(settings.database_path, had_start)
    owner = f"{role}:{socket.gethostname()}:{os.getpid()}"
    async with _open_configured_database(settings, in_memory=in_memory) as database:
        service = Service(database, backend, settings, clock or SystemClock(), owner)
        if had_project and not await service.list_projects():
            raise make_missing_database_error(settings.database_path, had_project, shared=database.shared)
        await service.host_commands.encrypt_migrated()
        await service.program_outputs.encrypt_migrated()
        try:
            yield service
        finally:
            await service.operations.close()
            await service.stop_snapshot_watches()
            await backend.close()
            await service.keys.flush()


def _open_configured_database(settings: Settings, *, in_memory: bool) -> AbstractAsyncContextManager[Database]:
    if not settings.database_url:
        return open_database(settings.database_path, in_memory=in_memory)
    database: AbstractAsyncContextManager[Database] = import_postgresql().open_database(settings.database_url)
    return database


def import_postgresql() -> Any:
    """Import and return `store.postgresql`. Raises UsageError if the PostgreSQL driver is not installed."""
    try:
        from shardlift.store import postgresql  # noqa: PLC0415 - optional dependency that is rarely needed
    except ImportError as error:
        raise UsageError(
            f"SHARDLIFT_DATABASE_URL is set, but the PostgreSQL driver is missing: {error}",
            remedy="install Shardlift with the `postgresql` extra; see `shardlift docs production`",
        ) from None
    return postgresql
