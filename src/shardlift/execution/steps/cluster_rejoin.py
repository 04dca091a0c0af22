"""Sub-step 11: wait for the node to rejoin and recover its shards, then restore client traffic."""

import math
from collections.abc import Mapping
from functools import partial

from shardlift.errors import ConnectionProblem, EngineError, HookError, UnresponsiveMemberError
from shardlift.execution.context import (
    StepContext,
    StepFailedError,
    StepResult,
)
from shardlift.execution.nodes.absent_nodes import describe_absence, list_refused_nodes
from shardlift.execution.nodes.approval_wait import wait_for_approval
from shardlift.execution.nodes.join_wait import JOIN_POLL_INTERVAL_S, wait_for_new_member
from shardlift.execution.nodes.missing_member import (
    detect_lost_data,
    report_unresponsive_members,
)
from shardlift.execution.nodes.node_watch import NodeWatch
from shardlift.execution.nodes.security_wait import wait_for_security_plugin
from shardlift.execution.shards.missing_copies import UnassignedShardExplainer, advise_retry
from shardlift.execution.shards.recovery_progress import RecoveryProgress
from shardlift.execution.shards.shrinks import carry_over_pins
from shardlift.execution.undo_log import VOTING
from shardlift.hosts.protocol import Provisioner
from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import (
    ALLOCATION_ENABLE,
    EXCLUDE_ID,
    EXCLUDE_NAME,
    Health,
    Observation,
    ObservedHealth,
    ObservedNode,
    ShardCopy,
    SubStep,
)
from shardlift.model.observation import Members
from shardlift.model.task import APPROVED_AT
from shardlift.model.wait import CANARY_PROCESS
from shardlift.planning.lifecycle_work import is_recovering
from shardlift.planning.rules.unassigned import find_unexpected_unassigned_copies, is_replica_awaiting_rejoin
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

_LONG_POLL_S = 2.0
# How long a repair, a rejection or an abort waits for a node that has left the cluster.
_MISSING_NODE_TIMEOUT_S = 10.0


async def wait_for_cluster_rejoin(ctx: StepContext) -> StepResult:
    """Wait for the node to rejoin, revert its temporary settings, let its shards recover, and restore its traffic.

    A canary waits for approval before it receives shards.

    Checks first: whether the node is a new process with the planned engine, image and zone. A stale entry for the old
    process has the old ephemeral ID. May run twice: it only waits, and reverts the changes that remain in the undo log.
    """
    notes: list[str] = []
    member, progress = await (_join_as_canary(ctx, notes) if ctx.plan.canary else _join(ctx, notes))
    # Shards can recover on the node only once its exclusion is removed: by ID, or by name for a canary.
    notes += [*await ctx.undo_log.revert_changes(key=EXCLUDE_ID), *await ctx.undo_log.revert_changes(key=EXCLUDE_NAME)]
    notes += await carry_over_pins(ctx, member)
    status = await _wait_until_stable(ctx, progress, notes)
    await ctx.count_recoveries(ctx.node.name if ctx.is_large_cluster else None)
    await wait_for_security_plugin(ctx, member, progress)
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


async def _join(ctx: StepContext, notes: list[str]) -> tuple[ObservedNode, dict[str, object]]:
    """Wait for the node, and allow replicas again. Returns the node and the progress, and adds to `notes`."""
    member = await _wait_for_join(ctx, {})
    if progress := detect_lost_data(ctx, member):
        await ctx.report(progress)
    notes += await ctx.undo_log.revert_changes(key=ALLOCATION_ENABLE)
    await ctx.undo_log.revert_changes(kind=VOTING)
    return member, progress


async def _join_as_canary(ctx: StepContext, notes: list[str]) -> tuple[ObservedNode, dict[str, object]]:
    """Like `_join`, but also wait for approval. A wait that an earlier run recorded continues without a gap."""
    if ctx.approval_wait is None:
        member, progress = await _join(ctx, notes)
        earlier: Mapping[str, object] = {**progress, CANARY_PROCESS: member.ephemeral_id}
    else:
        ctx.record_join()
        earlier = ctx.approval_wait.evidence
    await wait_for_approval(ctx, earlier, partial(require_node_matches_plan, ctx))
    progress = {APPROVED_AT: ctx.clock.now().isoformat()}  # keeps the approval wait out of later nodes' estimates
    member = await _wait_for_join(ctx, progress)  # it may have stopped or restarted since
    progress |= detect_lost_data(ctx, member)
    await ctx.report(progress)
    return member, progress


async def _wait_for_join(ctx: StepContext, progress: Mapping[str, object]) -> ObservedNode:
    """Wait until the node is in the cluster as a new process, and responds. Raises StepFailedError."""
    old = ctx.get_evidence(SubStep.SAFETY_CHECK).get("ephemeral_id")
    waiting = {**progress, "waiting_for": "the node to join the cluster"}
    await ctx.report(waiting)
    watch = NodeWatch(ctx, waiting)
    members = Members()
    async for left_s in ctx.poll_until_timeout(ctx.settings.rejoin_timeout_s, pause_last_s=JOIN_POLL_INTERVAL_S):
        try:
            members = await ctx.engine.fetch_members()
        except EngineError as error:
            await _raise_if_abort_is_blocked(ctx, error)
            await wait_for_new_member(ctx, None)
            continue
        member = members.details.get(ctx.node.name)
        if member is not None and member.ephemeral_id != old:
            break
        if ctx.node.name in members and not members.has_process(old):
            await report_unresponsive_members(ctx, [ctx.node.name], progress)
        elif APPROVED_AT in progress and (await ctx.control()).aborting:
            raise StepFailedError(
                "the canary is not in the cluster", remedy="check its log for the cause, and start it"
            )
        if await wait_for_new_member(ctx, members):
            continue
        # An approved canary has already joined once, so a service manager gets time to start it again.
        await watch.check([ctx.node], must_run=APPROVED_AT not in progress or not left_s)
    else:
        raise await watch.make_timeout_error([ctx.node], members)
    ctx.record_join()
    await require_node_matches_plan(ctx, member)
    await ctx.dependent_units.start_on_rejoined_node(ctx.node)
    return member


async def _raise_if_abort_is_blocked(ctx: StepContext, error: EngineError) -> None:
    """End the wait if an abort is pending and the credentials are invalid, because nothing can be observed."""
    if error.connection_problem is ConnectionProblem.CREDENTIALS and (await ctx.control()).aborting:
        raise error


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
            if ctx.is_restart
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


async def _wait_until_stable(ctx: StepContext, progress: Mapping[str, object], notes: list[str]) -> Health:
    """Wait for green health, or for yellow if mixed versions or lifecycle policies explain every missing shard copy.

    Relocations delay only a zone change, which causes them. The next node waits for those that concern it.

    All members must respond, except in a repair, a rejection or an abort, which only add that gap to `notes`.
    `progress` is included in each report. Raises StepFailedError after `rejoin_timeout_s` without progress.
    """
    recoveries = RecoveryProgress(ctx)
    explainer = UnassignedShardExplainer(ctx)
    attendance = _AbsentNodeTracker(ctx)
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
            if obstacle := await attendance.find_obstacle(health, observed_s):
                reason, remedy = obstacle, "check that node's load and log"
                if attendance.awaited:
                    await ctx.report({**progress, **describe_absence(ctx, attendance.awaited)})
                    recoveries, is_last = RecoveryProgress(ctx), False
                    continue
            elif await recoveries.have_finished(health):
                if health.status is Health.GREEN:
                    notes += attendance.absence_notes
                    return health.status
                start_s = ctx.clock.elapsed_s()
                if start_s < read_at_s and not is_last:
                    continue
                observation = await ctx.engine.observe()
                unexplained = attendance.omit_replicas_of_refused_nodes(observation)
                read_at_s = start_s + POLL_IDLE_FACTOR * (ctx.clock.elapsed_s() - start_s)
                if health.status is Health.YELLOW and not unexplained and not is_recovering(observation):
                    notes += attendance.absence_notes
                    return health.status
                reason, remedy = (
                    await explainer.retry_and_explain_allocation(observation, unexplained),
                    explainer.remedy,
                )
                await recoveries.update_queue(health, is_queued=explainer.is_throttled)
            else:
                reason, remedy = (
                    f"{pluralize(health.initializing, 'copy', 'copies')} initializing, {health.relocating} relocating",
                    None,
                )
                await recoveries.update(health)
            waiting_for = f"the cluster to stabilize: {reason}{f'; remedy: {remedy}' if remedy else ''}"
            await ctx.report({**progress, "waiting_for": waiting_for, "shards_left": health.initializing})
        except EngineError as error:
            await _raise_if_abort_is_blocked(ctx, error)
            reason = error.message
    raise StepFailedError(
        f"the cluster did not stabilize within {ctx.settings.rejoin_timeout_s:.0f} s: {reason}",
        evidence={"why": reason},
        remedy=advise_retry(remedy),
    )


class _AbsentNodeTracker:
    """Tracks the nodes that have left the cluster or do not respond.

    `awaited` names those that get `safety_timeout_s` to return. `absence_notes` describes those that were not awaited.
    """

    def __init__(self, ctx: StepContext) -> None:
        self._ctx = ctx
        self._gone_since_s: float | None = None
        self._refused: list[str] = []
        self.awaited: list[str] = []
        self.absence_notes: list[str] = []

    async def find_obstacle(self, health: ObservedHealth, observed_s: float) -> str:
        """Describe the nodes to wait for, if any. Raises StepFailedError if a node has left and does not return."""
        ctx = self._ctx
        members = await ctx.engine.fetch_members()
        refused = [name for name in list_refused_nodes(ctx, members) if name not in ctx.down_nodes]
        self._refused = refused if refused and not (await ctx.control()).aborting else []
        missing = [
            node.name for node in ctx.cluster.nodes if node.name not in members and node.name not in self._refused
        ]
        gone = [name for name in missing if name not in ctx.also_down]
        is_patient = bool(gone) and await self._is_patient()
        self.awaited = gone if is_patient else []
        member = members.details.get(ctx.node.name)
        if is_patient and member and not await ctx.engine.is_security_starting(member):
            await restore_client_traffic(ctx)  # the remaining nodes must not carry all requests
        if not gone:
            self._gone_since_s = None
        elif self._gone_since_s is None:
            self._gone_since_s = ctx.clock.elapsed_s()
        elif observed_s - self._gone_since_s >= (
            ctx.settings.safety_timeout_s if is_patient else _MISSING_NODE_TIMEOUT_S
        ):
            when = "after it had rejoined" if gone == [ctx.node.name] else f"while {ctx.node.name} was down"
            raise StepFailedError(
                f"{', '.join(gone)} left the cluster {when}",
                evidence={"missing": gone, "health": str(health.status)},
                remedy="check its log for the cause, start it, then try again" + self._advise_repair(members),
            )
        self.absence_notes = (
            [UnresponsiveMemberError(members.unresponsive_names).message] if members.unresponsive else []
        )
        if missing:
            return f"the cluster is missing {format_names(missing)}"
        return self.absence_notes[0] if self.absence_notes and await self._is_patient() else ""

    async def _is_patient(self) -> bool:
        """Return whether other nodes are awaited. A repair, a rejection and an abort must not depend on them."""
        ctx = self._ctx
        return not (ctx.plan.repair or ctx.rejected_task_id or (await ctx.control()).aborting)

    def omit_replicas_of_refused_nodes(self, observation: Observation) -> tuple[ShardCopy, ...]:
        """Return the unexpected unassigned copies, except replicas that wait for the upgrade of the last old node."""
        return tuple(
            copy
            for copy in find_unexpected_unassigned_copies(observation, self._ctx.cluster.held_canary)
            if not (self._refused and is_replica_awaiting_rejoin(copy, observation.groups[copy.group]))
        )

    def _advise_repair(self, members: Members) -> str:
        """Return the alternative for the last old node, which a cluster of newer nodes may not accept again."""
        ctx = self._ctx
        if ctx.image.version == ctx.cluster.version or any(
            node.version != ctx.image.version for node in members.responding
        ):
            return ""
        return "; or, if the cluster refuses its old version, abort the task: a new upgrade repairs that node first"


async def restore_client_traffic(ctx: StepContext) -> str | None:
    """Add the node back to the load balancer if Shardlift removed it, and return the hook's response."""
    try:
        return await ctx.load_balancer.restore_node(ctx.node)
    except HookError as error:
        await ctx.output.add(error.output)
        raise StepFailedError(
            f"the node has rejoined, but the load balancer is not sending it traffic: {error.message}",
            remedy=ctx.output.extend_remedy(error.remedy),
        ) from None
