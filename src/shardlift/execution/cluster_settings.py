"""Cluster settings that are changed temporarily during a task and restored afterwards."""

from collections.abc import Awaitable, Callable, Collection, Iterable

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, UnresponsiveMemberError
from shardlift.execution.undo_log import UndoLog
from shardlift.messages.formatting import format_duration, format_names, pluralize
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    BALANCE,
    REBALANCE,
    RECOVERIES,
    FinalBalancing,
    ForcedZones,
    Node,
    Plan,
)
from shardlift.planning.advice.runbook import choose_recovery_concurrency
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.estimates.final_balancing import should_wait_for_rebalancing
from shardlift.planning.estimates.lease_wait import estimate_copy_rate
from shardlift.planning.roles import is_data_node
from shardlift.planning.rules.replica_balance import is_replica_balance_enforced
from shardlift.planning.rules.zones import find_zone_spread_problem
from shardlift.timing.clock import Clock

_LONG_POLL_S = 10.0
_STABLE_READINGS = 2
_BAD_REQUEST = 400


async def apply_task_settings(undo_log: UndoLog, engine: Engine, plan: Plan) -> None:
    """Apply the task's temporary cluster settings, which include disabling shard rebalancing.

    With rebalancing enabled, the engine would fill the first upgraded node with primaries, whose replicas no older node
    could accept. It would also move data that the next evacuation would have to move again. Disabling rebalancing does
    not affect evacuations (LocalShardsBalancer).
    """
    await undo_log.set_value(REBALANCE, "none")
    await shrink_forced_awareness_zones(undo_log, engine, plan.forced)
    concurrency = choose_recovery_concurrency(plan)
    if concurrency is not None:
        await undo_log.set_if_unset(RECOVERIES, str(concurrency))


async def _ignore_progress(_waiting_for: str) -> None:
    return None


async def restore_cluster_settings(
    undo_log: UndoLog,
    engine: Engine,
    clock: Clock,
    timeout_s: float,
    report: Callable[[str], Awaitable[None]] = _ignore_progress,
    *,
    balancing: FinalBalancing | None = None,
) -> tuple[str, ...]:
    """Restore all settings, then wait up to `timeout_s` seconds for the cluster to stabilize.

    The wait is skipped if the rebalancing described by `balancing` would take far longer than the timeout. The `report`
    callback receives the reason for the wait. Reaching the timeout is not an error, because no data is missing and the
    engine continues to rebalance.

    Returns notes about settings that other clients changed.
    """
    notes = await undo_log.revert_changes()
    if timeout_s and balancing is not None and balancing.size_bytes:
        takes_s = balancing.size_bytes / estimate_copy_rate(
            await engine.fetch_settings(), await engine.fetch_recoveries()
        )
        if not should_wait_for_rebalancing(takes_s, timeout_s):
            return *notes, f"the engine is now rebalancing shards, which will take about {format_duration(takes_s)}"
    end_s = clock.elapsed_s() + timeout_s
    # Nothing moves for a moment between two rounds of balancing, which would end the wait too early. Require two stable
    # readings in a row, because the engine starts the next round before it sends the second response.
    times = 0
    while times < _STABLE_READINGS and (left_s := end_s - clock.elapsed_s()) > 0:
        health = await engine.fetch_health(wait_stable=True, timeout_s=min(left_s, _LONG_POLL_S))
        times = times + 1 if health.is_stable and not health.timed_out else 0
        if not health.is_stable:
            relocating = pluralize(health.relocating, "shard copy is", "shard copies are")
            initializing = pluralize(health.initializing, "is", "are")
            await report(f"the cluster to stabilize: {relocating} relocating, {initializing} initializing")
    return notes


async def shrink_forced_awareness_zones(undo_log: UndoLog, engine: Engine, forced: ForcedZones | None) -> None:
    """Remove the zones that will lose all their nodes from the forced awareness setting.

    This runs before the first node moves. If `awareness.balance` is enabled, the shorter zone list would make the
    engine reject new indices that are valid for the full list. That setting is therefore disabled first, and the undo
    log enables it again only after the zone list has its final value.

    May run twice: nothing changes if the zones were already removed. After a failure, Shardlift restores the full list.
    """
    if forced is None:
        return
    current = (
        parse_list_setting((await engine.fetch_settings()).get_effective_value(forced.setting)) or forced.configured
    )
    during = forced.get_interim_zones(current)
    if during == current:
        return
    if is_replica_balance_enforced(await engine.fetch_settings(defaults=True)):
        await undo_log.set_value(BALANCE, "false")
    await undo_log.set_value(forced.setting, ",".join(during))


async def apply_final_zone_settings(undo_log: UndoLog, engine: Engine, plan: Plan) -> tuple[str, ...]:
    """Apply the permanent zone awareness settings after the last node. Returns a note for each change."""
    return *await _update_forced_zones(undo_log, engine, plan.forced), *await _enable_zone_awareness(
        undo_log, engine, plan
    )


def describe_empty_forced_zones(plan: Plan, nodes: Iterable[Node], done: Collection[str]) -> tuple[str, ...]:
    """Return a warning if an aborted task leaves a forced awareness zone without data nodes.

    `done` contains the names of the nodes that the task has finished.
    """
    moved = {node.name for node in plan.nodes if node.to_zone and node.name in done}
    remaining_zones = {node.zone for node in nodes if is_data_node(node, None) and node.name not in moved}
    if plan.forced is None or not (empty := [zone for zone in plan.forced.emptied if zone not in remaining_zones]):
        return ()
    return (
        (f"remove {format_names(empty)} from {plan.forced.setting}: the engine reserves shard copies for empty zones"),
    )


async def _enable_zone_awareness(undo_log: UndoLog, engine: Engine, plan: Plan) -> tuple[str, ...]:
    """Turn on zone awareness, so that the engine keeps copies of a shard in different zones."""
    if not plan.aware:
        return ()
    current = f"{AWARENESS_ATTRIBUTES} is {plan.zone_attribute}"
    note = f"zone awareness is now enabled ({current}), so the engine is relocating some shards"
    observation = await engine.observe()
    if observation.unresponsive:
        raise UnresponsiveMemberError(observation.unresponsive)
    entry = await undo_log.find_value_change(AWARENESS_ATTRIBUTES)
    if parse_list_setting(observation.settings.get_effective_value(AWARENESS_ATTRIBUTES)) and entry is None:
        return (note,) if await undo_log.has_changed_setting(AWARENESS_ATTRIBUTES) else ()  # else another client did
    problem = find_zone_spread_problem(observation, plan.zone_attribute)
    if problem and entry is None:
        return (f"zone awareness remains disabled: {problem}",)
    return await _apply_permanent_setting(undo_log, AWARENESS_ATTRIBUTES, plan.zone_attribute) or (note,)


async def _apply_permanent_setting(undo_log: UndoLog, key: str, value: str) -> tuple[str, ...]:
    """Change a cluster setting permanently. If the engine rejects it, return a note instead of failing the task."""
    try:
        await undo_log.set_final_value(key, value)
    except EngineError as error:
        if error.status != _BAD_REQUEST:
            raise
        return (f"the engine rejected {value} for {key}: {error.message}",)
    return ()


async def _update_forced_zones(undo_log: UndoLog, engine: Engine, forced: ForcedZones | None) -> tuple[str, ...]:
    """Set the final list of forced zones, and return a note about the change.

    Safe to repeat after a crash, because everything is computed from the undo log and the cluster's nodes.
    """
    if forced is None:
        return ()
    key = forced.setting
    entry = await undo_log.find_value_change(key)
    settings = await engine.fetch_settings()
    current = settings.get_effective_value(key) if entry is None else settings.get_layer(entry.layer).get(key)
    if await undo_log.is_value_overridden(key):
        return ((f"another client changed {key}, so Shardlift left it unchanged: check that it matches the new zones"),)
    previous = parse_list_setting(current if entry is None else entry.before) or forced.configured
    data = [node.attributes for node in await engine.fetch_all_nodes() if node.is_data_node]
    here = {attributes[forced.attribute] for attributes in data if forced.attribute in attributes}
    after = forced.get_final_zones(previous, here)
    # Leave the list alone if another client removed it, or changed it since the last safety check.
    # `UndoLog.revert_changes` reports that.
    is_operator_value = not previous or (
        entry is not None and current not in (entry.ours, entry.before, ",".join(after))
    )
    if is_operator_value:
        return ()
    note = f"{key} is now {','.join(after)}"
    if entry is None and after == previous:
        return (note,) if await undo_log.has_changed_setting(key) else ()
    return await _apply_permanent_setting(undo_log, key, ",".join(after)) or (note,)
