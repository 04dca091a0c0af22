"""Duration estimates based on a cluster's previous tasks."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import Cluster, Task, TaskStatus
from shardlift.model.requests import Intent
from shardlift.planning.estimates.first_estimate import restart_s
from shardlift.planning.roles import eligible, holds_data
from shardlift.planning.safety import can_roll
from shardlift.store.store import Store

_EARLIER_MAX = 3


async def usual_node_s(store: Store, cluster: Cluster) -> float | None:
    """Return the seconds per node in the cluster's latest successful, unattended task, or None."""
    _, tasks = await store.tasks(cluster.id, limit=_EARLIER_MAX)
    return next((restart_s(one) for one in tasks if one.status is TaskStatus.SUCCESS and not _waited(one)), None)


def _waited(task: Task) -> bool:
    """Return whether most of the task's nodes waited for an operator.

    After a failed full-cluster restart, all of them wait until the retry.
    """
    return task.policy.by_hand or (task.plan.downtime and task.execute_times > 1)


async def with_usual_time(store: Store, cluster: Cluster, intent: Intent) -> Intent:
    """Add the estimated time per node to the intent, if its check will report a downtime.

    It is skipped otherwise, because loading the tasks of a large cluster is expensive.
    """
    masters, data_nodes = (sum(role(node, None) for node in cluster.nodes) for role in (eligible, holds_data))
    if can_roll(masters, data_nodes) and not intent.policy.downtime:
        return intent
    return replace(intent, node_s=await usual_node_s(store, cluster))
