"""Sub-step 1: evaluate the safety rules again, right before the node stops."""

from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.index_files import add_missing_files
from shardlift.execution.nodes.absent_nodes import list_absent_nodes, wait_for_absent_nodes
from shardlift.execution.nodes.lifecycle_wait import LifecycleWait
from shardlift.execution.nodes.stop_check import fetch_stop_rule_input
from shardlift.execution.shards.late_copies import relocate_new_shards
from shardlift.execution.snapshot_waits import refresh_snapshot, wait_for_running_snapshots
from shardlift.messages.formatting import pluralize
from shardlift.model import Finding, Health, Observation, Severity, SubStep
from shardlift.model.observation import Members
from shardlift.model.task import HAS_JOBS
from shardlift.planning.rules.registry import check_node
from shardlift.planning.safety import find_last_copies
from shardlift.timing.deadlines import POLL_IDLE_FACTOR

# Findings of these rules can clear without intervention, such as shards pinned for a manual shrink. A red cluster gets
# less time than the others.
_TRANSIENT_RULES = frozenset(
    {
        "cluster_healthy",
        "cluster_state_at_rest",
        "copies_can_return",
        "load_low",
        "no_running_snapshot",
        "no_running_work",
    }
)
_LAST_COPY = "last_started_copy"


class SharedShardError(Exception):
    """Raised if the nodes of a batch hold all copies of a shard, so that they must stop one at a time.

    That happens when the engine rebuilds the replicas of an absent node on other nodes.
    """


async def run_safety_check(ctx: StepContext) -> StepResult:
    """Evaluate every node rule on a fresh observation, and record the node's identity.

    If only transient conditions such as a recovery block the stop, or if a node has left the cluster, the sub-step
    waits for a limited time. Any other finding of severity `block` fails the task. Snapshots and the work of lifecycle
    policies have limits of their own.

    Checks first: whether our cluster settings are still in effect. May run twice: apart from these settings, it only
    moves the last copies of new indices. A resumed task repeats it, because the earlier result may be outdated.
    """
    notes = await ctx.undo_log.reapply_settings()
    # A repeated check may find the node out of the load balancer, and an evacuation has already waited for the pins.
    is_first = "ephemeral_id" not in ctx.get_evidence(SubStep.SAFETY_CHECK)
    lifecycle = LifecycleWait(ctx, waits_for_pins=is_first and not ctx.plan.drained, waits_for_merges=is_first)
    passed = None
    while passed is None:  # the other waits have their own limits, and the whole timeout follows them
        async with lifecycle.tolerate_errors():
            passed = await _poll_safety_checks(ctx, lifecycle)
        if passed is not None and await refresh_snapshot(ctx):  # now, while the node still serves clients
            passed = None
    state, findings = passed
    notes = *notes, *lifecycle.notes, *(str(finding) for finding in findings)
    noted = f" Note: {'; '.join(notes)}." if notes else ""
    outcome = (
        f"All checks passed: the cluster is {state.health.status}, and its master is {state.elected_master}.{noted}"
    )
    member = state.find_node(ctx.node.name)
    if member is None:
        hung = (await ctx.engine.fetch_members()).by_name.get(ctx.node.name) if state.unresponsive else None
        return StepResult(outcome, {"ephemeral_id": hung.ephemeral_id, "node_id": hung.id} if hung else {})
    identity = {"ephemeral_id": member.ephemeral_id, "node_id": member.id, "version": str(member.version)}
    return StepResult(outcome, {**identity, HAS_JOBS: bool(state.active_features)})


async def _poll_safety_checks(
    ctx: StepContext, lifecycle: LifecycleWait
) -> tuple[Observation, tuple[Finding, ...]] | None:
    """Poll until no rule blocks, and return that observation with its warnings.

    Returns None after a wait for an absent node, a snapshot or a policy. Raises StepFailedError or SharedShardError.
    """
    blocking: tuple[Finding, ...] = ()
    next_check_s = ctx.clock.elapsed_s()
    red_since_s = None
    async for left_s in ctx.poll_until_timeout(ctx.settings.safety_timeout_s):
        await ctx.raise_if_aborted("before the node was stopped")
        start_s = ctx.clock.elapsed_s()
        if left_s and start_s < next_check_s:
            continue
        inputs = await add_missing_files(ctx.hosts, await fetch_stop_rule_input(ctx), ctx.policy)
        state = inputs.observation
        findings = check_node(inputs)
        blocking = tuple(finding for finding in findings if finding.severity is Severity.BLOCK)
        if blocking and _depends_on_absent_node(ctx, state):
            await wait_for_absent_nodes(ctx)
            return None
        if _can_stop_alone(ctx, state, blocking):
            raise SharedShardError
        if state.running_snapshots and _may_wait_for_policies(state, blocking):
            await wait_for_running_snapshots(ctx)
            return None
        now_s = ctx.clock.elapsed_s()
        if _may_wait_for_policies(state, blocking) and (work := await lifecycle.find_reason(state)):
            await ctx.report({"waiting_for": work})
            await _pause(ctx, max(POLL_IDLE_FACTOR * (now_s - start_s), lifecycle.pause_s))
            return None
        if not blocking:
            return state, findings
        red_since_s = None if state.health.status is not Health.RED else red_since_s or now_s
        stays_red = red_since_s is not None and start_s - red_since_s >= ctx.settings.drain_stalled_s
        reason = None if stays_red else await _find_wait_reason(ctx, blocking)
        if reason is None:
            break
        await ctx.report({"waiting_for": reason, "findings": [finding.as_dict() for finding in blocking]})
        next_check_s = now_s + POLL_IDLE_FACTOR * (now_s - start_s)
    raise StepFailedError(
        f"{pluralize(len(blocking), 'check')} failed, so the node cannot be stopped now",
        findings=blocking,
        remedy=blocking[0].remedy,
    )


def _may_wait_for_policies(state: Observation, blocking: tuple[Finding, ...]) -> bool:
    """Return whether the stop can become safe by waiting. Otherwise the task must report its problem now."""
    rules = {finding.rule for finding in blocking}
    return state.health.status is not Health.RED and rules <= _TRANSIENT_RULES | {_LAST_COPY}


async def _pause(ctx: StepContext, pause_s: float) -> None:
    async for _ in ctx.poll_until_timeout(pause_s):
        await ctx.raise_if_aborted("before the node was stopped")


def _depends_on_absent_node(ctx: StepContext, state: Observation) -> bool:
    """Return whether a node must return first. The node itself is repaired instead, unless a shard is missing."""
    absent = set(list_absent_nodes(ctx, Members(state.nodes))).difference(state.unresponsive)
    return bool(absent if state.health.status is Health.RED else absent - {ctx.node.name})


def _can_stop_alone(ctx: StepContext, state: Observation, blocking: tuple[Finding, ...]) -> bool:
    """Return whether the only obstacle is a shard that the node shares with its batch, and the plan moves no shards."""
    if {finding.rule for finding in blocking} != {_LAST_COPY} or ctx.plan.moves_last_copies or ctx.plan.drained:
        return False
    alone = ctx.plan.stopped_spares | {ctx.node.name}
    return ctx.down_nodes != alone and not find_last_copies(state.shards, alone)


async def _find_wait_reason(ctx: StepContext, blocking: tuple[Finding, ...]) -> str | None:
    """Return the reason to keep waiting, or None if waiting cannot resolve the blocking findings.

    If unreplicated shards of new indices are the only remaining obstacle, this also starts relocating them.
    """
    rules = {finding.rule for finding in blocking}
    if rules == {_LAST_COPY} and ctx.plan.moves_last_copies:
        late = await relocate_new_shards(ctx)
        if late.leaving:
            return late.wait_reason
        if late.stuck:
            return None
    may_get_replica = ctx.plan.moves_last_copies or "cluster_healthy" in rules
    if not rules <= _TRANSIENT_RULES | ({_LAST_COPY} if may_get_replica else set()):
        return None
    return f"{blocking[0].reason} ({blocking[0].evidence}); {blocking[0].remedy}"
