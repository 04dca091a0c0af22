"""Explicit relocation of individual shard copies off a node.

By default, the engine sends copies to any node with a free slot, and most of them move again when that node is
evacuated. Explicit moves send them to the most recently upgraded node, which is empty. Each copy then moves once,
except that those of the first node move twice: D(1 + 1/N) bytes in total.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.execution.context import READING_REST, Outcome, StepContext, StepFailedError
from shardlift.execution.shards.in_flight_limit import Group, begin_moves
from shardlift.model import CopyState, Finding, Move, ShardCopy
from shardlift.planning.plan.explicit_moves import departures
from shardlift.planning.safety import last_copies, shard_names
from shardlift.system.deadlines import Deadline
from shardlift.text.remedy import advise

_SLOT_POLL_S = 1.0
_SLOT_POLL_LAST_S = 5.0
_POLL_MAX_S = 30.0
_PAUSE_S = 0.1
_LONG_POLL_S = 5.0
_NAMED_MAX = 20
# A copy that has come back this many times, or that the engine refused to move, is left to the allocation filter.
_TRIES_MAX = 3


@dataclass(slots=True)
class _Moves:
    """Evacuation state carried between polls. If it is lost in a crash, the moves are planned again.

    `everything`: move all copies, not only the unreplicated ones.
    `planned`: moves that have not started, with their sizes in bytes.
    `begun`: the sizes in bytes of the copies that the engine has started to move.
    `plan_at_s`: the earliest time to plan again.
    `stuck`: why copies cannot move, according to the latest plan.
    `snapshot`: whether primaries are waiting for a running snapshot, according to the latest plan.
    """

    everything: bool
    planned: list[tuple[Move, int]] = field(default_factory=list)
    sizes_bytes: dict[Group, int] = field(default_factory=dict)
    begun: dict[Group, int] = field(default_factory=dict)
    tries: Counter[Group] = field(default_factory=Counter)
    plan_at_s: float = 0.0
    stuck: tuple[Finding, ...] = ()
    snapshot: bool = False


async def move_all_copies(ctx: StepContext, deadline: Deadline) -> Mapping[Group, int]:
    """Relocate all started shard copies that another node can accept, and return the size of each in bytes.

    Some copies are left to the allocation filter: closed indices on old engines, copies that an allocation decider
    blocks, and indices created in the meantime.
    """
    work, poll_s, before = _Moves(everything=True), _SLOT_POLL_S, frozenset[Group]()
    async for _ in ctx.rounds(deadline, pause_last_s=_PAUSE_S):
        await ctx.unless_aborted("while shards were being relocated off the node")
        begun_s = ctx.clock.elapsed_s()
        shards = await ctx.engine.shards()
        took_s = ctx.clock.elapsed_s() - begun_s
        waiting, moving = _waiting(shards, ctx.node.name), _moving(shards, ctx.node.name)
        if not waiting and not moving:
            break
        begun = await _begin(ctx, work, waiting, moving)
        why = "; the others are waiting for a snapshot to finish" if work.snapshot and not work.planned else ""
        bytes_left = sum(work.sizes_bytes.get(group, 0) for group in waiting | moving)
        await report_relocation(ctx, len(waiting | moving), len(moving) + begun, why, bytes_left=bytes_left)
        if not moving and not begun and not work.snapshot and not work.planned:
            break
        # Wait until the in-flight limit has room. If reading the shards takes long, wait longer.
        poll_s, before = _SLOT_POLL_S if begun or moving != before else min(1.5 * poll_s, _SLOT_POLL_LAST_S), moving
        wait_s = min(max(poll_s, READING_REST * took_s), _POLL_MAX_S)
        if moving or begun:
            await ctx.engine.health(wait_stable=True, timeout_s=wait_s)
        else:
            await ctx.clock.sleep(wait_s)
    return work.begun


async def move_last_copies(ctx: StepContext) -> Outcome:
    """Move the copies that have no other started copy, and wait until every shard is started elsewhere."""
    work, moved_s = _Moves(everything=False), ctx.clock.elapsed_s()
    async for _ in ctx.rounds(ctx.settings.drain_timeout_s):
        await ctx.unless_aborted("while shards were being relocated off the node")
        begun_s = ctx.clock.elapsed_s()
        shards = await ctx.engine.shards()
        alone, moving = _alone(shards, ctx.node.name, ctx.away), _moving(shards, ctx.node.name)
        if not alone and not moving:
            await ctx.count_recoveries()
            return last_copies_left(ctx, len(work.begun))
        begun = await _begin(ctx, work, alone - moving, moving)
        why = f"; {work.stuck[0].reason} ({work.stuck[0].evidence})" if work.stuck else ""
        why += "; primaries are waiting for a snapshot to finish" if work.snapshot else ""
        await report_relocation(ctx, len(alone), len(moving) + begun, why, what="unreplicated shards")
        if moving or begun:
            moved_s = ctx.clock.elapsed_s()
            await ctx.engine.health(wait_stable=True, timeout_s=_LONG_POLL_S)
        elif work.snapshot:
            moved_s = ctx.clock.elapsed_s()
        elif begun_s - moved_s >= ctx.settings.drain_stalled_s:
            raise stalled(alone, work.stuck)
    raise StepFailedError(
        f"the node still held the last copy of some shards after {ctx.settings.drain_timeout_s:.0f} s",
        remedy="find out why relocation is slow, increase SHARDLIFT_DRAIN_TIMEOUT_S, then try again",
    )


async def _begin(ctx: StepContext, work: _Moves, waiting: frozenset[Group], moving: frozenset[Group]) -> int:
    """Start as many relocations as the in-flight limit allows, planning more if needed. Returns the count."""
    work.planned = [(move, size) for move, size in work.planned if move.group in waiting]
    if waiting and not work.planned and not moving and ctx.clock.elapsed_s() >= work.plan_at_s:
        await _plan(ctx, work, waiting)
    verdicts = await begin_moves(ctx, work.planned, work.sizes_bytes, moving)
    work.tries.update({one.move.group: 1 if one.allowed else _TRIES_MAX for one in verdicts})
    begun = {one.move.group: work.sizes_bytes.get(one.move.group, 0) for one in verdicts if one.allowed}
    work.begun |= begun
    await ctx.adjust_rate(bool(moving or begun))
    return len(begun)


async def _plan(ctx: StepContext, work: _Moves, groups: frozenset[Group]) -> None:
    begun_s, first = ctx.clock.elapsed_s(), frozenset[str]()
    seen = await ctx.engine.observe()
    if work.everything:
        groups = frozenset(group for group in groups if work.tries[group] < _TRIES_MAX)
        first = ctx.upgraded_batches[-1] - ctx.away if ctx.upgraded_batches else first
    # An explicit move makes a running snapshot of the primary fail, so primaries stay while one runs. If the snapshot
    # state is unknown, they stay only if the allocation filter is applied afterwards, because that does wait.
    stay = work.everything if seen.running_snapshots is None else seen.running_snapshots > 0
    primaries = {copy.group for copy in seen.shards if copy.primary and copy.node == ctx.node.name} if stay else set()
    work.snapshot = seen.running_snapshots is not None and bool(groups & primaries)
    groups -= primaries
    found = departures(
        await ctx.rule_input(seen),
        ctx.node.name,
        groups,
        first=first,
        preferred=ctx.upgraded(seen),
        closed=ctx.also_away,
    )
    work.planned, work.stuck = list(zip(found.moves, found.sizes_bytes, strict=True)), found.stuck
    work.sizes_bytes |= {move.group: size for move, size in work.planned}
    now_s = ctx.clock.elapsed_s()
    work.plan_at_s = now_s + max(
        READING_REST * (now_s - begun_s), _SLOT_POLL_S if work.everything or work.snapshot else 0
    )


def stalled(alone: frozenset[Group], stuck: tuple[Finding, ...]) -> StepFailedError:
    remedy = stuck[0].remedy if stuck else "check them with GET _cluster/allocation/explain, or add replicas"
    return StepFailedError(
        f"{len(alone)} shard copies cannot be relocated off the node, and have no started copy elsewhere",
        evidence={"shards_left": shard_names(alone)[:_NAMED_MAX]},
        findings=stuck,
        remedy=advise("{}; then try again: the data stays in place until then", remedy),
    )


def _waiting(shards: tuple[ShardCopy, ...], node: str) -> frozenset[Group]:
    """Return the node's shards that can move now, because none of their copies is relocating or recovering.

    Moving a primary restarts any recoveries of its replicas.
    """
    busy = {copy.group for copy in shards if copy.state in (CopyState.RELOCATING, CopyState.INITIALIZING)}
    return frozenset(copy.group for copy in shards if copy.node == node and copy.state is CopyState.STARTED) - busy


def _alone(shards: tuple[ShardCopy, ...], node: str, away: frozenset[str]) -> frozenset[Group]:
    """Return the shards started on the node that would have no started copy if all nodes in `away` stopped.

    A recovering copy cannot move. If another node of the batch has the started copy, that node moves it.
    """
    return last_copies(shards, away) & {copy.group for copy in shards if copy.node == node and copy.serving}


def _moving(shards: tuple[ShardCopy, ...], node: str) -> frozenset[Group]:
    return frozenset(copy.group for copy in shards if copy.node == node and copy.state is CopyState.RELOCATING)


async def report_relocation(
    ctx: StepContext, left: int, moving: int, why: str, *, what: str = "shard copies", **more: int
) -> None:
    """Report how many shard copies still have to leave the node. `more` holds additional progress fields."""
    waiting_for = f"{left} {what} to relocate off the node ({moving} in progress){why}"
    await ctx.report({"shards_left": left, **more, "waiting_for": waiting_for})


def last_copies_left(ctx: StepContext, moved: int) -> Outcome:
    if ctx.plan.fresh_data or ctx.plan.host is not None:
        left = f"Relocated {moved} unreplicated shards off the node" if moved else "No shards are relocated"
        return Outcome(
            f"{left}. The node rejoins empty, and its shard copies are rebuilt from other nodes.",
            {"copies_moved": moved} if moved else {},
        )
    if not moved:
        return Outcome("Not needed: the node keeps its data path, and every shard has a started copy on another node.")
    return Outcome(
        f"Relocated {moved} unreplicated shards off the node; the others stay on its disk.", {"copies_moved": moved}
    )
