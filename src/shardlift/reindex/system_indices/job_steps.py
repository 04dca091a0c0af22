"""Connects system index rebuilds to their job, and stops Dashboards while they run."""

import structlog

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError
from shardlift.jobs.context import JobContext
from shardlift.model import IndexBody
from shardlift.reindex.copier import ProgressCallback
from shardlift.reindex.system_indices.checks import SystemIndexChecker, find_unfinished_rebuilds
from shardlift.reindex.system_indices.rebuilder import SystemIndexRebuilder
from shardlift.store.encryption import Encryption
from shardlift.store.saved_indices import SavedIndexJournal

_log = structlog.get_logger(__name__)


async def create_system_index_rebuilder(
    ctx: JobContext, engine: Engine, report: ProgressCallback
) -> SystemIndexRebuilder:
    assert engine.system_indices is not None, "only such an engine has system indices in its plan"
    admission, cluster = ctx.admission, ctx.cluster
    hosts = admission.backend.get_cluster_driver(cluster)

    async def prepare_deletion(index: IndexBody) -> None:
        await SystemIndexChecker(cluster, engine, hosts).require_ready(index)
        ctx.journal.lease.check()
        await hosts.suspend_dashboards()

    journal = SavedIndexJournal(
        admission.store.database,
        ctx.journal.lease,
        Encryption(admission.settings.master_key_path),
        cluster.project_id,
        await engine.system_indices.fetch_cluster_uuid(),
    )
    return SystemIndexRebuilder(engine, journal, prepare_deletion, report)


async def clean_up_hosts_after_rebuild(ctx: JobContext, engine: Engine) -> None:
    """Remove the host agent, and restart Dashboards unless an index is still incomplete."""
    await ctx.admission.clean_up_hosts(ctx.cluster, ctx.journal.lease)
    if await find_unfinished_rebuilds(ctx.admission.store.database, ctx.cluster, engine):
        return
    ctx.journal.lease.check()
    try:
        await ctx.admission.backend.get_cluster_driver(ctx.cluster).restart_suspended_dashboards()
    except DriverError as error:
        _log.warning("Dashboards was not restarted", error=error.message, remedy="start its service manually")
