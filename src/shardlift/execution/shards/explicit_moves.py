"""Explicit relocation of individual shard copies off a node.

By default, the engine sends copies to any node with a free slot, and most of them move again when that node is
evacuated. Explicit moves send them to the most recently upgraded node, which is empty. Each copy then moves once,
except for the first node's copies, which move twice. For D bytes of data on N nodes, this transfers D(1 + 1/N) bytes in
total.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.nodes.stop_check import observe_responding_cluster
from shardlift.execution.shards.in_flight_limit import Group, start_relocations
from shardlift.execution.shards.irreversible_moves import fetch_node_shards, wait_until_moves_are_safe
from shardlift.execution.shards.stalls import (
    RelocationAttempts,
    StallTimers,
    find_recovering_shards,
    make_failing_relocation_error,
)
from shardlift.messages.formatting import pluralize
from shardlift.messages.remedy import advise
from shardlift.model import CopyState, Finding, Move, ShardCopy
from shardlift.planning.plan.explicit_moves import plan_evacuation
from shardlift.planning.safety import find_last_copies, format_shard_names
from shardlift.timing.deadlines import POLL_IDLE_FACTOR, Deadline

_SLOT_POLL_S = 1.0
_SLOT_POLL_LAST_S = 5.0
_POLL_MAX_S = 30.0
_PAUSE_S = 0.1
_LONG_POLL_S = 5.0
_NAMED_MAX = 20
# A copy that has come back this many times, or that the engine refused to move, is left to the allocation filter. If
# there is no filter, its further moves do not count as progress.
_TRIES_MAX = 3


@dataclass(slots=True)
class _EvacuationState:
    """Evacuation state carried between polls. If it is lost in a crash, the moves are planned again.

    `moves_all_copies`: move all copies, not only those without a started copy on a node that stays up.
    `planned`: moves that have not started, with their sizes in bytes.
    `started`: the sizes in bytes of the copies that the engine has started to move.
    `plan_at_s`: the earliest time to plan again.
    `stuck`: why copies cannot move, according to the latest plan.
    `waits_for_snapshot`: whether primaries are waiting for a running snapshot, according to the latest plan.
    """

    moves_all_copies: bool
    planned: list[tuple[Move, int]] = field(default_factory=list)
    sizes_bytes: dict[Group, int] = field(default_factory=dict)
    started: dict[Group, int] = field(default_factory=dict)
    attempts: Counter[Group] = field(default_factory=Counter)
    plan_at_s: float = 0.0
    stuck: tuple[Finding, ...] = ()
    waits_for_snapshot: bool = False


async def move_all_copies(ctx: StepContext, deadline: Deadline) -> Mapping[Group, int]:
    """Relocate all started shard copies that another node can accept, and return the size of each in bytes.

    Some copies are left to the allocation filter: closed indices on old engines, copies that an allocation decider
    blocks, and indices created in the meantime.
    """
    state = _EvacuationState(moves_all_copies=True)
    poll_s = _SLOT_POLL_S
    before = frozenset[Group]()
    awaited, attempts = None, RelocationAttempts(ctx)
    async for _ in ctx.poll_until_timeout(deadline, pause_last_s=_PAUSE_S):
        await ctx.raise_if_aborted("while shards were being relocated off the node")
        start_s = ctx.clock.elapsed_s()
        shards = await fetch_node_shards(ctx)
        took_s = ctx.clock.elapsed_s() - start_s
        if awaited is None:  # new indices prefer the emptiest node, so only the filter can stop them from coming
            awaited = frozenset(copy.group for copy in shards if copy.node == ctx.node.name)
        waiting = _find_movable_shards(shards, ctx.node.name) & awaited
        moving = _find_relocating_shards(shards, ctx.node.name) & awaited
        if not waiting and not moving:
            break
        started = await _start_next_moves(ctx, state, waiting, moving, awaited)
        if started is None:
            continue
        await attempts.raise_if_failing(copy for copy in shards if copy.group in moving)
        detail = (
            "; the others are waiting for a snapshot to finish"
            if state.waits_for_snapshot and not state.planned
            else ""
        )
        bytes_left = sum(state.sizes_bytes.get(group, 0) for group in waiting | moving)
        await report_relocation(ctx, len(waiting | moving), len(moving) + len(started), detail, bytes_left=bytes_left)
        if not moving and not started and not state.waits_for_snapshot and not state.planned:
            break
        # Wait until the in-flight limit has room. If reading the shards takes long, wait longer.
        poll_s, before = _SLOT_POLL_S if started or moving != before else min(1.5 * poll_s, _SLOT_POLL_LAST_S), moving
        wait_s = min(max(poll_s, POLL_IDLE_FACTOR * took_s), _POLL_MAX_S)
        if moving or started:
            await ctx.engine.fetch_health(wait_stable=True, timeout_s=wait_s)
        else:
            await ctx.clock.sleep(wait_s)
    return state.started


async def move_unreplicated_shards(ctx: StepContext) -> StepResult:
    """Move the copies that have no other started copy, and wait until every shard is started elsewhere.

    New indices can keep arriving on the node. Once the original copies have left, they extend the wait by at most
    `safety_timeout_s`. The checks before the stop relocate the rest.
    """
    state = _EvacuationState(moves_all_copies=False)
    timers, attempts = StallTimers(ctx), RelocationAttempts(ctx)
    awaited, awaited_s, has_moved = None, ctx.clock.elapsed_s(), False
    async for _ in ctx.poll_until_timeout(ctx.settings.drain_timeout_s):
        await ctx.raise_if_aborted("while shards were being relocated off the node")
        start_s = ctx.clock.elapsed_s()
        shards = await fetch_node_shards(ctx)
        unreplicated = _find_last_copy_shards(shards, ctx.node.name, ctx.down_nodes)
        moving = _find_relocating_shards(shards, ctx.node.name) & {*unreplicated, *state.started}
        left = unreplicated | moving
        awaited = left if awaited is None else awaited & left
        awaited_s = start_s if awaited else awaited_s
        if not left or (not moving and start_s - awaited_s > ctx.settings.safety_timeout_s):
            if has_moved:
                await ctx.count_recoveries(None)
            return build_partial_evacuation_result(ctx, len(state.started))
        waiting = unreplicated - moving - find_recovering_shards(shards, ctx.down_nodes)
        started = await _start_next_moves(ctx, state, waiting, moving, left)
        if started is None:
            timers.pause()
            attempts = RelocationAttempts(ctx)
            continue
        detail = f"; {state.stuck[0].reason} ({state.stuck[0].evidence})" if state.stuck else ""
        detail += "; primaries are waiting for a snapshot to finish" if state.waits_for_snapshot else ""
        await report_relocation(
            ctx, len(unreplicated), len(moving) + len(started), detail, description="unreplicated shards"
        )
        await attempts.raise_if_failing(copy for copy in shards if copy.group in moving)
        failing = {group for group in left if state.attempts[group] > _TRIES_MAX}
        advancing = (moving | started | {move.group for move, _ in state.planned}) - failing
        is_excused = state.waits_for_snapshot or bool(advancing & awaited)
        timers.record(() if is_excused else (waiting | failing) - advancing, start_s)
        # Moves are planned only while none is running, so the reasons are outdated otherwise.
        if not moving and (expired := timers.find_expired(ctx.settings.drain_stalled_s)):
            if expired <= failing:
                raise make_failing_relocation_error(expired)
            raise make_stalled_evacuation_error(waiting - advancing - failing, state.stuck)
        if moving or started:
            has_moved = True
            await ctx.engine.fetch_health(wait_stable=True, timeout_s=_LONG_POLL_S)
    raise StepFailedError(
        f"the node still held the last copy of some shards after {ctx.settings.drain_timeout_s:.0f} s",
        remedy="find out why relocation is slow, increase SHARDLIFT_DRAIN_TIMEOUT_S, then try again",
    )


async def _start_next_moves(
    ctx: StepContext,
    state: _EvacuationState,
    waiting: frozenset[Group],
    moving: frozenset[Group],
    guarded: frozenset[Group],
) -> frozenset[Group] | None:
    """Start as many relocations as the in-flight limit allows, planning more if needed.

    `guarded` are the shards whose missing replicas suspend the evacuation.

    Returns the shards whose relocation has started, or None if the evacuation was suspended, so that the shards must
    be read again.
    """
    state.planned = [(move, size) for move, size in state.planned if move.group in waiting]
    if not waiting:
        state.stuck, state.waits_for_snapshot = (), False
    if waiting and not state.planned and not moving and ctx.clock.elapsed_s() >= state.plan_at_s:
        await _plan_moves(ctx, state, waiting)
    if await wait_until_moves_are_safe(ctx, groups=guarded):
        state.planned, state.stuck, state.plan_at_s = [], (), 0.0
        state.attempts.clear()
        return None
    verdicts = await start_relocations(ctx, state.planned, state.sizes_bytes, moving)
    refused = _TRIES_MAX if state.moves_all_copies else 0
    state.attempts.update({verdict.move.group: 1 if verdict.allowed else refused for verdict in verdicts})
    started = {
        verdict.move.group: state.sizes_bytes.get(verdict.move.group, 0) for verdict in verdicts if verdict.allowed
    }
    state.started |= started
    await ctx.adjust_rate(bool(moving or started))
    return frozenset(started)


async def _plan_moves(ctx: StepContext, state: _EvacuationState, groups: frozenset[Group]) -> None:
    start_s = ctx.clock.elapsed_s()
    first = frozenset[str]()
    observation = await observe_responding_cluster(ctx)
    if state.moves_all_copies:
        groups = frozenset(group for group in groups if state.attempts[group] < _TRIES_MAX)
        first = ctx.upgraded_batches[-1] - ctx.down_nodes if ctx.upgraded_batches else first
    # An explicit move makes a running snapshot of the primary fail, so primaries stay while one runs. If the snapshot
    # state is unknown, they stay only if the allocation filter is applied afterwards, because that does wait.
    stay = state.moves_all_copies if observation.running_snapshots is None else observation.running_snapshots > 0
    primaries = (
        {copy.group for copy in observation.shards if copy.primary and copy.node == ctx.node.name} if stay else set()
    )
    plan = plan_evacuation(
        await ctx.build_rule_input(observation),
        ctx.node.name,
        groups,
        first=first,
        preferred=ctx.get_upgraded_nodes(observation),
        closed=ctx.also_down,
    )
    moves = zip(plan.moves, plan.sizes_bytes, strict=True)
    state.planned, state.stuck = [(move, size) for move, size in moves if move.group not in primaries], plan.stuck
    state.waits_for_snapshot = observation.running_snapshots is not None and len(state.planned) < len(plan.moves)
    state.sizes_bytes |= {move.group: size for move, size in state.planned}
    now_s = ctx.clock.elapsed_s()
    state.plan_at_s = now_s + max(
        POLL_IDLE_FACTOR * (now_s - start_s), _SLOT_POLL_S if state.moves_all_copies or state.waits_for_snapshot else 0
    )


def make_stalled_evacuation_error(unreplicated: frozenset[Group], stuck: tuple[Finding, ...]) -> StepFailedError:
    remedy = stuck[0].remedy if stuck else "check them with GET _cluster/allocation/explain, or add replicas"
    return StepFailedError(
        f"{pluralize(len(unreplicated), 'shard copy', 'shard copies')} cannot be relocated off the node, "
        f"and {'has' if len(unreplicated) == 1 else 'have'} no started copy elsewhere",
        evidence={"shards_left": format_shard_names(unreplicated)[:_NAMED_MAX]},
        findings=stuck,
        remedy=advise("{}; then try again: the data stays in place until then", remedy),
    )


def _find_movable_shards(shards: tuple[ShardCopy, ...], node: str) -> frozenset[Group]:
    """Return the node's shards that can move now, because none of their copies is relocating or recovering.

    Moving a primary restarts any recoveries of its replicas.
    """
    busy = {copy.group for copy in shards if copy.state in (CopyState.RELOCATING, CopyState.INITIALIZING)}
    return frozenset(copy.group for copy in shards if copy.node == node and copy.state is CopyState.STARTED) - busy


def _find_last_copy_shards(shards: tuple[ShardCopy, ...], node: str, down: frozenset[str]) -> frozenset[Group]:
    """Return the node's shards that would become unavailable if all nodes in `down` stopped.

    Only shards with a started copy on this node are included, because a recovering copy cannot be relocated. If the
    started copy is on another node of the batch, it is relocated when that node is evacuated.
    """
    return find_last_copies(shards, down) & {copy.group for copy in shards if copy.node == node and copy.is_serving}


def _find_relocating_shards(shards: tuple[ShardCopy, ...], node: str) -> frozenset[Group]:
    return frozenset(copy.group for copy in shards if copy.node == node and copy.state is CopyState.RELOCATING)


async def report_relocation(
    ctx: StepContext, left: int, moving: int, detail: str, *, description: str = "shard copies", **more: int
) -> None:
    """Report how many shard copies still have to leave the node. `more` holds additional progress fields."""
    waiting_for = f"{left} {description} to relocate off the node ({moving} in progress){detail}"
    await ctx.report({"shards_left": left, **more, "waiting_for": waiting_for})


def build_partial_evacuation_result(ctx: StepContext, moved: int) -> StepResult:
    if ctx.plan.fresh_data or ctx.plan.host is not None:
        summary = f"Relocated {moved} unreplicated shards off the node" if moved else "No shards are relocated"
        return StepResult(
            f"{summary}. The node rejoins empty, and its shard copies are rebuilt from other nodes.",
            {"copies_moved": moved} if moved else {},
        )
    if not moved:
        return StepResult(
            "Not needed: the node keeps its data path, and every shard has a started copy on another node."
        )
    return StepResult(
        f"Relocated {moved} unreplicated shards off the node; the others stay on its disk.", {"copies_moved": moved}
    )
