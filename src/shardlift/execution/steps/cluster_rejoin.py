"""Sub-step 11: wait for the node to rejoin and recover its shards, then restore client traffic."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress

from shardlift.errors import EngineError, HookError
from shardlift.execution.context import (
    POLL_IDLE_FACTOR,
    RejectedError,
    StepContext,
    StepFailedError,
    StepResult,
    SuspendedError,
)
from shardlift.execution.nodes.approval_wait import describe_approval_wait, fetch_approval_wait_status
from shardlift.execution.nodes.join_wait import JOIN_POLL_INTERVAL_S, wait_for_new_member
from shardlift.execution.nodes.missing_member import (
    advise_discovery_fix,
    detect_lost_data,
    diagnose_missing_node,
    require_no_cluster_uuid_mismatch,
)
from shardlift.execution.nodes.process_exit import make_engine_exit_error
from shardlift.execution.shards.missing_copies import UnassignedShardExplainer
from shardlift.execution.undo_log import VOTING
from shardlift.hosts.protocol import Provisioner
from shardlift.model import (
    ALLOCATION_ENABLE,
    EXCLUDE_ID,
    EXCLUDE_NAME,
    Health,
    ObservedHealth,
    ObservedNode,
    SubStep,
    make_pause_wait,
)
from shardlift.model.task import APPROVED_AT
from shardlift.planning.rules.unassigned import find_unexpected_unassigned_copies
from shardlift.text.quoting import quote_name
from shardlift.text.remedy import advise

_LONG_POLL_S = 2.0
# How long another node may be missing before the sub-step fails. The engines themselves drop a node after three failed
# checks of 1 s by default; this is three times as long.
_MISSING_NODE_TIMEOUT_S = 10.0
_CANARY_POLL_INTERVAL_S = 15.0


async def wait_for_cluster_rejoin(ctx: StepContext) -> StepResult:
    """Wait for the node to rejoin, revert its temporary settings, let its shards recover, and restore its traffic.

    A canary waits for approval before it receives shards.

    Checks first: whether the node is a new process with the planned engine, image and zone. A stale entry for the old
    process has the old ephemeral ID. May run twice: it only waits, and reverts the changes that remain in the undo log.
    """
    waiting_canary = await _find_canary_awaiting_approval(ctx)
    member = waiting_canary or await _wait_for_join(ctx)
    progress = detect_lost_data(ctx, member)
    if progress and waiting_canary is None:
        await ctx.report(progress)
    notes = list(await ctx.undo_log.revert_changes(key=ALLOCATION_ENABLE))
    await ctx.undo_log.revert_changes(kind=VOTING)
    if ctx.plan.canary:
        await _wait_for_approval(ctx, member, progress)
        progress[APPROVED_AT] = ctx.clock.now().isoformat()  # keeps the approval wait out of later nodes' estimates
        await ctx.report(progress)
    # Shards can recover on the node only once its exclusion is removed: by ID, or by name for a canary.
    notes += [*await ctx.undo_log.revert_changes(key=EXCLUDE_ID), *await ctx.undo_log.revert_changes(key=EXCLUDE_NAME)]
    status = await _wait_until_stable(ctx, progress)
    await ctx.count_recoveries()
    # Restore traffic last, so that the node does not serve requests while its copies are still recovering.
    hook_response = await restore_client_traffic(ctx)
    clients = f" It is receiving client traffic again: {hook_response}." if hook_response else ""
    zone = f" in zone {ctx.target_zone}" if ctx.target_zone else ""
    noted = f" Note: {'; '.join(notes)}." if notes else ""
    return StepResult(
        f"The node rejoined running {member.engine} {member.version}{zone}; the cluster is {status}.{clients}{noted}",
        {
            "version": str(member.version),
            "ephemeral_id": member.ephemeral_id,
            "status": str(status),
            **progress,
            **({"hook_said": hook_response} if hook_response else {}),
        },
    )


async def _find_canary_awaiting_approval(ctx: StepContext) -> ObservedNode | None:
    """Return the canary if an earlier run left it waiting for approval and it is still in the cluster.

    This function must not report progress, because that would overwrite the recorded wait status. Raises
    StepFailedError if the canary does not match the plan.
    """
    if ctx.approval_wait is None:
        return None
    try:
        members = await ctx.engine.fetch_nodes()
    except EngineError:
        return None
    canary = next((member for member in members if member.name == ctx.node.name), None)
    if canary is not None:
        await require_node_matches_plan(ctx, canary)
    return canary


async def _wait_for_approval(ctx: StepContext, member: ObservedNode, progress: Mapping[str, object]) -> None:
    """Wait until an operator approves the canary or aborts the task.

    Raises RejectedError if the operator rejects the canary. There is no timeout. During the wait, the only missing
    replicas are those that no other node can accept, and the wait status lists them. If someone removes the canary's
    allocation exclusion, Shardlift restores it.
    """
    wait = describe_approval_wait(ctx, member)
    reported = None
    read_at_s = -math.inf
    async for _ in ctx.poll_until_timeout(math.inf):
        control = await ctx.control()
        if control.rejected:
            raise RejectedError("an operator rejected the canary")
        if control.approved or control.aborting:
            return
        if control.paused:
            raise SuspendedError(make_pause_wait(ctx.task_id))
        await ctx.undo_log.resume_jobs()
        if ctx.plan.drained:
            with suppress(EngineError):  # retried on the next poll
                await ctx.undo_log.add_list_item(EXCLUDE_NAME, ctx.node.name)
        if (start_s := ctx.clock.elapsed_s()) < read_at_s:
            continue
        with suppress(EngineError):
            wait = await fetch_approval_wait_status(ctx, member)
        read_at_s = start_s + max(_CANARY_POLL_INTERVAL_S, POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s))
        if wait != reported:
            await ctx.report({**progress, **wait.as_progress()})
            reported = wait


async def _wait_for_join(ctx: StepContext) -> ObservedNode:
    """Wait until the node is in the cluster as a new process. Raises StepFailedError."""
    old = ctx.evidence_of(SubStep.SAFETY_CHECK).get("ephemeral_id")
    await ctx.report({"waiting_for": "the node to join the cluster"})
    seen: ObservedNode | None = None
    members: dict[str, ObservedNode] = {}
    async for _ in ctx.poll_until_timeout(ctx.settings.rejoin_timeout_s, pause_last_s=JOIN_POLL_INTERVAL_S):
        try:
            members = {member.name: member for member in await ctx.engine.fetch_nodes()}
        except EngineError:
            await wait_for_new_member(ctx, None)
            continue
        seen = members.get(ctx.node.name)
        if seen is not None and seen.ephemeral_id != old:
            break
        if await wait_for_new_member(ctx, members):
            continue
        await require_no_cluster_uuid_mismatch(ctx.engine, [ctx.node])
        if await ctx.hosts.find_process(ctx.node) is None:
            message = "the engine process exited before it joined the cluster"
            remedy = "fix the cause shown in the log, start the node, then try again"
            raise await make_engine_exit_error(ctx, ctx.node, message, remedy=remedy)
    else:
        reason = await diagnose_missing_node(ctx.engine, ctx.node, ctx.cluster.nodes, members)
        raise StepFailedError(
            f"the node did not join within {ctx.settings.rejoin_timeout_s:.0f} s{f': {reason}' if reason else ''}",
            evidence={"log": list(await ctx.hosts.read_log_tail(ctx.node))},
            remedy=await advise_discovery_fix(ctx.hosts, ctx.node, members)
            or "check the logs of the node and the elected master, then try again",
        )
    await require_node_matches_plan(ctx, seen)
    return seen


async def require_node_matches_plan(ctx: StepContext, member: ObservedNode) -> None:
    """Raise StepFailedError unless the node has the planned engine, image and zone."""
    if (member.engine, member.version) != (ctx.image.engine, ctx.image.version):
        raise StepFailedError(
            f"the node rejoined running {member.engine} {member.version} instead of {ctx.image.reference}",
            remedy=advise(
                "its package was changed outside Shardlift: hold the package on the other hosts, then run "
                "`shardlift upgrade {} --to {}`",
                ctx.cluster.name,
                f"{member.engine}:{member.version}",
            )
            if ctx.restarts
            else f"stop the node, install {ctx.image.engine} {ctx.image.version} on its host, then try again",
        )
    if ctx.plan.canary and member.reported_name:
        raise StepFailedError(
            f"the canary rejoined as {quote_name(member.reported_name)}, so its allocation exclusion does not apply",
            remedy=f"set node.name to {quote_name(member.name)}, restart the node, then try again",
        )
    # An external installation need not be one of our images, so only its version can be checked.
    installed = await ctx.hosts.fetch_image_id(ctx.node) if isinstance(ctx.hosts, Provisioner) else ctx.image.id
    if installed != ctx.image.id:  # two images of one version look the same to the engine
        raise StepFailedError(
            f"the node runs the image {installed} instead of {ctx.image.display_name} ({ctx.image.id})",
            remedy="the engine link in the node's directory was changed: stop the node, then try again",
        )
    # In a cluster that Shardlift has adopted, the attribute may have any name.
    if ctx.target_zone and ctx.target_zone not in member.attributes.values():
        raise StepFailedError(
            f"the node did not rejoin in zone {ctx.target_zone}: none of its attributes has this value",
            evidence={"attributes": dict(member.attributes)},
            remedy="set node.attr.* in its configuration as on the other nodes, restart it, then try again",
        )


async def _wait_until_stable(ctx: StepContext, progress: Mapping[str, object]) -> Health:
    """Wait for green health, or for yellow if mixed versions explain every unassigned shard copy.

    `progress` is included in each report. Raises StepFailedError after `rejoin_timeout_s` without progress.
    """
    recoveries = _RecoveryProgress(ctx)
    explainer = UnassignedShardExplainer(ctx)
    gone_since_s: float | None = None
    read_at_s = -math.inf
    is_last = False
    reason = "the cluster did not respond"
    remedy = None
    async for _ in ctx.poll_until_timeout(math.inf):
        if is_last and recoveries.is_stalled:
            break
        is_last, observed_s = recoveries.is_stalled, ctx.clock.elapsed_s()
        try:
            # Right after the join, copies are unassigned and nothing is moving yet, so also wait for green. Keep the
            # wait short, because a cluster that is yellow due to mixed versions never turns green.
            health = await ctx.engine.fetch_health(wait_stable=True, wait_status=Health.GREEN, timeout_s=_LONG_POLL_S)
            members = await ctx.engine.fetch_nodes()
            present = {member.name for member in members}
            missing = [node.name for node in ctx.cluster.nodes if node.name not in present]
            if missing:
                gone = [name for name in missing if name not in ctx.also_down]
                now_s = ctx.clock.elapsed_s()
                gone_since_s = (now_s if gone_since_s is None else gone_since_s) if gone else None
                if gone_since_s is not None and observed_s - gone_since_s >= _MISSING_NODE_TIMEOUT_S:
                    raise StepFailedError(
                        f"{', '.join(gone)} left the cluster while {ctx.node.name} was down",
                        evidence={"missing": gone, "health": str(health.status)},
                        remedy="check its log for the cause, start it, then try again",
                    )
                continue
            gone_since_s = None
            if health.is_stable:
                if health.status is Health.GREEN:
                    return health.status
                start_s = ctx.clock.elapsed_s()
                if start_s < read_at_s and not is_last:
                    continue
                observation = await ctx.engine.observe()
                unexplained = find_unexpected_unassigned_copies(observation)
                read_at_s = start_s + POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
                if health.status is Health.YELLOW and not unexplained:
                    return health.status
                reason, remedy = (
                    await explainer.retry_and_explain_allocation(observation, unexplained),
                    explainer.remedy,
                )
            else:
                reason, remedy = f"{health.initializing} copies initializing, {health.relocating} relocating", None
                await recoveries.update(health)
            waiting_for = f"the cluster to stabilize: {reason}{f'; remedy: {remedy}' if remedy else ''}"
            await ctx.report({**progress, "waiting_for": waiting_for, "shards_left": health.initializing})
        except EngineError as error:
            reason = error.message
    raise StepFailedError(
        f"the cluster did not stabilize within {ctx.settings.rejoin_timeout_s:.0f} s: {reason}",
        evidence={"why": reason},
        remedy=advise("{}, then try again", remedy or "find the cause with GET _cluster/allocation/explain and fix it"),
    )


class _RecoveryProgress:
    """Tracks whether shard recovery is still making progress.

    Recovering terabytes of data can take hours, so the timeout applies to the time without progress rather than to the
    total duration.
    """

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._last_state: object = None
        self._moved_s = ctx.clock.elapsed_s()
        self._read_at_s = 0.0

    @property
    def is_stalled(self) -> bool:
        return self._ctx.clock.elapsed_s() - self._moved_s >= self._ctx.settings.rejoin_timeout_s

    async def update(self, health: ObservedHealth) -> None:
        start_s = self._ctx.clock.elapsed_s()
        if start_s < self._read_at_s and not self.is_stalled:
            return
        copied = sum(recovery.bytes for recovery in await self._ctx.engine.fetch_recoveries())
        now_s = self._ctx.clock.elapsed_s()
        self._read_at_s = start_s + POLL_IDLE_FACTOR * (now_s - start_s)
        if self._last_state != (seen := (health.initializing, health.relocating, copied)):
            self._last_state = seen
            self._moved_s = now_s


async def restore_client_traffic(ctx: StepContext) -> str | None:
    """Add the node back to the load balancer if Shardlift removed it, and return the hook's response."""
    try:
        return await ctx.load_balancer.restore_node(ctx.node)
    except HookError as error:
        raise StepFailedError(
            f"the node has rejoined, but the load balancer is not sending it traffic: {error.message}",
            remedy=error.remedy,
        ) from None
