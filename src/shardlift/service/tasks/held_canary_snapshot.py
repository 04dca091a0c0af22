"""The check for a fresh snapshot before a canary is approved whose task has ended, and so cannot take one."""

from shardlift.errors import RefusedError
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Task
from shardlift.store.rejection import record_refused_approval
from shardlift.store.store import Store
lazy from shardlift.snapshots.service import SnapshotService


async def require_fresh_snapshot(store: Store, snapshots: SnapshotService, cluster: Cluster, task: Task) -> None:
    """Raise RefusedError unless the old version has a fresh snapshot. A second approval accepts an older one."""
    if task.plan.snapshot is None or await snapshots.has_fresh_snapshot(cluster):
        return
    if await record_refused_approval(store.database, task.id):
        assert cluster.held_canary is not None, "the task has left it"
        raise RefusedError(
            f"the canary {quote_name(cluster.held_canary.node)} was not approved: Shardlift has no snapshot from "
            "the last hour that can undo the upgrade",
            remedy=advise(
                "run `shardlift snapshot create {}`, and approve again; or approve again now to accept the older one",
                cluster.name,
            ),
        )
