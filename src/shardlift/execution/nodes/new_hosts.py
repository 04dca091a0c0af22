"""Preparation of the hosts that nodes move to. All must be ready before the first node stops."""

from collections.abc import Sequence

from shardlift.errors import DriverError
from shardlift.execution.context import ClusterContext
from shardlift.execution.undo_log import UndoLog
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import MachineDriver, require_capability
from shardlift.model import NodePlan, Task


def list_pending_moves(context: ClusterContext, task: Task) -> list[NodePlan]:
    return [
        node_plan
        for node_plan in task.plan.nodes
        if node_plan.host and node_plan.host.address != context.cluster.get_node(node_plan.name).address
    ]


async def prepare_new_hosts(
    context: ClusterContext, undo_log: UndoLog, task: Task, plans: Sequence[NodePlan]
) -> dict[str, DriverError]:
    """Prepare the nodes' new hosts in parallel, and return any errors by node name."""
    for host in (plan.host for plan in plans if plan.host):
        await undo_log.record_host_files(host.source, host.address)

    async def prepare(plan: NodePlan) -> DriverError | None:
        assert plan.host is not None, "only nodes that move have a host to prepare"
        machines = require_capability(context.hosts, MachineDriver, "move nodes")
        node = context.cluster.get_node(plan.name)
        try:
            await machines.prepare_new_host(node, plan.host, task_id=task.id, zone=plan.to_zone)
        except DriverError as error:
            return error
        return None

    errors = await map_concurrently(plans, prepare)
    return {plan.name: error for plan, error in zip(plans, errors, strict=True) if error is not None}


async def write_forced_zones(context: ClusterContext, task: Task) -> tuple[str, ...]:
    """Write the new forced zones to the nodes' configuration files after the last node has moved.

    Returns a message for each node where that fails.
    """
    plan = task.plan
    if plan.forced is None or task.policy.is_operator_managed or not isinstance(context.hosts, MachineDriver):
        return ()
    context.journal.lease.check()
    to_zones = {node.name: node.to_zone for node in plan.nodes if node.to_zone}
    return await context.hosts.write_forced_zones(plan.forced, to_zones, task_id=task.id)
