"""What each server and each worker does in the background."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from datetime import timedelta
from importlib import resources
from typing import Any

import structlog

# The work on real clusters needs these. They are slow to import, and nobody renews leases meanwhile: not during work.
import shardlift.hosts.ssh.ssh_connection  # noqa: F401
from shardlift.background.audit_export import AuditExport
from shardlift.background.notices import Notices
from shardlift.errors import ShardliftError
from shardlift.execution.executor import Event
from shardlift.service.service import Service
from shardlift.store.history import forget_before, give_space_back
from shardlift.watching.recorder import Recorder

resources.files("shardlift")  # as above: each Python imports other modules when it first reads a file of a package

_log = structlog.get_logger(__name__)
_AGAIN_S = 2.0
_HISTORY_S = 3600.0
_Work = Callable[[], Coroutine[Any, Any, None]]


@asynccontextmanager
async def working(service: Service, observer: Callable[[Event], None] = lambda _event: None) -> AsyncIterator[None]:
    """Run tasks, and do what is due without one, while the body runs. Unfinished tasks continue at the next start."""
    runner = service.runner(observer=observer)
    notices, exported = Notices(service), AuditExport(service)
    await exported.begin()
    works = {
        "upgrades": runner.run,
        "messages": _only_here(service, "messages", notices.run),
        "history": lambda: _end_history(service),
        "audit export": exported.run,  # each process has receivers of its own, such as a file
    }
    works |= {f"site {site}": _for_site(service, site) for site in service.sites or (None,)}
    running = [asyncio.create_task(_restart_on_error(service, name, work)) for name, work in works.items()]
    try:
        yield
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def _end_history(service: Service) -> None:
    """Delete old tasks each hour, if the operator wants that."""
    database, days = service.store.database, service.settings.task_days
    while days:
        if count := await forget_before(database, service.clock.now() - timedelta(days=days)):
            _log.info("old tasks deleted", tasks=count, days=days)
        await give_space_back(database)
        await service.clock.sleep(_HISTORY_S)


def _for_site(service: Service, site: str | None) -> _Work:
    """Begin next hops, take automatic snapshots, finish the indices of killed processes, and record time series."""
    return _only_here(
        service,
        f"site {site}",
        lambda: service.upgrade_paths.run(site=site),
        lambda: service.snapshots.run(site),
        lambda: service.rebuilder.run(site),
        lambda: Recorder(service.store, service.monitor, service.clock, site).run(),
    )


def _only_here(service: Service, name: str, *works: _Work) -> _Work:
    """Return work that does all of these together whenever no other process does."""

    async def work() -> None:
        async with service.store.database.only_one(name), asyncio.TaskGroup() as group:
            for one in works:
                group.create_task(one())

    return work


async def _restart_on_error(service: Service, name: str, work: _Work) -> None:
    """Do the work to its end. Begins again after each error, because a process that does nothing helps nobody."""
    ended = False
    while not ended:
        try:
            await work()
            ended = True
        except* ShardliftError as errors:
            _log.warning("work waits", work=name, error=str(errors.exceptions[0]))
            await service.clock.sleep(_AGAIN_S)
        except* Exception:  # noqa: BLE001  (the log has the traceback)
            _log.exception("work failed, and begins again", work=name)
            await service.clock.sleep(_AGAIN_S)
