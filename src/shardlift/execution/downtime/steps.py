"""The sub-steps of a full-cluster restart that differ from those of a rolling upgrade."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.context import Outcome, Step, StepContext, StepFailedError, Steps, not_needed
from shardlift.execution.downtime.rejoin import Rejoin
from shardlift.execution.downtime.state import Downtime
from shardlift.execution.host_work import host_work
from shardlift.execution.nodes.resume_state import identity_in
from shardlift.execution.steps.allocation_hold import allocation_hold
from shardlift.execution.steps.node_shutdown import require_means, snapshots_end
from shardlift.execution.steps.safety_check import safety_check
from shardlift.execution.steps.traffic_removal import traffic_removal
from shardlift.hosts.at_once import on_each
from shardlift.model import Kept, SubStep
from shardlift.model.sub_step import STOPPING
from shardlift.text.printed import named
from shardlift.text.readable import size, some
from shardlift.text.remedy import advise

_KEPT_BYTES = "kept_bytes"


class DowntimeSteps:
    """The sub-steps of a full-cluster restart. Each may run twice.

    Work that can fail is done before the first node stops.
    """

    def __init__(self, downtime: Downtime) -> None:
        self._downtime = downtime
        self._turn = asyncio.Lock()
        self._checked = self._may_stop = False
        self._refusal: ShardliftError | None = None
        self._first_try = downtime.begun(SubStep.NODE_SHUTDOWN) is None
        self._kept_bytes: dict[str, int] = {}

    @property
    def steps(self) -> Steps:
        removal: Step = traffic_removal  # also during the downtime: after a failure, running nodes get traffic again
        if self._downtime.task.policy.operated:
            removal = self._in_service(SubStep.TRAFFIC_REMOVAL, removal)
        rejoin = Rejoin(self._downtime)
        return {
            SubStep.DATA_MIGRATION: self._keep_release,
            SubStep.SAFETY_CHECK: self._in_service(SubStep.SAFETY_CHECK, self._safety_check),
            SubStep.MASTER_HANDOVER: not_needed("all nodes stop"),
            SubStep.TRAFFIC_REMOVAL: removal,
            SubStep.ALLOCATION_HOLD: self._in_service(SubStep.ALLOCATION_HOLD, self._allocation_hold),
            SubStep.NODE_SHUTDOWN: self._shutdown,
            SubStep.NODE_START: rejoin.start,
            SubStep.CLUSTER_REJOIN: rejoin.rejoin,
        }

    def _in_service(self, step: SubStep, work: Step) -> Step:
        """Wrap a sub-step that needs the whole cluster, so that it is skipped once the cluster is down.

        Such a sub-step is repeated if someone starts a node during the downtime.
        """

        async def unless_down(ctx: StepContext) -> Outcome:
            if await self._downtime.in_service():
                return await work(ctx)
            return Outcome("Not needed: the cluster is already down.", identity_in(ctx.evidence_of(step)))

        return unless_down

    async def _keep_release(self, ctx: StepContext) -> Outcome:
        """Save the old release for a rollback. This may need a download, so it runs before the downtime starts."""
        self._first_try = self._downtime.begun(SubStep.NODE_SHUTDOWN) is None  # `resume` may have changed that
        if self._downtime.task.plan.keeps is None or self._downtime.changed:
            return Outcome("Not needed: each node keeps its shard copies.")
        kept = self._kept()
        async with self._turn:
            await self._downtime.journal.keeping(kept)
        await ctx.report({"waiting_for": f"the host to save {kept.release} for a rollback"})
        ctx.check_lease()
        await ctx.keeper.keep_release(ctx.node, key=ctx.task_id)
        return Outcome(f"No shards are relocated. Saved {kept.release} for a rollback, with plugins and configuration.")

    def _kept(self, size_bytes: int = 0) -> Kept:
        downtime, task, cluster = self._downtime, self._downtime.task, self._downtime.context.cluster
        return Kept(
            task_id=task.id,
            image_id=str(task.plan.keeps),
            release=f"{cluster.engine}:{task.plan.nodes[0].from_version or cluster.version}",
            since=downtime.begun(SubStep.NODE_SHUTDOWN) or downtime.context.clock.now(),
            size_bytes=size_bytes,
        )

    async def _safety_check(self, ctx: StepContext) -> Outcome:
        await require_means(ctx)
        outcome = await safety_check(ctx)
        self._checked = True
        return outcome

    async def _allocation_hold(self, ctx: StepContext) -> Outcome:
        if ctx.node.name != self._downtime.task.total[0]:
            return Outcome("Replicas are held until all nodes rejoin.")
        return await allocation_hold(ctx)

    async def _shutdown(self, ctx: StepContext) -> Outcome:
        """Stop the node and save its data for a rollback.

        Once any node has changed, the data saved at the first stop is never overwritten.
        """
        await self._before_first_stop(ctx)
        stopped = await host_work(ctx.policy).stop(ctx)
        if self._downtime.task.plan.keeps is None:
            return stopped
        if self._downtime.changed:
            return replace(stopped, evidence={**ctx.evidence_of(SubStep.NODE_SHUTDOWN), **stopped.evidence})
        await ctx.report({"waiting_for": "the host to save the data directory for a rollback", STOPPING: True})
        ctx.check_lease()
        kept_bytes = self._kept_bytes[ctx.node.name] = await ctx.keeper.keep_data(ctx.node, key=ctx.task_id)
        await self._after_last_tree(ctx)
        return Outcome(
            f"{stopped.desc} Saved its data for a rollback ({size(kept_bytes)}).",
            {**stopped.evidence, _KEPT_BYTES: kept_bytes},
        )

    async def _after_last_tree(self, ctx: StepContext) -> None:
        """Once all nodes have saved their data, verify that it is consistent and record its time and size."""
        downtime, stop = self._downtime, SubStep.NODE_SHUTDOWN
        sizes = {name: int(str(downtime.rows[name, stop].evidence[_KEPT_BYTES])) for name in downtime.done(stop)}
        sizes |= self._kept_bytes
        if len(sizes) < len(downtime.nodes):
            return
        others = [node for node in downtime.nodes if node.name != ctx.node.name]
        untouched = await on_each(others, lambda node: ctx.keeper.data_untouched(node, key=ctx.task_id))
        if ran := [node.name for node, same in zip(others, untouched, strict=True) if not same]:
            raise StepFailedError(
                f"{some(ran)} was started before all nodes had stopped, so the rollback data is inconsistent",
                remedy="try again, and do not start any node until the task has finished",
            )
        await downtime.journal.keeping(self._kept(sum(sizes.values())))

    async def _before_first_stop(self, ctx: StepContext) -> None:
        """Decide once for all nodes whether they can stop, because an earlier run's checks may be hours old."""
        async with self._turn:
            if self._refusal is not None:
                raise self._refusal
            if self._may_stop:
                return
            try:
                whole = await self._downtime.in_service()
                self._checked &= whole  # a node may have gone down since the check
                if (whole or self._first_try) and not await _stopped_by_others(ctx):
                    await self._check_again(ctx)
            except EngineError:
                raise
            except ShardliftError as error:
                self._refusal = error
                raise
            self._may_stop = True

    async def _check_again(self, ctx: StepContext) -> None:
        if not self._checked:
            await on_each(self._downtime.nodes, lambda node: require_means(replace(ctx, node=node)))
            await self._safety_check(ctx)
            for node in self._downtime.nodes:  # the load balancer may have restarted, and forgotten our changes
                await traffic_removal(replace(ctx, node=node))
            await allocation_hold(ctx)
        await self._require_planned_versions(ctx)
        await snapshots_end(ctx)

    async def _require_planned_versions(self, ctx: StepContext) -> None:
        """Fail if a node has restarted with a different version since the check.

        The release saved for a rollback could not open that node's data.
        """
        plan = self._downtime.task.plan
        if plan.keeps is None:
            return
        planned = {node.name: node.from_version for node in plan.nodes}
        for member in await ctx.engine.nodes():
            if (version := planned.get(member.name)) and version != str(member.version):
                raise StepFailedError(
                    f"{named(member.name)} now runs {member.version}, so it could not be rolled back to {version}",
                    remedy=advise("run `shardlift task abort {}`, and start the upgrade again", ctx.task_id),
                )


async def _stopped_by_others(ctx: StepContext) -> bool:
    """Return whether an operator has already restarted the node, possibly while Shardlift was not running."""
    known = ctx.evidence_of(SubStep.SAFETY_CHECK).get("ephemeral_id")
    return ctx.policy.operated and all(member.ephemeral_id != known for member in await ctx.engine.nodes())
