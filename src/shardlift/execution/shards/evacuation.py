"""Evacuation: shard copies leave a node before it stops.

First Shardlift moves copies one by one (`explicit_moves`). Then an allocation filter excludes the node, and the engine
moves the rest. An evacuation that cannot end fails at once. The engine's own shutdown status uses the same criteria
(TransportGetShutdownStatusAction):

- Copies that move are progress.
- A copy that no node can take may stay if another started copy exists on a node that stays.
- Without such a copy, and for a lasting reason, the evacuation has stalled.

It has also stalled if the engine allows a move and does not make it: the other node has refused the copy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from shardlift.execution.context import Outcome, StepContext, StepFailedError
from shardlift.execution.shards.explicit_moves import (
    last_copies_left,
    move_all_copies,
    move_last_copies,
    report_relocation,
    stalled,
)
from shardlift.execution.shards.recovery_rate import with_raised_rate
from shardlift.model import EXCLUDE_ID, EXCLUDE_NAME, CopyState, Explanation, NodeSeen, ShardCopy, SubStep
from shardlift.planning.advice.blocked_copies import stalled_findings
from shardlift.planning.safety import last_copies
from shardlift.system.deadlines import Deadline

_LONG_POLL_S = 5.0
_EXPLAINED_MAX = 200
_NAMED_MAX = 20
# Allocation deciders with a lasting "no". That of others, such as disk, throttling or snapshots, can pass.
_PERMANENT = frozenset(
    {"filter", "same_shard", "node_version", "awareness", "shards_limit", "enable", "tier", "data_tier"}
)
# If someone removes our exclusion more often than this, the sub-step fails.
_REASSERTED_MAX = 5
# Times `drain_stalled_s`: the balancer of a large cluster may think for minutes before it begins a move.
_ALLOWED_STALL = 20


@dataclass(slots=True)
class _Progress:
    """What one round passes to the next. If a crash loses it, Shardlift only detects a stall later."""

    groups: set[tuple[str, int]] = field(default_factory=set)
    stuck: frozenset[tuple[str, int]] = frozenset()
    stuck_since_s: float = 0.0
    allowed_since_s: float | None = None
    observed_s: float = 0.0  # when this round began to read the shards
    left: int = 0
    reasserted: int = 0
    why: str = ""


async def evacuate(ctx: StepContext) -> Outcome:
    """Move away the copies that the cluster would lose or miss. The plan says which: none, the last ones, or all."""
    await ctx.undo_log.reassert()
    if ctx.plan.repair:
        return Outcome("Not needed: the node is not in the cluster, and other nodes hold its shards.")
    if ctx.plan.moves_last_copies:
        return await with_raised_rate(ctx, move_last_copies)
    if not ctx.plan.drained:
        return last_copies_left(ctx, 0)
    return await with_raised_rate(ctx, _move_all)


async def _move_all(ctx: StepContext) -> Outcome:
    member = await find_member(ctx)
    deadline = Deadline(ctx.settings.drain_timeout_s, ctx.clock.elapsed_s)
    moved = await move_all_copies(ctx, deadline)
    progress = _Progress(groups=set(moved))
    async for _ in ctx.rounds(deadline):
        await ctx.unless_aborted("while shards were being relocated off the node")
        await _assert_exclusion(ctx, member, progress)
        await ctx.engine.health(wait_stable=True, timeout_s=_LONG_POLL_S)
        progress.observed_s = ctx.clock.elapsed_s()
        shards = await ctx.engine.shards()
        left = [copy for copy in shards if copy.node == ctx.node.name]
        progress.groups |= {copy.group for copy in left}
        if len(left) != progress.left:  # a small copy can leave between two rounds
            progress.left, progress.allowed_since_s = len(left), None
        if not left:
            await ctx.count_recoveries()
            count = len(progress.groups)
            return Outcome(
                f"{SubStep.DATA_MIGRATION.desc} Relocated {count} shard copies.",
                {"copies_moved": count, "bytes_moved": sum(moved.values())},
            )
        member = await find_member(ctx)
        moving = any(copy.state in (CopyState.RELOCATING, CopyState.INITIALIZING) for copy in left)
        await ctx.adjust_rate(moving)
        relocating = sum(copy.state is CopyState.RELOCATING for copy in left)
        await report_relocation(ctx, len(left), relocating, f"; {progress.why}" if progress.why else "")
        if moving:
            progress.stuck, progress.why, progress.allowed_since_s = frozenset(), "", None
            continue
        done = await _judge(ctx, left, shards, progress)
        if done is not None:
            await ctx.count_recoveries()
            return done
    raise StepFailedError(
        f"the node still held shards after {ctx.settings.drain_timeout_s:.0f} s",
        evidence={"shards_left": _names(copy for copy in await ctx.engine.shards() if copy.node == ctx.node.name)},
        remedy="find out why relocation is slow, increase SHARDLIFT_DRAIN_TIMEOUT_S, then try again",
    )


async def _assert_exclusion(ctx: StepContext, member: NodeSeen, progress: _Progress) -> None:
    """Keep our exclusion in force. Someone else may have removed it.

    A canary may come back with another id, so it is excluded by name, and only so: Elasticsearch applies just the
    exclusion that was changed last (its issue 55815).
    """
    key, token = (EXCLUDE_NAME, member.name) if ctx.plan.canary else (EXCLUDE_ID, member.id)
    excluded = (await ctx.engine.settings()).effective(key) or ""
    if token in excluded.split(","):
        return
    if progress.reasserted > _REASSERTED_MAX:
        raise StepFailedError(
            "another client keeps removing the node's allocation exclusion",
            evidence={"key": key, "now": excluded, "set_again": progress.reasserted - 1},
            remedy=f"find out what resets {key}, disable it during the task, then try again",
        )
    progress.reasserted += 1
    await ctx.undo_log.add_token(key, token)


async def _judge(
    ctx: StepContext, left: list[ShardCopy], shards: tuple[ShardCopy, ...], progress: _Progress
) -> Outcome | None:
    """Decide about copies that do not move: return the outcome, or None to wait. Raises StepFailedError for a stall."""
    alone = last_copies(shards, {ctx.node.name})
    held = [copy for copy in left if copy.group in alone]
    explained = [await ctx.engine.explain(copy) for copy in (held or left)[:_EXPLAINED_MAX]]
    movable = [reason for reason in explained if reason.can_move != "no"]
    _require_that_allowed_moves_begin(ctx, movable, progress)
    if movable:
        progress.stuck, progress.why = frozenset(), f"{_explained(movable[0])} ({movable[0].can_move})"
        return None
    if not held:
        kept = _names(left)
        return Outcome(
            f"{SubStep.DATA_MIGRATION.desc} {len(left)} copies remain, because no other node can hold them; each has "
            "a started copy on another node.",
            {"copies_kept": kept, "why": [_explained(reason) for reason in explained[:_NAMED_MAX]]},
        )
    progress.why = _explained(explained[0])
    now = frozenset(copy.group for copy in held)
    if now != progress.stuck or not all(_permanent(reason) for reason in explained):
        progress.stuck, progress.stuck_since_s = now, ctx.clock.elapsed_s()
        return None
    if progress.observed_s - progress.stuck_since_s < ctx.settings.drain_stalled_s:
        return None
    raise stalled(now, stalled_findings(await ctx.rule_input(await ctx.engine.observe()), ctx.node.name, explained))


def _require_that_allowed_moves_begin(ctx: StepContext, movable: list[Explanation], progress: _Progress) -> None:
    now_s = progress.observed_s
    if not movable or any(reason.can_move != "yes" for reason in movable):
        progress.allowed_since_s = None
    elif progress.allowed_since_s is None:
        progress.allowed_since_s = ctx.clock.elapsed_s()
    elif now_s - progress.allowed_since_s > max(_ALLOWED_STALL * ctx.settings.drain_stalled_s, 2 * _LONG_POLL_S):
        raise StepFailedError(
            f"{len(movable)} shard copies can be relocated off the node, but none has moved for "
            f"{now_s - progress.allowed_since_s:.0f} s",
            evidence={"shards_left": [f"{one.index}[{one.shard}]" for one in movable[:_NAMED_MAX]]},
            remedy='search the elected master\'s log for "failing shard", fix the cause, then try again',
        )


def _permanent(reason: Explanation) -> bool:
    """Whether waiting does not help: every node has a lasting reason against the copy."""
    by_node: dict[str | None, set[str]] = defaultdict(set)
    for decision in reason.decisions:
        if decision.verdict == "NO":
            by_node[decision.node].add(decision.decider)
    return bool(by_node) and all(deciders & _PERMANENT for deciders in by_node.values())


def _explained(reason: Explanation) -> str:
    reasons = sorted({f"{d.decider}: {d.explanation}" for d in reason.decisions if d.verdict != "YES"})
    return f"{reason.index}[{reason.shard}] {'primary' if reason.primary else 'replica'}: {'; '.join(reasons) or 'no'}"


def _names(copies: Iterable[ShardCopy]) -> list[str]:
    return [f"{copy.index}[{copy.shard}]" for copy in copies][:_NAMED_MAX]


async def find_member(ctx: StepContext) -> NodeSeen:
    """Return the node as the cluster sees it. Raises StepFailedError if it is not in the cluster."""
    for member in await ctx.engine.nodes():
        if member.name == ctx.node.name:
            return member
    raise StepFailedError(
        "the node is not in the cluster",
        evidence={"process": str(await ctx.hosts.process(ctx.node)), "log": list(await ctx.hosts.log_tail(ctx.node))},
        remedy=f"start it (it should respond at {ctx.node.url}), then try again",
    )
