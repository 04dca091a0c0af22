"""The `shardlift worker` process, which runs a server's background loops without its API."""

import asyncio
import signal
from collections.abc import Callable

import structlog
import uvloop

import shardlift.backends.real  # noqa: F401  (slow to import, and nobody renews leases meanwhile)
from shardlift import __version__
from shardlift.backends.composite import open_home_service
from shardlift.background.loops import run_all_loops
from shardlift.config.settings import Settings
from shardlift.config.state_dir import prepare_state_dir
from shardlift.errors import UsageError
from shardlift.messages.remedy import advise

_log = structlog.get_logger(__name__)


def run_worker(settings: Settings, on_ready: Callable[[], None]) -> int:
    """Run the worker until SIGINT or SIGTERM, then return 0. Raises UsageError without a shared database."""
    if not settings.database_url:
        raise UsageError(
            "a worker requires the PostgreSQL database of its servers, but SHARDLIFT_DATABASE_URL is not set",
            remedy=advise("set it to the same value as for `shardlift serve`; a single server does not need a worker"),
        )
    prepare_state_dir(settings.home)
    uvloop.run(_run_until_signal(settings, on_ready))
    return 0


async def _run_until_signal(settings: Settings, on_ready: Callable[[], None]) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with open_home_service(settings, role="worker") as service:
        await service.keys.verify_master_key()  # the master key is needed to authenticate to adopted clusters
        async with run_all_loops(service):
            _log.info("working", home=str(settings.home), site=settings.site, version=__version__)
            on_ready()
            await stop.wait()
