"""Cluster settings that are changed temporarily during a task and restored afterwards."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.execution.undo_log import UndoLog
from shardlift.model import AWARE_OF, BALANCE, REBALANCE, RECOVERIES, FinalBalancing, ForcedZones, Node, Plan
from shardlift.planning.advice.runbook import recoveries_at_once
from shardlift.planning.allocation.limits import words
from shardlift.planning.estimates.final_balancing import worth_waiting
from shardlift.planning.estimates.lease_wait import copy_rate
from shardlift.planning.roles import holds_data
from shardlift.planning.rules.replica_balance import balanced
from shardlift.planning.rules.zones import not_apart
from shardlift.system.clock import Clock
from shardlift.text.readable import duration, some

_LONG_POLL_S = 10.0
_STABLE_TIMES = 2
_BAD_REQUEST = 400


async def hold_cluster(undo_log: UndoLog, engine: Engine, plan: Plan) -> None:
    """Apply the task's temporary cluster settings, which include disabling shard rebalancing.

    Otherwise the engine would fill the first upgraded node with primaries, and no node could take their replicas. It
    would also move data that the next evacuation moves again. Evacuations ignore this setting (LocalShardsBalancer).
    """
    await undo_log.set_value(REBALANCE, "none")
    await hold_zones(undo_log, engine, plan.forced)
    at_once = recoveries_at_once(plan)
    if at_once is not None:
        await undo_log.set_if_unset(RECOVERIES, str(at_once))


async def _silent(_waiting_for: str) -> None:
    return None


async def restore_cluster(
    undo_log: UndoLog,
    engine: Engine,
    clock: Clock,
    timeout_s: float,
    report: Callable[[str], Awaitable[None]] = _silent,
    *,
    balancing: FinalBalancing | None = None,
) -> tuple[str, ...]:
    """Restore all settings, then wait up to `timeout_s` for the cluster to stabilize.

    The wait is skipped if `balancing` would take far longer. `report` receives the reason for the wait. Returns notes
    about settings that other clients changed. A cluster that is still unstable is not a failure: no data is missing,
    and the engine continues to rebalance.
    """
    notes = await undo_log.restore()
    if timeout_s and balancing is not None and balancing.size_bytes:
        takes_s = balancing.size_bytes / copy_rate(await engine.settings(), await engine.recoveries())
        if not worth_waiting(takes_s, timeout_s):
            return *notes, f"the engine is now rebalancing shards, which will take about {duration(takes_s)}"
    end_s = clock.elapsed_s() + timeout_s
    # Nothing moves for a moment between two rounds of balancing, which would end the wait too early. Require two stable
    # readings in a row, because the engine starts the next round before it sends the second response.
    times = 0
    while times < _STABLE_TIMES and (left_s := end_s - clock.elapsed_s()) > 0:
        health = await engine.health(wait_stable=True, timeout_s=min(left_s, _LONG_POLL_S))
        times = times + 1 if health.stable and not health.timed_out else 0
        if not health.stable:
            moving = f"{health.relocating} shard copies are relocating, {health.initializing} are initializing"
            await report(f"the cluster to stabilize: {moving}")
    return notes


async def hold_zones(undo_log: UndoLog, engine: Engine, forced: ForcedZones | None) -> None:
    """Remove the zones that will lose all their nodes from the forced zones, before the first node moves.

    With `awareness.balance`, the engine would then reject new indices that fit the full list. That setting is therefore
    disabled first, and the undo log enables it again only after the list has its final value.

    May run twice: a list without these zones is unchanged. After a failure, Shardlift restores the full list.
    """
    if forced is None:
        return
    now = words((await engine.settings()).effective(forced.setting)) or forced.configured
    during = forced.during(now)
    if during == now:
        return
    if balanced(await engine.settings(defaults=True)):
        await undo_log.set_value(BALANCE, "false")
    await undo_log.set_value(forced.setting, ",".join(during))


async def end_zones(undo_log: UndoLog, engine: Engine, plan: Plan) -> tuple[str, ...]:
    """Apply the permanent zone awareness settings after the last node. Returns a note for each change."""
    return *await _keep_forced(undo_log, engine, plan.forced), *await _turn_aware(undo_log, engine, plan)


def zones_left_empty(plan: Plan, nodes: Iterable[Node], done: Collection[str]) -> tuple[str, ...]:
    """Return a warning if an aborted task leaves forced zones empty. `done` lists the finished nodes."""
    moved = {node.name for node in plan.nodes if node.to_zone and node.name in done}
    kept = {node.zone for node in nodes if holds_data(node, None) and node.name not in moved}
    if plan.forced is None or not (empty := [zone for zone in plan.forced.emptied if zone not in kept]):
        return ()
    return ((f"remove {some(empty)} from {plan.forced.setting}: the engine reserves shard copies for empty zones"),)


async def _turn_aware(undo_log: UndoLog, engine: Engine, plan: Plan) -> tuple[str, ...]:
    """Turn on zone awareness, so that the engine keeps copies of a shard in different zones."""
    if not plan.aware:
        return ()
    seen = await engine.observe()
    held = await undo_log.kept_from(AWARE_OF)
    if words(seen.settings.effective(AWARE_OF)) and held is None:
        return ()  # another client has set it in the meantime
    problem = not_apart(seen.nodes, seen.indices, plan.zone_attribute)
    if problem and held is None:
        return (f"zone awareness remains disabled: {problem}",)
    refused = await _keep(undo_log, AWARE_OF, plan.zone_attribute)
    now = f"{AWARE_OF} is {plan.zone_attribute}"
    return refused or (f"zone awareness is now enabled ({now}), so the engine is relocating some shards",)


async def _keep(undo_log: UndoLog, key: str, value: str) -> tuple[str, ...]:
    """Change a cluster setting permanently. If the engine rejects it, return a note instead of failing the task."""
    try:
        await undo_log.keep_value(key, value)
    except EngineError as error:
        if error.status != _BAD_REQUEST:
            raise
        return (f"the engine rejected {value} for {key}: {error.message}",)
    return ()


async def _keep_forced(undo_log: UndoLog, engine: Engine, forced: ForcedZones | None) -> tuple[str, ...]:
    """Set the final list of forced zones, and return a note about the change.

    Safe to repeat after a crash, because everything is computed from the undo log and the cluster's nodes.
    """
    if forced is None:
        return ()
    key = forced.setting
    held = await undo_log.kept_from(key)
    settings = await engine.settings()
    now = settings.effective(key) if held is None else settings.layer(held.layer).get(key)
    if await undo_log.value_disputed(key):
        return ((f"another client changed {key}, so Shardlift left it unchanged: check that it matches the new zones"),)
    was = words(now if held is None else held.before) or forced.configured
    data = [node.attributes for node in await engine.nodes() if node.holds_data]
    here = {attributes[forced.attribute] for attributes in data if forced.attribute in attributes}
    after = forced.after(was, here)
    # Leave the list alone if another client removed it, or changed it since the last safety check. `restore` reports
    # that.
    theirs = not was or (held is not None and now not in (held.ours, held.before, ",".join(after)))
    if theirs or (held is None and after == was):
        return ()
    refused = await _keep(undo_log, key, ",".join(after))
    return refused or (f"{key} is now {','.join(after)}",)
