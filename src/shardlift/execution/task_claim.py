"""Decides whether a running task may continue without the claim on its cluster."""

from functools import partial

import structlog

from shardlift.errors import BusyError, EngineError
from shardlift.execution.claims import is_claim_forbidden
from shardlift.execution.downtime.state import FullRestartState
from shardlift.execution.task_run import TaskRun
from shardlift.model import SubStep

_log = structlog.get_logger(__name__)


async def renew_claim(run: TaskRun) -> None:
    """Claim the cluster again, because the task may have failed or lost its claim since it was admitted.

    Raises BusyError or EngineError, except during a recovery or if the cluster does not allow the setting.
    """
    context = run.context
    if run.task.plan.automatic:  # all nodes are down, and the upgrade's claim is in their data
        return
    renew = partial(context.claim.renew, run.undo_log.changes)
    is_recovery = await _is_recovering(run)
    try:
        await (renew() if is_recovery else run.retry(renew))
    except (BusyError, EngineError) as error:
        if not (is_recovery or is_claim_forbidden(error)):
            raise
        _log.warning("continuing without a claim on the cluster", task=run.task.id, error=error.message)


async def _is_recovering(run: TaskRun) -> bool:
    """Return whether the task is undoing an upgrade, ending, or about to bring a node back."""
    plan = run.task.plan
    repairs = any(node.repair and not run.is_step_done(node.name, SubStep.CLUSTER_REJOIN) for node in plan.nodes)
    if plan.undoes or repairs or run.list_stopped_nodes() or await run.is_aborting():
        return True
    # A retry reopens a failed shutdown, which may have stopped the nodes.
    return plan.downtime and not await FullRestartState(run.context, run.task, run.rows).is_in_service()
