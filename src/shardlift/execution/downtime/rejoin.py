"""The last phase of a full-cluster restart: start all nodes, form the cluster and restore client traffic."""

import math
from collections.abc import Awaitable, Callable, Mapping

from shardlift.engine.state_recovery import GATEWAY_REMEDY, NOT_RECOVERED, StateNotRecoveredError
from shardlift.errors import EngineError
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.downtime.start_order import StartOrder
from shardlift.execution.downtime.state import UNREPAIRED, FullRestartState
from shardlift.execution.nodes.join_wait import JOIN_POLL_INTERVAL_S
from shardlift.execution.nodes.missing_member import (
    detect_lost_data,
    report_unresponsive_members,
)
from shardlift.execution.nodes.node_watch import NodeWatch
from shardlift.execution.nodes.security_wait import wait_for_security_plugin
from shardlift.execution.nodes.versions import start_planned_version
from shardlift.execution.shards.missing_copies import UnassignedShardExplainer, advise_retry
from shardlift.execution.steps.cluster_rejoin import require_node_matches_plan, restore_client_traffic
from shardlift.messages.formatting import pluralize
from shardlift.model import ALLOCATION_ENABLE, Health, ObservedNode
from shardlift.model.observation import Members
from shardlift.model.sub_step import SERVING
from shardlift.model.task import UNVERIFIED
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_LONG_POLL_S = 2.0
_ROLLBACK_GRACE_S = 30.0
_GATEWAY_DELAY_S = 300.0  # the default of gateway.recover_after_time
_RECOVERY_WAIT = "cluster state recovery, which gateway.recover_after_time can delay"


class ClusterRejoinSteps:
    """The node start and cluster rejoin sub-steps (10 and 11) of a full-cluster restart.

    The optional `repair` callback runs once the primary shards have started. It returns the problems that it could not
    fix.
    """

    def __init__(
        self, downtime: FullRestartState, repair: Callable[[StepContext], Awaitable[tuple[str, ...]]] | None = None
    ) -> None:
        self._downtime = downtime
        self._repair = repair
        self._order = StartOrder(downtime)
        self._started: set[str] = set()

    async def start_node(self, ctx: StepContext) -> StepResult:
        outcome = await self._order.run_start_step(ctx)
        self._started.add(ctx.node.name)
        return outcome

    async def rejoin_cluster(self, ctx: StepContext) -> StepResult:
        """Wait for all nodes and primaries, then restore the node's client traffic. Replicas recover afterwards.

        Checks first: whether the nodes that an earlier run started are still running. May run twice: it only waits, and
        reverts the changes that remain in the undo log.
        """
        if not ctx.policy.is_operator_managed:
            unstarted = [node for node in self._downtime.nodes if node.name not in self._started]
            await self._order.start_nodes(ctx, unstarted, lambda node: start_planned_version(ctx, node))
            self._started.update(self._downtime.task.total)
        member = await self._wait_for_all_nodes(ctx)
        if member is not None:
            await require_node_matches_plan(ctx, member)
        if emptied := detect_lost_data(ctx, member) if member else {}:
            await ctx.report(emptied)
        await _wait_for_state_recovery(ctx)
        notes = await ctx.undo_log.revert_changes(key=ALLOCATION_ENABLE)
        status = await _wait_for_primaries(ctx, emptied)
        if member is not None:
            await wait_for_security_plugin(ctx, member, emptied)
            await ctx.dependent_units.start_on_rejoined_node(ctx.node)
        hook_response = await restore_client_traffic(ctx) if member else None
        unrepaired = await self._repair(ctx) if self._repair and ctx.node.name == self._downtime.task.total[-1] else ()
        notes += unrepaired
        clients = f" It is receiving client traffic again: {hook_response}." if hook_response else ""
        noted = f" Note: {'; '.join(notes)}." if notes else ""
        state = (
            f"running {member.engine} {member.version}"
            if member
            else "but is not responding, so its version is unverified"
        )
        return StepResult(
            f"The node rejoined {state}; the cluster is {status}.{clients}{noted}",
            ({"version": str(member.version), "ephemeral_id": member.ephemeral_id} if member else {UNVERIFIED: True})
            | {"status": str(status)}
            | emptied
            | ({"hook_said": hook_response} if hook_response else {})
            | ({UNREPAIRED: "; ".join(unrepaired)} if unrepaired else {}),
        )

    async def _wait_for_all_nodes(self, ctx: StepContext) -> ObservedNode | None:
        """Wait until all nodes have joined, and return this node as the cluster reports it.

        Continuing earlier would let the engine rebuild the shard copies of nodes that are late. A rollback does not
        wait long for a member that is not responding, and gets None instead.
        """
        missing = self._downtime.nodes
        members = Members()
        complete_s = math.inf
        waiting = {"waiting_for": "all nodes to form the cluster"}
        await ctx.report(waiting)
        watch = NodeWatch(ctx, waiting)
        timeout_s = ctx.settings.rejoin_timeout_s + _GATEWAY_DELAY_S
        async for left_s in ctx.poll_until_timeout(timeout_s, pause_last_s=10 * JOIN_POLL_INTERVAL_S):
            is_last = left_s <= _GATEWAY_DELAY_S
            try:
                members = await ctx.engine.fetch_members()
            except EngineError as error:
                members = Members()
                if isinstance(error, StateNotRecoveredError):  # some releases do not list their nodes until then
                    if not left_s:
                        raise StepFailedError(
                            f"{NOT_RECOVERED} after {timeout_s:.0f} s", remedy=GATEWAY_REMEDY
                        ) from None
                    is_last = False
                    await ctx.report({"waiting_for": _RECOVERY_WAIT})
            missing = tuple(node for node in self._downtime.nodes if node.name not in members)
            if not missing:
                complete_s = min(complete_s, ctx.clock.elapsed_s())
                has_waited = is_last or ctx.clock.elapsed_s() - complete_s >= _ROLLBACK_GRACE_S
                if ctx.node.name in members.details or (self._downtime.task.plan.undoes and has_waited):
                    return members.details.get(ctx.node.name)
                await report_unresponsive_members(ctx, [ctx.node.name], {})
                missing = (ctx.node,)
            await watch.check(missing, must_run=not ctx.policy.is_operator_managed)
            if is_last:
                break
        raise await watch.make_timeout_error(missing, members)


async def _wait_for_state_recovery(ctx: StepContext) -> None:
    """Wait until cluster settings can be read and changed. Raises StepFailedError on timeout."""
    timeout_s = ctx.settings.rejoin_timeout_s + _GATEWAY_DELAY_S
    reason = ""
    async for _ in ctx.poll_until_timeout(timeout_s, pause_last_s=10 * JOIN_POLL_INTERVAL_S):
        try:
            if (await ctx.engine.fetch_health()).is_state_recovered:
                return
        except EngineError as error:
            reason = error.message
            continue
        if reason != NOT_RECOVERED:
            reason = NOT_RECOVERED
            await ctx.report({"waiting_for": _RECOVERY_WAIT})
    raise StepFailedError(f"{reason}, {timeout_s:.0f} s after all nodes joined", remedy=GATEWAY_REMEDY)


async def _wait_for_primaries(ctx: StepContext, progress: Mapping[str, object]) -> Health:
    """Wait until the cluster is no longer red. Raises StepFailedError after `rejoin_timeout_s` without progress.

    Only a new low in the copies that have yet to start is progress, so that new indices and outages do not count.
    """
    explainer = UnassignedShardExplainer(ctx)
    reason = "the cluster did not respond"
    cause = ""
    fewest_steps = math.inf
    moved_s = ctx.clock.elapsed_s()
    observed_s = explain_at_s = -math.inf
    async for _ in ctx.poll_until_timeout(math.inf, pause_last_s=JOIN_POLL_INTERVAL_S):
        if observed_s - moved_s >= ctx.settings.rejoin_timeout_s:
            break
        observed_s = ctx.clock.elapsed_s()
        try:
            health = await ctx.engine.fetch_health(wait_status=Health.YELLOW, timeout_s=_LONG_POLL_S)
            if health.status is not Health.RED:
                return health.status
            if (
                not (health.initializing or health.in_flight_fetch)
                and (start_s := ctx.clock.elapsed_s()) >= explain_at_s
            ):
                cause = await explainer.retry_and_explain_primaries()
                explain_at_s = start_s + POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
        except EngineError as error:
            reason = error.message
            continue
        if (steps := 2 * health.unassigned + health.initializing) < fewest_steps:  # a copy is assigned, then started
            fewest_steps, moved_s = steps, ctx.clock.elapsed_s()
        active = pluralize(health.active_shards, "shard copy is", "shard copies are")
        current = cause or f"{active} started, {pluralize(health.unassigned, 'is', 'are')} unassigned"
        if current != reason:
            reason = current
            waiting_for = (
                f"all primaries to start: {reason}{f'; remedy: {explainer.remedy}' if explainer.remedy else ''}"
            )
            # The other indices answer, unless the nodes are still out of their load balancer.
            serving = {SERVING: True} if cause and ctx.load_balancer.hook is None else {}
            await ctx.report({**progress, **serving, "waiting_for": waiting_for, "shards_left": health.unassigned})
    raise StepFailedError(
        f"some primaries have not started, and there has been no progress for {ctx.settings.rejoin_timeout_s:.0f} s: "
        f"{reason}",
        remedy=advise_retry(explainer.remedy),
    )
