"""Sub-step 11: wait for the node to rejoin and recover its shards, then restore client traffic."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress

from shardlift.errors import EngineError, HookError
from shardlift.execution.context import (
    READING_REST,
    Outcome,
    RejectedError,
    StepContext,
    StepFailedError,
    SuspendedError,
)
from shardlift.execution.nodes.approval_wait import describe_approval_wait, observe_approval_wait
from shardlift.execution.nodes.ended_process import engine_ended
from shardlift.execution.nodes.joining import JOIN_PAUSE_S, another_joins
from shardlift.execution.nodes.missing_member import lost_its_data, require_not_stray, why_missing
from shardlift.execution.shards.missing_copies import Unassigned
from shardlift.execution.undo_log import VOTING
from shardlift.hosts.protocol import Provisioner
from shardlift.model import (
    ALLOCATION_ENABLE,
    EXCLUDE_ID,
    EXCLUDE_NAME,
    Health,
    HealthSeen,
    NodeSeen,
    SubStep,
    paused,
)
from shardlift.model.task import APPROVED_AT
from shardlift.planning.rules.unassigned import unexplained_unassigned
from shardlift.text.printed import named
from shardlift.text.remedy import advise

_LONG_POLL_S = 2.0
# How long another node may be missing before the sub-step fails. The engines themselves drop a node after three failed
# checks of 1 s by default; this is three times as long.
_OTHERS_GONE_S = 10.0
_CANARY_LOOK_S = 15.0


async def cluster_rejoin(ctx: StepContext) -> Outcome:
    """Wait for the node to rejoin, revert its temporary settings, let its shards recover, and restore its traffic.

    A canary waits for approval before it receives shards.

    Checks first: whether the node is a new process with the planned engine, image and zone. A stale entry for the old
    process has the old ephemeral ID. May run twice: it only waits, and reverts the changes that remain in the undo log.
    """
    waiting_canary = await _find_waiting_canary(ctx)
    member = waiting_canary or await _joined(ctx)
    waited = lost_its_data(ctx, member)
    if waited and waiting_canary is None:
        await ctx.report(waited)
    notes = list(await ctx.undo_log.restore(key=ALLOCATION_ENABLE))
    await ctx.undo_log.restore(kind=VOTING)
    if ctx.plan.canary:
        await _approved(ctx, member, waited)
        waited[APPROVED_AT] = ctx.clock.now().isoformat()  # keeps the approval wait out of later nodes' estimates
        await ctx.report(waited)
    # Shards can recover on the node only once its exclusion is removed: by ID, or by name for a canary.
    notes += [*await ctx.undo_log.restore(key=EXCLUDE_ID), *await ctx.undo_log.restore(key=EXCLUDE_NAME)]
    status = await _stable(ctx, waited)
    await ctx.count_recoveries()
    # Restore traffic last, so that the node does not serve requests while its copies are still recovering.
    hook_answer = await return_clients(ctx)
    clients = f" It is receiving client traffic again: {hook_answer}." if hook_answer else ""
    zone = f" in zone {ctx.zone}" if ctx.zone else ""
    noted = f" Note: {'; '.join(notes)}." if notes else ""
    return Outcome(
        f"The node rejoined running {member.engine} {member.version}{zone}; the cluster is {status}.{clients}{noted}",
        {
            "version": str(member.version),
            "ephemeral_id": member.ephemeral_id,
            "status": str(status),
            **waited,
            **({"hook_said": hook_answer} if hook_answer else {}),
        },
    )


async def _find_waiting_canary(ctx: StepContext) -> NodeSeen | None:
    """Return the canary if it was waiting for approval under an earlier process, and is still in the cluster.

    This reports no progress, which would replace the recorded wait. Raises StepFailedError.
    """
    if ctx.approval_wait is None:
        return None
    try:
        members = await ctx.engine.nodes()
    except EngineError:
        return None
    canary = next((member for member in members if member.name == ctx.node.name), None)
    if canary is not None:
        await require_as_planned(ctx, canary)
    return canary


async def _approved(ctx: StepContext, member: NodeSeen, progress: Mapping[str, object]) -> None:
    """Wait until an operator approves the canary or aborts the task. Raises RejectedError if it is rejected.

    There is no timeout. The cluster only lacks replicas that no other node accepts, and the wait status lists them. If
    the node's exclusion is removed in the meantime, Shardlift restores it.
    """
    wait, reported, read_at_s = describe_approval_wait(ctx, member), None, -math.inf
    async for _ in ctx.rounds(math.inf):
        control = await ctx.control()
        if control.rejected:
            raise RejectedError("an operator rejected the canary")
        if control.approved or control.aborting:
            return
        if control.paused:
            raise SuspendedError(paused(ctx.task_id))
        await ctx.undo_log.continue_jobs()
        if ctx.plan.drained:
            with suppress(EngineError):  # retried on the next poll
                await ctx.undo_log.add_token(EXCLUDE_NAME, ctx.node.name)
        if (begun_s := ctx.clock.elapsed_s()) < read_at_s:
            continue
        with suppress(EngineError):
            wait = await observe_approval_wait(ctx, member)
        read_at_s = begun_s + max(_CANARY_LOOK_S, READING_REST * (ctx.clock.elapsed_s() - begun_s))
        if wait != reported:
            await ctx.report({**progress, **wait.as_progress()})
            reported = wait


async def _joined(ctx: StepContext) -> NodeSeen:
    """Wait until the node is in the cluster as a new process. Raises StepFailedError."""
    old = ctx.evidence_of(SubStep.SAFETY_CHECK).get("ephemeral_id")
    await ctx.report({"waiting_for": "the node to join the cluster"})
    seen: NodeSeen | None = None
    members: dict[str, NodeSeen] = {}
    async for _ in ctx.rounds(ctx.settings.rejoin_timeout_s, pause_last_s=JOIN_PAUSE_S):
        try:
            members = {member.name: member for member in await ctx.engine.nodes()}
        except EngineError:
            await another_joins(ctx, None)
            continue
        seen = members.get(ctx.node.name)
        if seen is not None and seen.ephemeral_id != old:
            break
        if await another_joins(ctx, members):
            continue
        await require_not_stray(ctx.engine, [ctx.node])
        if await ctx.hosts.process(ctx.node) is None:
            what = "the engine process exited before it joined the cluster"
            remedy = "fix the cause shown in the log, start the node, then try again"
            raise await engine_ended(ctx, ctx.node, what, remedy=remedy)
    else:
        why = await why_missing(ctx.engine, ctx.node, ctx.cluster.nodes, members)
        raise StepFailedError(
            f"the node did not join within {ctx.settings.rejoin_timeout_s:.0f} s{f': {why}' if why else ''}",
            evidence={"log": list(await ctx.hosts.log_tail(ctx.node))},
            remedy="check the logs of the node and the elected master, then try again",
        )
    await require_as_planned(ctx, seen)
    return seen


async def require_as_planned(ctx: StepContext, seen: NodeSeen) -> None:
    """Raise StepFailedError unless the node has the planned engine, image and zone."""
    if (seen.engine, seen.version) != (ctx.image.engine, ctx.image.version):
        raise StepFailedError(
            f"the node rejoined running {seen.engine} {seen.version} instead of {ctx.image.reference}",
            remedy=advise(
                "its package was changed outside Shardlift: hold the package on the other hosts, then run "
                "`shardlift upgrade {} --to {}`",
                ctx.cluster.name,
                f"{seen.engine}:{seen.version}",
            )
            if ctx.restarts
            else f"stop the node, install {ctx.image.engine} {ctx.image.version} on its host, then try again",
        )
    if ctx.plan.canary and seen.reported_name:
        raise StepFailedError(
            f"the canary rejoined as {named(seen.reported_name)}, so its allocation exclusion does not apply",
            remedy=f"set node.name to {named(seen.name)}, restart the node, then try again",
        )
    # An external installation need not be one of our images, so only its version can be checked.
    installed = await ctx.hosts.current_image(ctx.node) if isinstance(ctx.hosts, Provisioner) else ctx.image.id
    if installed != ctx.image.id:  # two images of one version look the same to the engine
        raise StepFailedError(
            f"the node runs the image {installed} instead of {ctx.image.display_name} ({ctx.image.id})",
            remedy="the engine link in the node's directory was changed: stop the node, then try again",
        )
    # In a cluster that Shardlift has adopted, the attribute may have any name.
    if ctx.zone and ctx.zone not in seen.attributes.values():
        raise StepFailedError(
            f"the node did not rejoin in zone {ctx.zone}: none of its attributes has this value",
            evidence={"attributes": dict(seen.attributes)},
            remedy="set node.attr.* in its configuration as on the other nodes, restart it, then try again",
        )


async def _stable(ctx: StepContext, progress: Mapping[str, object]) -> Health:
    """Wait for green health, or for yellow if mixed versions explain every unassigned shard copy.

    `progress` is included in each report. Raises StepFailedError after `rejoin_timeout_s` without progress.
    """
    recoveries, waiting = _RecoveryProgress(ctx), Unassigned(ctx)
    gone_since_s: float | None = None
    read_at_s, is_last = -math.inf, False
    why, remedy = "the cluster did not respond", None
    async for _ in ctx.rounds(math.inf):
        if is_last and recoveries.stalled:
            break
        is_last, observed_s = recoveries.stalled, ctx.clock.elapsed_s()
        try:
            # Right after the join, copies are unassigned and nothing is moving yet, so also wait for green. Keep the
            # wait short, because a cluster that is yellow due to mixed versions never turns green.
            health = await ctx.engine.health(wait_stable=True, wait_status=Health.GREEN, timeout_s=_LONG_POLL_S)
            members = await ctx.engine.nodes()
            there = {member.name for member in members}
            missing = [node.name for node in ctx.cluster.nodes if node.name not in there]
            if missing:
                gone = [name for name in missing if name not in ctx.also_away]
                now_s = ctx.clock.elapsed_s()
                gone_since_s = (now_s if gone_since_s is None else gone_since_s) if gone else None
                if gone_since_s is not None and observed_s - gone_since_s >= _OTHERS_GONE_S:
                    raise StepFailedError(
                        f"{', '.join(gone)} left the cluster while {ctx.node.name} was down",
                        evidence={"missing": gone, "health": str(health.status)},
                        remedy="check its log for the cause, start it, then try again",
                    )
                continue
            gone_since_s = None
            if health.stable:
                if health.status is Health.GREEN:
                    return health.status
                begun_s = ctx.clock.elapsed_s()
                if begun_s < read_at_s and not is_last:
                    continue
                seen = await ctx.engine.observe()
                unexplained = unexplained_unassigned(seen)
                read_at_s = begun_s + READING_REST * (ctx.clock.elapsed_s() - begun_s)
                if health.status is Health.YELLOW and not unexplained:
                    return health.status
                why, remedy = await waiting.explained(seen, unexplained), waiting.remedy
            else:
                why, remedy = f"{health.initializing} copies initializing, {health.relocating} relocating", None
                await recoveries.update(health)
            waiting_for = f"the cluster to stabilize: {why}{f'; remedy: {remedy}' if remedy else ''}"
            await ctx.report({**progress, "waiting_for": waiting_for, "shards_left": health.initializing})
        except EngineError as error:
            why = error.message
    raise StepFailedError(
        f"the cluster did not stabilize within {ctx.settings.rejoin_timeout_s:.0f} s: {why}",
        evidence={"why": why},
        remedy=advise("{}, then try again", remedy or "find the cause with GET _cluster/allocation/explain and fix it"),
    )


class _RecoveryProgress:
    """Tracks whether shard recovery is still making progress, because terabytes of data can take hours."""

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._seen: object = None
        self._moved_s = ctx.clock.elapsed_s()
        self._read_at_s = 0.0

    @property
    def stalled(self) -> bool:
        return self._ctx.clock.elapsed_s() - self._moved_s >= self._ctx.settings.rejoin_timeout_s

    async def update(self, health: HealthSeen) -> None:
        begun_s = self._ctx.clock.elapsed_s()
        if begun_s < self._read_at_s and not self.stalled:
            return
        copied = sum(one.bytes for one in await self._ctx.engine.recoveries())
        now_s = self._ctx.clock.elapsed_s()
        self._read_at_s = begun_s + READING_REST * (now_s - begun_s)
        if self._seen != (seen := (health.initializing, health.relocating, copied)):
            self._seen, self._moved_s = seen, now_s


async def return_clients(ctx: StepContext) -> str | None:
    """Add the node back to the load balancer if Shardlift removed it, and return the hook's response."""
    try:
        return await ctx.load_balancer.put_back(ctx.node)
    except HookError as error:
        raise StepFailedError(
            f"the node has rejoined, but the load balancer is not sending it traffic: {error.message}",
            remedy=error.remedy,
        ) from None
