"""The canary's wait for approval, which reports its state, its shards and whether it can be rejected."""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from shardlift.engine.parsers import infer_engine
from shardlift.errors import EngineError
from shardlift.execution.context import AbortedError, RejectedError, StepContext, StepFailedError, SuspendedError
from shardlift.execution.nodes.approval_snapshot import ApprovalSnapshot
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
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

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
    `drain_timeout_s`. If the task's snapshot is no longer fresh, the approval is pending until a new one is complete.
    An approval takes effect in a paused task too, unless the pause came while it was pending.

    `earlier`: the evidence so far.
    `verify`: checks each process of the canary against the plan.
    """
    async with CanaryShards(ctx, earlier) as shards:
        await _ApprovalWait(ctx, earlier, verify, shards).run()


class _ApprovalWait:
    def __init__(
        self,
        ctx: StepContext,
        earlier: Mapping[str, object],
        verify: Callable[[ObservedNode], Awaitable[None]],
        shards: CanaryShards,
    ) -> None:
        self._ctx = ctx
        self._verify = verify
        self._shards = shards
        self._snapshot = ApprovalSnapshot(ctx, earlier)
        self._history = {key: earlier[key] for key in _HISTORY if key in earlier}
        self._history.setdefault(CANARY_CHANGED_AT, ctx.clock.now().isoformat())
        self._could_revert = bool(earlier.get(CAN_REVERT))
        self._members: Members | None = None
        self._reported: Wait | None = None
        self._verified: str | None = None
        self._read_at_s = -math.inf

    async def run(self) -> None:
        ctx, requested = self._ctx, self._ctx.snapshots.requested
        pending_s = ctx.clock.elapsed_s()  # when the approval was last missing
        async for _ in ctx.poll_until_timeout(math.inf):
            control = await _load_control(ctx)
            if control.approval_pending and not control.approved:
                await self._settle_pending_approval()
                continue
            # No request is accepted after the approval, so this order cannot miss one.
            snapshot = None if control.aborting else await requested.advance(ctx.task_id)
            pending_s = pending_s if control.approved else ctx.clock.elapsed_s()
            has_waited = snapshot is None or ctx.clock.elapsed_s() - pending_s > ctx.settings.drain_timeout_s
            if (control.approved and has_waited) or control.aborting:
                if control.approved and not await self._can_approve(control):
                    await ctx.snapshots.journal.defer_approval(ctx.task_id)
                    continue
                await requested.finish(ctx.task_id)
                return
            wait = await self._observe()
            await self._report(_add_snapshot(wait, snapshot, is_approved=control.approved) if snapshot else wait)
            if (
                control.paused and not control.approved
            ):  # only now, so that a paused task knows whether its canary can be rejected
                raise SuspendedError(make_pause_wait(ctx.task_id))

    async def _can_approve(self, control: TaskControlState) -> bool:
        if await self._snapshot.can_approve(has_shards=bool(self._shards.held), is_forced=control.approval_forced):
            return True
        # After a crash, the approval may have taken effect already.
        return any(copy.node == self._ctx.node.name for copy in await self._ctx.engine.fetch_shards())

    async def _settle_pending_approval(self) -> None:
        """Let the approval take effect after a new snapshot. If that is impossible, withdraw it unless it is forced."""
        ctx, journal = self._ctx, self._ctx.snapshots.journal
        problem = await self._snapshot.prepare(self._report_snapshot)
        control = await _load_control(ctx)
        if not problem or control.approval_forced:
            return await journal.confirm_approval(ctx.task_id)
        if control.aborting:  # the operator wants to keep the canary, so it is held instead of rejected
            raise StepFailedError(f"the approval could not take effect: {problem}", remedy="decide on the canary again")
        await self._report(await self._observe())  # first, so that the next approval finds the reason
        return await journal.withdraw_approval(ctx.task_id)

    async def _report_snapshot(self, wait: Wait) -> None:
        await _load_control(self._ctx)
        evidence = {**(await self._observe()).evidence, **wait.evidence}
        await self._report(Wait(wait.kind, f"{wait.reason}, before the approval takes effect", evidence))

    async def _observe(self) -> Wait:
        """Keep the canary apart, read its state if that is due, and describe the wait for approval."""
        ctx = self._ctx
        await _keep_canary_apart(ctx)
        if (start_s := ctx.clock.elapsed_s()) >= self._read_at_s:
            with suppress(EngineError):
                await self._read_members()
            pause_s = POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
            self._read_at_s = start_s + min(max(_POLL_INTERVAL_S, pause_s), _POLL_INTERVAL_MAX_S)
        await self._shards.refresh()
        await self._snapshot.update_evidence(self._verified)
        can_revert = self._could_revert
        if self._members is not None:
            can_revert = self._shards.held == 0 and _can_revert(ctx, self._members)
        evidence = self._history | self._snapshot.evidence | ({CAN_REVERT: True} if can_revert else {})
        return _describe_wait(ctx, evidence, self._shards)

    async def _read_members(self) -> None:
        name = self._ctx.node.name
        members = self._members = await self._ctx.engine.fetch_members()
        if (canary := members.details.get(name)) and canary.ephemeral_id != self._verified:
            await self._verify(canary)
            self._verified = canary.ephemeral_id
        if (updated := _update_history(self._history, members, name)) != self._history:
            self._history = updated | {CANARY_CHANGED_AT: self._ctx.clock.now().isoformat()}

    async def _report(self, wait: Wait) -> None:
        if wait != self._reported:
            await self._ctx.report(wait.as_progress())
            self._reported = wait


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
    if control.aborting and not (control.approved or control.approval_pending or ctx.is_restart or ctx.plan.spare):
        raise AbortedError("an operator aborted the task")
    if control.approval_pending and control.approval_held and not control.aborting:
        raise SuspendedError(make_pause_wait(ctx.task_id))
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
