"""The sub-steps of a full-cluster restart that differ from those of a rolling upgrade."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial

from shardlift.errors import EngineError, ShardliftError
from shardlift.execution.context import Step, StepContext, StepFailedError, StepResult, Steps, make_skipped_step
from shardlift.execution.downtime.rejoin import ClusterRejoinSteps
from shardlift.execution.downtime.state import FullRestartState
from shardlift.execution.host_work import get_host_operations
from shardlift.execution.nodes.resume_state import extract_node_identity
from shardlift.execution.snapshot_waits import refresh_snapshot, wait_for_running_snapshots
from shardlift.execution.steps.allocation_hold import pause_jobs_and_replica_allocation
from shardlift.execution.steps.node_shutdown import check_stop_prerequisites
from shardlift.execution.steps.safety_check import run_safety_check
from shardlift.execution.steps.traffic_removal import drain_client_traffic
from shardlift.hosts.concurrency import map_concurrently
from shardlift.messages.formatting import format_names, format_size
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import RollbackData, SubStep
from shardlift.model.sub_step import STOPPING
from shardlift.timing.deadlines import STOP_CHECK_VALID_S

_KEPT_BYTES = "kept_bytes"


class FullRestartSteps:
    """The sub-steps of a full-cluster restart. Each may run twice.

    Work that can fail is done before the first node stops.
    """

    def __init__(self, downtime: FullRestartState) -> None:
        self._downtime = downtime
        self._lock = asyncio.Lock()
        self._checked = False
        self._may_stop_s: float | None = None
        self._refusal: ShardliftError | None = None
        self._first_try = downtime.get_step_start_time(SubStep.NODE_SHUTDOWN) is None
        self._saved_bytes: dict[str, int] = {}

    @property
    def steps(self) -> Steps:
        removal: Step = (
            drain_client_traffic  # also during the downtime: after a failure, running nodes get traffic again
        )
        if self._downtime.task.policy.is_operator_managed:
            removal = self._skip_when_cluster_down(SubStep.TRAFFIC_REMOVAL, removal)
        rejoin = ClusterRejoinSteps(self._downtime)
        return {
            SubStep.DATA_MIGRATION: self._save_old_release,
            SubStep.SAFETY_CHECK: self._skip_when_cluster_down(SubStep.SAFETY_CHECK, self._check_safety),
            SubStep.MASTER_HANDOVER: make_skipped_step("all nodes stop"),
            SubStep.TRAFFIC_REMOVAL: removal,
            SubStep.ALLOCATION_HOLD: self._skip_when_cluster_down(
                SubStep.ALLOCATION_HOLD, self._disable_replica_allocation
            ),
            SubStep.NODE_SHUTDOWN: self._stop_node,
            SubStep.NODE_START: rejoin.start_node,
            SubStep.CLUSTER_REJOIN: rejoin.rejoin_cluster,
        }

    def _skip_when_cluster_down(self, step: SubStep, work: Step) -> Step:
        """Wrap a sub-step that requires a running cluster, so that it is skipped if the cluster is down.

        The executor can reach such a sub-step again if someone starts a node during the downtime.
        """

        async def run_if_in_service(ctx: StepContext) -> StepResult:
            if await self._downtime.is_in_service():
                return await work(ctx)
            return StepResult("Not needed: the cluster is already down.", extract_node_identity(ctx.get_evidence(step)))

        return run_if_in_service

    async def _save_old_release(self, ctx: StepContext) -> StepResult:
        """Save the old release for a rollback. This may need a download, so it runs before the downtime starts."""
        self._first_try = (
            self._downtime.get_step_start_time(SubStep.NODE_SHUTDOWN) is None
        )  # `resume` may have changed that
        if self._downtime.task.plan.keeps is None or self._downtime.has_changed_nodes:
            return StepResult("Not needed: each node keeps its shard copies.")
        rollback_data = self._build_rollback_record()
        async with self._lock:
            await self._downtime.journal.record_rollback_data(rollback_data)
        await ctx.report({"waiting_for": f"the host to save {rollback_data.release} for a rollback"})
        ctx.check_lease()
        await ctx.rollback_driver.save_rollback_release(ctx.node, task_id=ctx.task_id)
        return StepResult(
            f"No shards are relocated. Saved {rollback_data.release} for a rollback, with plugins and configuration."
        )

    def _build_rollback_record(self, size_bytes: int = 0) -> RollbackData:
        downtime = self._downtime
        task = self._downtime.task
        cluster = self._downtime.context.cluster
        return RollbackData(
            task_id=task.id,
            image_id=str(task.plan.keeps),
            release=f"{cluster.engine}:{task.plan.nodes[0].from_version or cluster.version}",
            since=downtime.get_step_start_time(SubStep.NODE_SHUTDOWN) or downtime.context.clock.now(),
            size_bytes=size_bytes,
        )

    async def _check_safety(self, ctx: StepContext) -> StepResult:
        await check_stop_prerequisites(ctx)
        outcome = await run_safety_check(ctx)
        self._checked = True
        return outcome

    async def _disable_replica_allocation(self, ctx: StepContext) -> StepResult:
        if ctx.node.name != self._downtime.task.total[0]:
            return StepResult("Replicas are held until all nodes rejoin.")
        return await pause_jobs_and_replica_allocation(ctx)

    async def _stop_node(self, ctx: StepContext) -> StepResult:
        """Stop the node and save its data for a rollback.

        Once any node has changed, the data saved at the first stop is never overwritten.
        """
        await self._check_before_first_stop(ctx)
        guarded = ctx.with_stop_guard(partial(self._check_before_delayed_stop, ctx), self._may_stop_s)
        stopped = await get_host_operations(ctx.policy).stop(guarded)
        if self._downtime.task.plan.keeps is None:
            return stopped
        if self._downtime.has_changed_nodes:
            return replace(stopped, evidence={**ctx.get_evidence(SubStep.NODE_SHUTDOWN), **stopped.evidence})
        await ctx.report({"waiting_for": "the host to save the data directory for a rollback", STOPPING: True})
        ctx.check_lease()
        kept_bytes = self._saved_bytes[ctx.node.name] = await ctx.rollback_driver.save_rollback_data(
            ctx.node, task_id=ctx.task_id
        )
        await self._record_rollback_data(ctx)
        return StepResult(
            f"{stopped.desc} Saved its data for a rollback ({format_size(kept_bytes)}).",
            {**stopped.evidence, _KEPT_BYTES: kept_bytes},
        )

    async def _record_rollback_data(self, ctx: StepContext) -> None:
        """Record the time and size of the rollback data, once every node has saved its data.

        The data of all nodes must be from the same point in time. Raises StepFailedError if another node has opened its
        shards since its data was saved.
        """
        downtime = self._downtime
        stop = SubStep.NODE_SHUTDOWN
        sizes = {
            name: int(str(downtime.rows[name, stop].evidence[_KEPT_BYTES]))
            for name in downtime.get_finished_nodes(stop)
        }
        sizes |= self._saved_bytes
        if len(sizes) < len(downtime.nodes):
            return
        others = [node for node in downtime.nodes if node.name != ctx.node.name]
        untouched = await map_concurrently(
            others, lambda node: ctx.rollback_driver.is_data_untouched(node, task_id=ctx.task_id)
        )
        if ran := [node.name for node, same in zip(others, untouched, strict=True) if not same]:
            raise StepFailedError(
                f"{format_names(ran)} was started before all nodes had stopped, so the rollback data is inconsistent",
                remedy="try again, and do not start any node until the task has finished",
            )
        await downtime.journal.record_rollback_data(self._build_rollback_record(sum(sizes.values())))

    async def _check_before_first_stop(self, ctx: StepContext) -> None:
        """Repeat the safety checks before the first node stops.

        The results from an earlier run of the task may be hours old. The checks run only once, and their result applies
        to all nodes.
        """
        async with self._lock:
            if self._refusal is not None:
                raise self._refusal
            if self._may_stop_s is not None:
                return
            try:
                in_service = await self._downtime.is_in_service()
                self._checked &= in_service  # a node may have gone down since the check
                if (in_service or self._first_try) and not await _is_restarted_externally(ctx):
                    await self._recheck_safety(ctx)
            except EngineError:
                raise
            except ShardliftError as error:
                self._refusal = error
                raise
            self._may_stop_s = ctx.clock.elapsed_s()

    async def _check_before_delayed_stop(self, ctx: StepContext) -> None:
        """Repeat the checks when a node's stop is late, or must be resent.

        Once the downtime has begun, the cluster is neither complete nor healthy. The stops then continue, unless a node
        that is still running has changed its version.
        """
        async with self._lock:
            if await self._has_downtime_begun(ctx):
                with suppress(EngineError):  # the remaining nodes may have no master
                    await self._require_planned_versions(ctx)
                return
            await self._check_safety(ctx)
            await self._require_planned_versions(ctx)
            await self._wait_for_snapshots(ctx)
            self._may_stop_s = ctx.clock.elapsed_s()

    async def _has_downtime_begun(self, ctx: StepContext) -> bool:
        """Return whether this task has stopped a node, or the stop of another node may be on its way."""
        downtime = self._downtime
        if downtime.has_changed_nodes or downtime.get_finished_nodes(SubStep.NODE_SHUTDOWN):
            return True
        stopping = {name for name in downtime.task.total if downtime.rows[name, SubStep.NODE_SHUTDOWN].begin}
        if stopping != {ctx.node.name} and ctx.clock.elapsed_s() - (self._may_stop_s or 0) < STOP_CHECK_VALID_S:
            return True
        try:
            members = await ctx.engine.fetch_members()
        except EngineError:
            return True
        return any(name not in members for name in stopping)

    async def _recheck_safety(self, ctx: StepContext) -> None:
        if not self._checked:
            await map_concurrently(self._downtime.nodes, lambda node: check_stop_prerequisites(replace(ctx, node=node)))
            await self._check_safety(ctx)
            for node in self._downtime.nodes:  # the load balancer may have restarted, and forgotten our changes
                await drain_client_traffic(replace(ctx, node=node))
            await pause_jobs_and_replica_allocation(ctx)
        await self._require_planned_versions(ctx)
        await self._wait_for_snapshots(ctx)

    async def _wait_for_snapshots(self, ctx: StepContext) -> None:
        """Wait until no snapshot is running or due. Behind a load balancer, the clients are already cut off."""
        is_repair = any(node.repair for node in self._downtime.task.plan.nodes)
        await wait_for_running_snapshots(ctx, is_urgent=is_repair or ctx.cluster.traffic_hook is not None)
        planned = self._downtime.task.plan.snapshot
        if planned is not None and (planned.is_required or not is_repair) and await refresh_snapshot(ctx):
            await self._check_safety(ctx)

    async def _require_planned_versions(self, ctx: StepContext) -> None:
        """Raise StepFailedError if a node has restarted with a different version since it was checked.

        A rollback would be impossible, because the saved release could not open that node's data.
        """
        plan = self._downtime.task.plan
        if plan.keeps is None:
            return
        planned = {node.name: node.from_version for node in plan.nodes}
        for member in await ctx.engine.fetch_all_nodes():
            if (version := planned.get(member.name)) and version != str(member.version):
                raise StepFailedError(
                    f"{quote_name(member.name)} now runs {member.version}, so it could not be rolled back to {version}",
                    remedy=advise("run `shardlift task abort {}`, and start the upgrade again", ctx.task_id),
                )


async def _is_restarted_externally(ctx: StepContext) -> bool:
    """Return whether an operator has already restarted the node, possibly while Shardlift was not running."""
    known = ctx.get_evidence(SubStep.SAFETY_CHECK).get("ephemeral_id")
    return ctx.policy.is_operator_managed and not (await ctx.engine.fetch_members()).has_process(known)
