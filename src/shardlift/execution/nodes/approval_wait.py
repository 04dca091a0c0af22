"""The canary's wait for approval, which reports its state, its shards and whether it can be rejected."""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from shardlift.engine.parsers import infer_engine
from shardlift.errors import EngineError
from shardlift.execution.context import POLL_IDLE_FACTOR, AbortedError, RejectedError, StepContext, SuspendedError
from shardlift.execution.shards.canary_shards import CanaryShards
from shardlift.model import EXCLUDE_NAME, ObservedNode, Version, Wait, WaitKind, make_pause_wait
from shardlift.model.observation import Members
from shardlift.model.snapshot import RUNNING_SNAPSHOT
from shardlift.model.task import WITHOUT_DATA
from shardlift.model.wait import (
    CAN_REVERT,
    CANARY_CHANGED_AT,
    CANARY_INCIDENTS,
    CANARY_PROBLEM,
    CANARY_PROCESS,
    CanaryProblem,
)
from shardlift.planning.rejection import find_version_obstacle
from shardlift.store.journal import TaskControlState

_POLL_INTERVAL_S = 15.0
_POLL_INTERVAL_MAX_S = 30.0  # the canary's death must be reported within a minute
_LATEST_PROCESS = "canary_latest_ephemeral_id"
_HISTORY = (WITHOUT_DATA, CANARY_PROCESS, _LATEST_PROCESS, CANARY_PROBLEM, CANARY_INCIDENTS, CANARY_CHANGED_AT)


async def wait_for_approval(
    ctx: StepContext, earlier: Mapping[str, object], verify: Callable[[ObservedNode], Awaitable[None]]
) -> None:
    """Wait until an operator approves the canary.

    Raises RejectedError or AbortedError if the operator ends the upgrade instead. An abort finishes the canary only of
    a restart, or beside a spare node, because no version then changes for any shard.

    There is no timeout. During the wait, the only missing replicas are those that no other node can accept, and the
    wait status lists them. If someone removes the canary's allocation exclusion, Shardlift restores it. A canary that
    stops does not fail the task.

    The snapshots that operators request are taken here. An approval takes effect once they have ended, or after
    `drain_timeout_s`.

    `earlier`: the evidence so far.
    `verify`: checks each process of the canary against the plan.
    """
    history = {key: earlier[key] for key in _HISTORY if key in earlier}
    history.setdefault(CANARY_CHANGED_AT, ctx.clock.now().isoformat())
    members = None
    reported = None
    verified = None
    read_at_s = -math.inf
    pending_s = ctx.clock.elapsed_s()  # when the approval was last missing
    async with CanaryShards(ctx, earlier) as shards:
        async for _ in ctx.poll_until_timeout(math.inf):
            control = await _load_control(ctx)
            if control.aborting:
                await ctx.snapshots.finish(ctx.task_id)
                return
            # No request is accepted after the approval, so this order cannot miss one.
            snapshot = await ctx.snapshots.advance(ctx.task_id)
            pending_s = pending_s if control.approved else ctx.clock.elapsed_s()
            if control.approved and (
                snapshot is None or ctx.clock.elapsed_s() - pending_s > ctx.settings.drain_timeout_s
            ):
                await ctx.snapshots.finish(ctx.task_id)  # the next safety check fails if a snapshot is still running
                return
            await _keep_canary_apart(ctx)
            if (start_s := ctx.clock.elapsed_s()) >= read_at_s:
                with suppress(EngineError):
                    members = await ctx.engine.fetch_members()
                    if (canary := members.details.get(ctx.node.name)) and canary.ephemeral_id != verified:
                        await verify(canary)
                        verified = canary.ephemeral_id
                    if (updated := _update_history(history, members, ctx.node.name)) != history:
                        history = updated | {CANARY_CHANGED_AT: ctx.clock.now().isoformat()}
                pause_s = POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
                read_at_s = start_s + min(max(_POLL_INTERVAL_S, pause_s), _POLL_INTERVAL_MAX_S)
            await shards.refresh()
            can_revert = earlier.get(CAN_REVERT) if members is None else shards.held == 0 and _can_revert(ctx, members)
            wait = _describe_wait(ctx, history | ({CAN_REVERT: True} if can_revert else {}), shards)
            if snapshot is not None:
                wait = _add_snapshot(wait, snapshot, is_approved=control.approved)
            if wait != reported:
                await ctx.report(wait.as_progress())
                reported = wait
            if control.paused:  # only now, so that a paused task knows whether its canary can be rejected
                raise SuspendedError(make_pause_wait(ctx.task_id))


async def _keep_canary_apart(ctx: StepContext) -> None:
    """Let the paused jobs run again, and restore the canary's allocation exclusion if it was removed."""
    await ctx.undo_log.resume_jobs()
    if ctx.plan.drained:
        with suppress(EngineError):  # retried on the next poll
            await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)


async def _load_control(ctx: StepContext) -> TaskControlState:
    control = await ctx.control()
    if control.rejected:
        raise RejectedError("an operator rejected the canary")
    if control.aborting and not (control.approved or ctx.is_restart or ctx.plan.spare):
        raise AbortedError("an operator aborted the task")
    return control


def _add_snapshot(wait: Wait, name: str, *, is_approved: bool) -> Wait:
    """Return the wait while a snapshot is running. After an approval, only the snapshot is left to wait for."""
    if is_approved:
        return Wait(WaitKind.OTHER, f"the snapshot {name} to end, before the approval takes effect")
    reason = f"{wait.reason}; the snapshot {name} is running"
    return Wait(wait.kind, reason, {**wait.evidence, RUNNING_SNAPSHOT: name})


def _update_history(history: Mapping[str, object], members: Members, name: str) -> dict[str, object]:
    """Return the evidence with the canary's current problem. Leaving and then restarting counts as one incident."""
    updated = {key: value for key, value in history.items() if key != CANARY_PROBLEM}
    member = members.by_name.get(name)
    latest = history.get(_LATEST_PROCESS, history.get(CANARY_PROCESS))
    is_new = member is None or latest not in {None, member.ephemeral_id}
    if is_new and history.get(CANARY_PROBLEM) != CanaryProblem.DOWN:
        updated[CANARY_INCIDENTS] = int(str(history.get(CANARY_INCIDENTS, 0))) + 1
    if member is None:
        return updated | {CANARY_PROBLEM: CanaryProblem.DOWN.value}
    if updated.setdefault(CANARY_PROCESS, member.ephemeral_id) != member.ephemeral_id:
        updated |= {CANARY_PROBLEM: CanaryProblem.RESTARTED.value, _LATEST_PROCESS: member.ephemeral_id}
    elif CANARY_INCIDENTS in updated:
        updated[CANARY_PROBLEM] = CanaryProblem.REJOINED.value
    if name in members.unresponsive_names:
        updated[CANARY_PROBLEM] = CanaryProblem.UNRESPONSIVE.value
    return updated


def _describe_wait(ctx: StepContext, history: Mapping[str, object], shards: CanaryShards) -> Wait:
    state = f"is running {ctx.image.engine} {ctx.image.version}"
    if CANARY_PROBLEM in history:
        state = CanaryProblem(str(history[CANARY_PROBLEM])).phrase
    reason = f"approval; the canary {state}, and receives no "
    took = f"more shards until then; it received {shards.held} when it was started after the task had failed"
    reason += took if shards.held else "shards until then"
    reason += "".join(f"; {risk}" for risk in (shards.missing, shards.single) if risk)
    return Wait(WaitKind.APPROVAL, reason, {**history, "task_id": ctx.task_id, **shards.evidence})


def _can_revert(ctx: StepContext, members: Members) -> bool:
    """Return whether the node versions allow a rejection. Temporary obstacles, such as a down node, are ignored."""
    if ctx.plan.lacks_old_version:
        return False
    # A spare node and a repaired node also run the new version.
    if ctx.is_restart or ctx.plan.spare or ctx.upgraded_batches:
        return False
    if any(node.image_id == ctx.image.id for node in ctx.cluster.nodes):  # this includes nodes that are down
        return False
    old = Version.parse(ctx.plan.from_version)
    others = [member for member in members.responding if member.name != ctx.node.name]
    return find_version_obstacle(others, infer_engine(old), old, str(ctx.image.version)) is None
