"""The check for a fresh snapshot before a canary is approved whose task has ended, and so cannot take one."""

from contextlib import suppress

from shardlift.errors import EngineError, RefusedError
from shardlift.execution.backend import ClusterBackend
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Task
from shardlift.model.snapshot_request import FRESH_AGE
from shardlift.planning.snapshots import summarize_snapshot_coverage
from shardlift.store.rejection import record_refused_approval
from shardlift.store.store import Store
from shardlift.timing.clock import Clock


async def require_fresh_snapshot(
    store: Store, backend: ClusterBackend, clock: Clock, cluster: Cluster, task: Task
) -> None:
    """Raise RefusedError unless the old version has a fresh snapshot. A second approval accepts an older one."""
    if task.plan.snapshot is None or not await _lacks_fresh_snapshot(backend, clock, cluster):
        return
    if await record_refused_approval(store.database, task.id):
        assert cluster.held_canary is not None, "the task has left it"
        raise RefusedError(
            f"the canary {quote_name(cluster.held_canary.node)} was not approved: no snapshot from the last hour can "
            "undo the upgrade",
            remedy=advise(
                "run `shardlift snapshot create {}`, and approve again; or approve again now to accept the older one",
                cluster.name,
            ),
        )


async def _lacks_fresh_snapshot(backend: ClusterBackend, clock: Clock, cluster: Cluster) -> bool:
    with suppress(EngineError):
        async with backend.open_engine(cluster) as engine:
            observation = await engine.observe(
                backups=True,
                abandoned=cluster.abandoned,
                verifications=cluster.verifications,
                periods=cluster.upgrade_periods,
            )
        coverage = summarize_snapshot_coverage(observation, for_rollback=True)
        is_recent = coverage.oldest_at is not None and clock.now() - coverage.oldest_at < FRESH_AGE
        return bool(coverage.indices) and not is_recent
    return True
