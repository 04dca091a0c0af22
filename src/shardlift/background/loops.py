"""Registry of background loops. A server runs all of them; the emulator, the CLI and trials run a subset."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from datetime import timedelta
from enum import Flag, auto
from functools import partial
from importlib import import_module, resources
from typing import Any

import structlog

from shardlift.errors import ShardliftError
from shardlift.execution.executor import Event
from shardlift.service.service import Service
from shardlift.store.history import forget_before, give_space_back
from shardlift.store.jobs import JobStore
from shardlift.work.runner import Runner

_log = structlog.get_logger(__name__)
_AGAIN_S = 2.0
_HISTORY_S = 3600.0
_ROUTES_S = 60.0
_Work = Callable[[], Coroutine[Any, Any, None]]


class Loops(Flag):
    """Flags that select which background loops to run.

    RUNNER: tasks and jobs.
    SNAPSHOTS: automatic snapshots.
    SCAN: the scan for work that no job tracks.
    RECORDS: notifications, time series, audit log export and history pruning.
    """

    RUNNER = auto()
    SNAPSHOTS = auto()
    SCAN = auto()
    RECORDS = auto()
    ALL = RUNNER | SNAPSHOTS | SCAN | RECORDS


async def loops_of(service: Service, runner: Runner, wanted: Loops) -> dict[str, _Work]:
    """Return the selected loops by name. Each site's loops run in only one process at a time."""
    loops: dict[str, _Work] = {"upgrades": runner.run} if Loops.RUNNER in wanted else {}
    of_site: list[Callable[[str | None], Coroutine[Any, Any, None]]] = []
    if Loops.SNAPSHOTS in wanted:
        of_site.append(service.snapshots.run)
    if Loops.SCAN in wanted:
        of_site.append(service.rebuilder.scan)
        if service.store.database.shared:
            loops["earlier paths"] = partial(_take_over_routes, service)
    if Loops.RECORDS in wanted:
        # These modules are slow to import, and CLI commands do not need them.
        from shardlift.background.audit_export import AuditExport  # noqa: PLC0415
        from shardlift.background.notices import Notices  # noqa: PLC0415
        from shardlift.watching.recorder import Recorder  # noqa: PLC0415

        exported = AuditExport(service)
        await exported.begin()
        loops["audit export"] = exported.run  # every process has its own receivers, such as a file
        loops["messages"] = _only_here(service, "messages", Notices(service).run)
        loops["history"] = partial(_end_history, service)
        of_site.append(lambda site: Recorder(service.store, service.monitor, service.clock, site).run())
    for site in (service.sites or (None,)) if of_site else ():
        loops[f"site {site}"] = _only_here(service, f"site {site}", *(partial(loop, site) for loop in of_site))
    return loops


@asynccontextmanager
async def running(service: Service, runner: Runner, wanted: Loops) -> AsyncIterator[None]:
    """Run the selected loops for the duration of the context. Unfinished tasks and jobs resume on restart."""
    loops = await loops_of(service, runner, wanted)
    tasks = [asyncio.create_task(_restart_on_error(service, name, work)) for name, work in loops.items()]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def working(service: Service, observer: Callable[[Event], None] = lambda _event: None) -> AsyncIterator[None]:
    """Run all background loops of a server or worker for the duration of the context."""
    import_slow_libraries()
    async with running(service, service.runner(observer=observer), Loops.ALL):
        yield


def import_slow_libraries() -> None:
    """Preload the modules that are needed to operate on a real cluster.

    An import blocks lease renewal, so this must happen before any work starts.
    """
    for module in (
        "hosts.ssh.ssh_connection",
        "hosts.ssh.command_log",
        "hosts.ssh.sandbox",
        "hosts.local.driver",
        "hosts.compose.keeper",
        "engine.rest",
    ):
        import_module(f"shardlift.{module}")
    resources.files("shardlift")  # the first resource lookup also triggers imports


async def _take_over_routes(service: Service) -> None:
    while True:  # an older server may join at any time
        await JobStore(service.store.database).take_over_routes()
        await service.clock.sleep(_ROUTES_S)


async def _end_history(service: Service) -> None:
    """Delete old tasks every hour, if a retention period is configured."""
    database, days = service.store.database, service.settings.task_days
    while days:
        if count := await forget_before(database, service.clock.now() - timedelta(days=days)):
            _log.info("old tasks deleted", tasks=count, days=days)
        await give_space_back(database)
        await service.clock.sleep(_HISTORY_S)


def _only_here(service: Service, name: str, *works: _Work) -> _Work:
    """Return a coroutine function that runs the given loops concurrently, in only one process at a time."""

    async def work() -> None:
        async with service.store.database.only_one(name), asyncio.TaskGroup() as group:
            for one in works:
                group.create_task(one())

    return work


async def _restart_on_error(service: Service, name: str, work: _Work) -> None:
    """Run a background loop to completion, restarting it after any error."""
    ended = False
    while not ended:
        try:
            await work()
            ended = True
        except* ShardliftError as errors:
            _log.warning("background work is waiting", work=name, error=str(errors.exceptions[0]))
            await service.clock.sleep(_AGAIN_S)
        except* Exception:  # noqa: BLE001  (the traceback is logged)
            _log.exception("background work failed, restarting", work=name)
            await service.clock.sleep(_AGAIN_S)
