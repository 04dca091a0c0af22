"""Duration estimates based on a cluster's previous tasks."""

from dataclasses import replace

from shardlift.model import Cluster, Task, TaskStatus
from shardlift.model.requests import Intent
from shardlift.planning.estimates.initial_estimate import measure_node_restart_s
from shardlift.planning.roles import is_data_node, is_master_eligible
from shardlift.planning.safety import supports_rolling_restart
from shardlift.store.store import Store

_EARLIER_MAX = 3


async def estimate_node_duration_s(store: Store, cluster: Cluster) -> float | None:
    """Return the seconds per node in the cluster's latest successful, unattended task, or None."""
    _, tasks = await store.list_tasks(cluster.id, limit=_EARLIER_MAX)
    return next(
        (
            measure_node_restart_s(task)
            for task in tasks
            if task.status is TaskStatus.SUCCESS and not _has_waited_for_operator(task)
        ),
        None,
    )


def _has_waited_for_operator(task: Task) -> bool:
    """Return whether most of the task's nodes waited for an operator.

    This is the case with manual host steps, and when a failed full-cluster restart had to be retried.
    """
    return task.policy.by_hand or (task.plan.downtime and task.execute_times > 1)


async def add_node_duration_estimate(store: Store, cluster: Cluster, intent: Intent) -> Intent:
    """Add the estimated time per node to the intent, if the check needs it to estimate downtime.

    Other checks skip the estimate, because loading the previous tasks of a large cluster is expensive.
    """
    masters, data_nodes = (
        sum(role(node, None) for node in cluster.nodes) for role in (is_master_eligible, is_data_node)
    )
    if supports_rolling_restart(masters, data_nodes) and not intent.policy.downtime:
        return intent
    return replace(intent, node_downtime_s=await estimate_node_duration_s(store, cluster))
