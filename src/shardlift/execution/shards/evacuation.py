"""Evacuation of shard copies from a node before it stops.

Shardlift first moves copies individually (`explicit_moves`). An allocation filter then excludes the node, and the
engine moves the rest. An evacuation that cannot finish fails early, by the same criteria as the engine's own shutdown
status (TransportGetShutdownStatusAction):

- Relocating copies count as progress, unless the same relocation keeps failing.
- A copy that the engine is not going to move may stay if there is another started copy on a node that stays up.
- If there is no such copy, the evacuation stalls: soon if the cause is permanent, and otherwise after a longer wait.

It has also stalled if the engine allows a move but never makes it, because the target node has refused the copy.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.nodes.absent_nodes import list_absent_nodes, list_refused_nodes
from shardlift.execution.nodes.lifecycle_wait import LifecycleWait
from shardlift.execution.shards.explicit_moves import (
    build_partial_evacuation_result,
    make_stalled_evacuation_error,
    move_all_copies,
    move_unreplicated_shards,
    report_relocation,
)
from shardlift.execution.shards.irreversible_moves import fetch_node_shards, wait_until_moves_are_safe
from shardlift.execution.shards.recovery_rate import run_with_raised_recovery_limit
from shardlift.execution.shards.stalls import (
    FAILING_SHARD_REMEDY,
    RelocationAttempts,
    StallTimers,
    explain_copies,
    find_queued_shards,
    find_recovering_shards,
)
from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, CopyState, Explanation, ObservedNode, ShardCopy, SubStep
from shardlift.model.observation import UnresponsiveNode
from shardlift.planning.advice.blocked_copies import report_stalled_copies
from shardlift.planning.safety import Shard, find_last_copies
from shardlift.timing.deadlines import Deadline

_LONG_POLL_S = 5.0
_INCOMING_POLL_S = 15.0
_EXPLAINED_MAX = 200
_NAMED_MAX = 20
# Allocation deciders whose "no" is permanent. Others, such as the disk watermarks, may clear by themselves.
_PERMANENT_DECIDERS = frozenset(
    {"filter", "same_shard", "node_version", "awareness", "shards_limit", "enable", "tier", "data_tier"}
)
# The engine is going to move the copy, or has not decided yet. Any other response is a refusal, even an unknown one.
_PENDING_DECISIONS = frozenset({"yes", "not-preferred", "awaiting_info"})
# If someone removes our exclusion more often than this, the sub-step fails.
_REASSERTED_MAX = 5
# A multiple of `drain_stalled_s`. The balancer of a large cluster can take minutes to start a move.
_SLOW_STALL_FACTOR = 20
# The safety check blocks if the node has taken the only copy of a shard with it.
_NOT_IN_CLUSTER = StepResult("Not needed: the node is not in the cluster, and other nodes hold its shards.")


@dataclass(slots=True)
class _Progress:
    """Evacuation state carried between polls. Losing it in a crash only delays stall detection.

    `groups`: the shards that have had a copy on the node.
    `awaited`: those that were on the node before it was excluded, and have not left yet.
    `blocked`: the timers of last copies that the engine refuses to move for a permanent reason.
    `waiting`: the timers of the other copies that are not moving.
    `observed_s`: when the current poll started reading the shards.
    """

    groups: set[Shard]
    awaited: set[Shard]
    blocked: StallTimers
    waiting: StallTimers
    attempts: RelocationAttempts
    observed_s: float = 0.0
    reasserted: int = 0
    reason: str = ""

    def record_remaining(self, remaining: list[ShardCopy], shards: tuple[ShardCopy, ...]) -> None:
        """Reset the timers if an awaited copy has relocated, which a small one can do between two polls."""
        here = {copy.group for copy in remaining}
        self.groups |= here
        gone, self.awaited = self.awaited - here, self.awaited & here
        if gone and any(copy.group in gone for copy in shards):
            self.blocked.reset()
            self.waiting.reset()

    def pause_timers(self) -> None:
        self.blocked.pause()
        self.waiting.pause()
        self.reason = ""


async def evacuate_node(ctx: StepContext, lifecycle: LifecycleWait) -> StepResult:
    """Relocate shard copies off the node as planned: none, only the last started copies, or all."""
    await ctx.undo_log.reapply_settings()
    if ctx.plan.repair:
        return _NOT_IN_CLUSTER
    await _wait_for_incoming_copies(ctx)
    if ctx.plan.moves_last_copies:
        return await run_with_raised_recovery_limit(ctx, move_unreplicated_shards)
    if not ctx.plan.drained:
        return build_partial_evacuation_result(ctx, 0)
    return await run_with_raised_recovery_limit(ctx, partial(_drain_node, lifecycle=lifecycle))


async def _wait_for_incoming_copies(ctx: StepContext) -> None:
    """Wait for relocations to the node, which rebalancing has started before the task.

    Such a copy counts as started on its source until it arrives, which could be just as the node stops. Relocations
    that start during the wait do not extend it, because a lifecycle policy may keep sending copies to the node.
    """
    awaited: set[Shard] | None = None
    attempts = RelocationAttempts(ctx)
    async for _ in ctx.poll_until_timeout(ctx.settings.drain_timeout_s):
        if not (await ctx.engine.fetch_health()).relocating:
            return
        incoming = [copy for copy in await ctx.engine.fetch_shards() if copy.relocating_to == ctx.node.name]
        incoming = [copy for copy in incoming if awaited is None or copy.group in awaited]
        if not incoming:
            return
        awaited = {copy.group for copy in incoming}
        await attempts.raise_if_failing(incoming)
        await ctx.raise_if_aborted("before the node was stopped")
        await ctx.report({"waiting_for": f"relocations to the node: {format_names(_format_shard_names(incoming))}"})
        await ctx.engine.fetch_health(wait_stable=True, timeout_s=_INCOMING_POLL_S)
    raise StepFailedError(
        f"shards were still relocating to the node after {ctx.settings.drain_timeout_s:.0f} s",
        remedy="find out why relocation is slow, increase SHARDLIFT_DRAIN_TIMEOUT_S, then try again",
    )


async def _drain_node(ctx: StepContext, lifecycle: LifecycleWait) -> StepResult:
    await wait_until_moves_are_safe(ctx, groups=())
    if ctx.node.name in list_refused_nodes(ctx, await ctx.engine.fetch_members()):
        return _NOT_IN_CLUSTER
    member = await require_cluster_member(ctx)
    copies_before = Counter(copy.group for copy in await fetch_node_shards(ctx))
    deadline = Deadline(ctx.settings.drain_timeout_s, ctx.clock.elapsed_s)
    moved = await move_all_copies(ctx, deadline)
    await lifecycle.wait()  # the exclusion would break a shrink on the node
    progress = _Progress(set(moved), set(copies_before), StallTimers(ctx), StallTimers(ctx), RelocationAttempts(ctx))
    async for _ in ctx.poll_until_timeout(deadline):
        await ctx.raise_if_aborted("while shards were being relocated off the node")
        if await wait_until_moves_are_safe(ctx):
            progress.pause_timers()
            progress.reasserted, progress.attempts = 0, RelocationAttempts(ctx)
        await _ensure_exclusion(ctx, member, progress)
        await ctx.engine.fetch_health(wait_stable=True, timeout_s=_LONG_POLL_S)
        progress.observed_s = ctx.clock.elapsed_s()
        shards = await ctx.engine.fetch_shards()
        # The exclusion does not cancel a relocation to the node, so that copy must arrive and leave again.
        remaining = [copy for copy in shards if ctx.node.name in (copy.node, copy.relocating_to)]
        members = await ctx.engine.fetch_members()
        if list_absent_nodes(ctx, members):  # a node that has left also seems to be empty
            continue
        if ctx.node.name in list_refused_nodes(ctx, members):
            return _NOT_IN_CLUSTER
        progress.record_remaining(remaining, shards)
        if not remaining:
            await ctx.count_recoveries(None)
            return _build_evacuation_result(progress.groups, copies_before, shards, sum(moved.values()))
        member = members.by_name.get(ctx.node.name) or await require_cluster_member(ctx)
        moving = any(copy.state in (CopyState.RELOCATING, CopyState.INITIALIZING) for copy in remaining)
        await ctx.adjust_rate(moving)
        relocating = sum(copy.state is CopyState.RELOCATING for copy in remaining)
        await report_relocation(ctx, len(remaining), relocating, f"; {progress.reason}" if progress.reason else "")
        if moving:
            progress.pause_timers()
            await progress.attempts.raise_if_failing(remaining)
            continue
        done = await _evaluate_remaining_copies(ctx, remaining, shards, progress)
        if done is not None:
            await ctx.count_recoveries(None)
            return done
    raise StepFailedError(
        f"the node still held shards after {ctx.settings.drain_timeout_s:.0f} s",
        evidence={
            "shards_left": _format_shard_names(
                copy for copy in await ctx.engine.fetch_shards() if copy.node == ctx.node.name
            )
        },
        remedy="find out why relocation is slow, increase SHARDLIFT_DRAIN_TIMEOUT_S, then try again",
    )


def _build_evacuation_result(
    groups: set[Shard], copies_before: Counter[Shard], shards: tuple[ShardCopy, ...], bytes_moved: int
) -> StepResult:
    """Describe a finished evacuation. Shards that are gone, or have fewer copies now, were not relocated."""
    copies = Counter(copy.group for copy in shards)
    dropped = {group for group, count in copies_before.items() if 0 < copies[group] < count}
    count = len((groups & copies.keys()) - dropped)
    desc = f"{SubStep.DATA_MIGRATION.desc} Relocated {pluralize(count, 'shard copy', 'shard copies')}."
    if dropped:
        desc += f" The engine removed {pluralize(len(dropped), 'copy', 'copies')} because of auto_expand_replicas."
    return StepResult(desc, {"copies_moved": count, "bytes_moved": bytes_moved})


async def _ensure_exclusion(ctx: StepContext, member: ObservedNode | UnresponsiveNode, progress: _Progress) -> None:
    """Exclude the node from shard allocation, restoring the exclusion if another client removed it.

    A canary is excluded by name, because it may rejoin with a different node ID. It is not also excluded by ID, because
    Elasticsearch applies only the most recently changed exclusion (Elasticsearch issue 55815).
    """
    key, token = (EXCLUDE_NAME, member.name) if ctx.plan.canary else (EXCLUDE_ID, member.id)
    excluded = (await ctx.engine.fetch_settings()).get_effective_value(key) or ""
    if token in excluded.split(","):
        return
    if progress.reasserted > _REASSERTED_MAX:
        raise StepFailedError(
            "another client keeps removing the node's allocation exclusion",
            evidence={"key": key, "now": excluded, "set_again": progress.reasserted - 1},
            remedy=f"find out what resets {key}, disable it during the task, then try again",
        )
    progress.reasserted += 1
    await ctx.undo_log.add_list_item(key, token)


async def _evaluate_remaining_copies(
    ctx: StepContext, left: list[ShardCopy], shards: tuple[ShardCopy, ...], progress: _Progress
) -> StepResult | None:
    """Decide what to do about shard copies that are not relocating.

    Returns the result if they can stay, or None to keep waiting. Raises StepFailedError if the evacuation has stalled.
    """
    unreplicated = find_last_copies(shards, {ctx.node.name})
    last_copies = [copy for copy in left if copy.group in unreplicated]
    explained = await explain_copies(ctx, (last_copies or left)[:_EXPLAINED_MAX])
    if explained is None:
        return None
    if last_copies and any(reason.can_move == "unknown" for reason in explained):
        await move_unreplicated_shards(ctx)  # it moves such copies itself, or finds out why they cannot move
    excused = await find_queued_shards(ctx, explained)
    excused |= find_recovering_shards(shards, ctx.down_nodes) & unreplicated
    stalled = [reason for reason in explained if reason.group not in excused]
    pending = [reason for reason in explained if reason.can_move in _PENDING_DECISIONS or reason.group in excused]
    shown = (pending or explained)[0]
    progress.reason = _format_explanation(shown) + (f" ({shown.can_move})" if pending else "")
    # A copy that leaves can make room for one that is refused now.
    blocked = {reason.group for reason in stalled if _is_permanently_blocked(reason)} if not pending else set()
    progress.blocked.record(blocked, progress.observed_s)
    progress.waiting.record({reason.group for reason in stalled} - blocked, progress.observed_s)
    if not last_copies and not pending:
        throttled = {reason.group for reason in explained if reason.can_move == "throttled"}
        may_stay = throttled <= progress.waiting.find_expired(ctx.settings.drain_stalled_s)
        return _build_kept_copies_result(left, explained) if may_stay else None
    await _raise_if_stalled(ctx, stalled, progress, must_move=bool(last_copies))
    return None


async def _raise_if_stalled(
    ctx: StepContext, stalled: list[Explanation], progress: _Progress, *, must_move: bool
) -> None:
    timeout_s = max(_SLOW_STALL_FACTOR * ctx.settings.drain_stalled_s, 2 * _LONG_POLL_S)
    groups = progress.blocked.find_expired(ctx.settings.drain_stalled_s) | progress.waiting.find_expired(timeout_s)
    expired = [reason for reason in stalled if reason.group in groups]
    if allowed := [reason for reason in expired if reason.can_move in _PENDING_DECISIONS]:
        raise StepFailedError(
            f"{pluralize(len(allowed), 'shard copy', 'shard copies')} can be relocated off the node, "
            f"but none has moved for {timeout_s:.0f} s",
            evidence={"shards_left": [f"{copy.index}[{copy.shard}]" for copy in allowed[:_NAMED_MAX]]},
            remedy=FAILING_SHARD_REMEDY,
        )
    if expired and must_move:
        rule_input = await ctx.build_rule_input(await ctx.engine.observe())
        raise make_stalled_evacuation_error(groups, report_stalled_copies(rule_input, ctx.node.name, expired))


def _build_kept_copies_result(left: list[ShardCopy], explained: list[Explanation]) -> StepResult:
    return StepResult(
        f"{SubStep.DATA_MIGRATION.desc} {pluralize(len(left), 'copy remains', 'copies remain')}, because no other "
        f"node can hold {'it; it' if len(left) == 1 else 'them; each'} has a started copy on another node.",
        {
            "copies_kept": _format_shard_names(left),
            "why": [_format_explanation(reason) for reason in explained[:_NAMED_MAX]],
        },
    )


def _is_permanently_blocked(reason: Explanation) -> bool:
    """Return whether every node refuses the shard copy for a permanent reason, so that waiting cannot help."""
    by_node: dict[str | None, set[str]] = defaultdict(set)
    for decision in reason.decisions:
        if decision.verdict == "NO":
            by_node[decision.node].add(decision.decider)
    is_refused = reason.can_move == "no" and bool(by_node)
    return is_refused and all(deciders & _PERMANENT_DECIDERS for deciders in by_node.values())


def _format_explanation(reason: Explanation) -> str:
    reasons = sorted({f"{d.decider}: {d.explanation}" for d in reason.decisions if d.verdict != "YES"})
    return f"{reason.index}[{reason.shard}] {'primary' if reason.primary else 'replica'}: {'; '.join(reasons) or 'no'}"


def _format_shard_names(copies: Iterable[ShardCopy]) -> list[str]:
    return [f"{copy.index}[{copy.shard}]" for copy in copies][:_NAMED_MAX]


async def require_cluster_member(ctx: StepContext) -> ObservedNode | UnresponsiveNode:
    """Return the node as the cluster sees it. Raises StepFailedError if it is not in the cluster."""
    if member := (await ctx.engine.fetch_members()).by_name.get(ctx.node.name):
        return member
    raise StepFailedError(
        "the node is not in the cluster",
        evidence={
            "process": str(await ctx.hosts.find_process(ctx.node)),
            "log": list(await ctx.hosts.read_log_tail(ctx.node)),
        },
        remedy=f"start it (it should respond at {ctx.node.url}), then try again",
    )
