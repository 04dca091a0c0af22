"""Registry of background loops.

A server runs all loops. The emulator, the CLI and fault injection trials each run a subset.
"""

import asyncio
import tomllib
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from datetime import timedelta
from enum import Flag, auto
from functools import partial
from importlib import import_module, resources
from typing import Any

import structlog

from shardlift.errors import ShardliftError
from shardlift.execution.executor import StepEvent
from shardlift.runner.runner import Runner
from shardlift.service.service import Service
from shardlift.store.history import prune_history, reclaim_space
lazy from shardlift.background.audit_export import AuditExporter
lazy from shardlift.background.notifications import Notifier
lazy from shardlift.polling.recorder import TimeSeriesRecorder

_log = structlog.get_logger(__name__)
_RESTART_DELAY_S = 2.0
_PRUNE_INTERVAL_S = 3600.0
_TAKEOVER_INTERVAL_S = 60.0
_Work = Callable[[], Coroutine[Any, Any, None]]


class Loops(Flag):
    """Flags that select which background loops to run.

    RUNNER: runs tasks and jobs.
    SNAPSHOTS: takes automatic snapshots.
    SCAN: finds index rebuilds and upgrade paths that no job tracks.
    RECORDS: sends notifications, records time series, exports the audit log and prunes the task history.
    """

    RUNNER = auto()
    SNAPSHOTS = auto()
    SCAN = auto()
    RECORDS = auto()
    ALL = RUNNER | SNAPSHOTS | SCAN | RECORDS


async def build_loops(service: Service, runner: Runner, wanted: Loops) -> dict[str, _Work]:
    """Return the selected background loops, keyed by name.

    Some loops, such as automatic snapshots, exist once per site. Only one process at a time runs the loops of a site.
    """
    loops: dict[str, _Work] = {"upgrades": runner.run} if Loops.RUNNER in wanted else {}
    site_loops: list[Callable[[str | None], Coroutine[Any, Any, None]]] = []
    if Loops.SNAPSHOTS in wanted:
        site_loops.append(service.snapshots.run)
    if Loops.SCAN in wanted:
        site_loops.append(service.reindexing.resume_orphaned_rebuilds)
    if Loops.RECORDS in wanted:
        # These modules are slow to import, and CLI commands do not need them.
        exporter = AuditExporter(service)
        await exporter.register_channels()
        loops["audit export"] = exporter.run  # every process has its own receivers, such as a file
        loops["messages"] = _make_exclusive(service, "messages", Notifier(service).run)
        loops["history"] = partial(_prune_task_history, service)
        site_loops.append(lambda site: TimeSeriesRecorder(service.store, service.monitor, service.clock, site).run())
    for site in (service.sites or (None,)) if site_loops else ():
        loops[f"site {site}"] = _make_exclusive(service, f"site {site}", *(partial(loop, site) for loop in site_loops))
    return loops


@asynccontextmanager
async def run_loops(service: Service, runner: Runner, wanted: Loops) -> AsyncIterator[None]:
    """Run the selected loops for the duration of the context. Unfinished tasks and jobs resume on restart."""
    loops = await build_loops(service, runner, wanted)
    tasks = [asyncio.create_task(_restart_on_error(service, name, work)) for name, work in loops.items()]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def run_all_loops(
    service: Service, observer: Callable[[StepEvent], None] = lambda _event: None
) -> AsyncIterator[None]:
    """Run all background loops of a server or worker for the duration of the context."""
    import_slow_libraries()
    async with run_loops(service, service.create_runner(observer=observer), Loops.ALL):
        yield


def import_slow_libraries() -> None:
    """Preload the modules that are needed to operate on a cluster.

    Call this before running any task or job. An import blocks the event loop, which would delay the renewal of cluster
    leases.
    """
    for module in (
        "hosts.ssh.ssh_connection",
        "hosts.ssh.command_log",
        "hosts.ssh.sandbox",
        "hosts.local.driver",
        "hosts.compose.rollback_driver",
        "hosts.compose.connection",
        "hosts.ssh.agents",
        "hosts.ssh.driver",
        "engine.clients",
        "simulator.clusters_backend",
    ):
        import_module(f"shardlift.{module}")
    tomllib.loads("at = 00:00:00")  # it imports its parser for times on first use
    resources.files("shardlift")  # the first resource lookup also triggers imports


async def _prune_task_history(service: Service) -> None:
    """Delete old tasks every hour, if a retention period is configured."""
    database = service.store.database
    days = service.settings.task_days
    while days:
        if count := await prune_history(database, service.clock.now() - timedelta(days=days)):
            _log.info("old tasks deleted", tasks=count, days=days)
        await reclaim_space(database)
        await service.clock.sleep(_PRUNE_INTERVAL_S)


def _make_exclusive(service: Service, name: str, *works: _Work) -> _Work:
    """Return a coroutine function that runs the given loops concurrently, in only one process at a time."""

    async def run_exclusively() -> None:
        async with service.store.database.hold_named_lock(name), asyncio.TaskGroup() as group:
            for loop in works:
                group.create_task(loop())

    return run_exclusively


async def _restart_on_error(service: Service, name: str, work: _Work) -> None:
    """Run a background loop to completion, restarting it after any error."""
    ended = False
    while not ended:
        try:
            await work()
            ended = True
        except* ShardliftError as errors:
            _log.warning("background work is waiting", work=name, error=str(errors.exceptions[0]))
            await service.clock.sleep(_RESTART_DELAY_S)
        except* Exception:  # noqa: BLE001  (the traceback is logged)
            _log.exception("background work failed, restarting", work=name)
            await service.clock.sleep(_RESTART_DELAY_S)
