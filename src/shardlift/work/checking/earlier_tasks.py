"""What the earlier tasks of a cluster say about the next one."""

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
    """Return how long a node took in the cluster's last good task."""
    _, tasks = await store.tasks(cluster.id, limit=_EARLIER_MAX)
    return next((restart_s(one) for one in tasks if one.status is TaskStatus.SUCCESS and not _waited(one)), None)


def _waited(task: Task) -> bool:
    """Whether most of its nodes have waited for a person. In a downtime, all do until a retry."""
    return task.policy.by_hand or (task.plan.downtime and task.execute_times > 1)


async def with_usual_time(store: Store, cluster: Cluster, intent: Intent) -> Intent:
    """Return the intent with that time, if its check will name a downtime. The tasks of large clusters are large."""
    masters, data_nodes = (sum(role(node, None) for node in cluster.nodes) for role in (eligible, holds_data))
    if can_roll(masters, data_nodes) and not intent.policy.downtime:
        return intent
    return replace(intent, node_s=await usual_node_s(store, cluster))
