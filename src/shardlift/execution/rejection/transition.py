"""What becomes of an unapproved canary when its task ends: it is rejected, or stays excluded as a `HeldCanary`.

A shard that has reached the new version cannot return, so only an approval lifts the canary's exclusion.
"""

from shardlift.errors import EngineError, RefusedError
from shardlift.execution.context import ClusterContext
from shardlift.execution.rejection.obstacles import get_old_image_id, prepare_rejection
from shardlift.execution.task_run import TaskRun
from shardlift.messages.quoting import quote_name
from shardlift.model import SubStep, Task, TaskKind
from shardlift.model.held_canary import HeldCanary
from shardlift.planning.rejection import advise_held_canary, build_rejection_task, describe_rejection
from shardlift.store.rejection import RejectionJournal


async def start_canary_rejection(context: ClusterContext, upgrade: Task) -> None:
    """End the upgrade and store its rejection task, without changing any settings."""
    canary = upgrade.plan.canary
    assert canary is not None, "only a canary is rejected"
    is_aborting = (await context.journal.load_control_state(upgrade.id)).aborting
    old_image_id = get_old_image_id(context.cluster, canary.name)
    task = build_rejection_task(upgrade, old_image_id, context.image, context.clock.now(), follows_abort=is_aborting)
    await RejectionJournal.from_journal(context.journal).reject(task, describe_rejection(task))


async def find_rejection_problem(run: TaskRun) -> str:
    """Return why the upgrade's canary cannot be reverted now, or an empty string if its rejection can start."""
    context = run.context
    try:
        await run.retry(
            lambda: prepare_rejection(context.engine, context.hosts, context.cluster, run.task, context.get_image)
        )
    except RefusedError as error:
        return error.message
    except EngineError as error:
        return f"the canary cannot be rejected: {error.message}"
    return ""


async def update_held_canary(run: TaskRun) -> HeldCanary | None:
    """Record whether the ending task leaves its canary held, and return it. Call this before restoring the settings."""
    journal, task = RejectionJournal.from_journal(run.context.journal), run.task
    if task.kind is TaskKind.REJECTING:  # it lifts the exclusion as soon as it has seen the old version
        held = run.context.cluster.held_canary if task.total[0] in await run.undo_log.load_own_exclusions() else None
    elif task.kind is TaskKind.UPGRADING and task.plan.canary is not None:
        held = await _find_undecided_canary(run, journal)
    else:
        return None
    await journal.record_held_canary(held)
    return held


async def _find_undecided_canary(run: TaskRun, journal: RejectionJournal) -> HeldCanary | None:
    """Return the canary if it may have the new version, and is not approved.

    With a spare node, shards have reached the new version before the canary, and need the canary to leave that node.
    """
    task, canary = run.task, run.task.plan.canary
    if canary is None or canary.spare is not None or run.is_step_done(canary.name, SubStep.CLUSTER_REJOIN):
        return None
    begun = await journal.load_begun_steps(task.id, canary.name)
    if not begun >= {SubStep.NODE_SHUTDOWN, SubStep.NODE_REPLACEMENT}:
        return None
    if (await journal.load_control_state(task.id)).approved:
        return None
    old_image_id = get_old_image_id(run.context.cluster, canary.name) if SubStep.NODE_START in begun else None
    return HeldCanary(canary.name, task.id, old_image_id)


def describe_held_canary(context: ClusterContext, held: HeldCanary | None) -> tuple[str, ...]:
    if held is None:
        return ()
    advice = advise_held_canary(context.cluster, held)
    return (f"{quote_name(held.node)} stays excluded from shard allocation: {advice}",)
