"""Conversion of a simulated cluster's state to what its REST API reports."""

from collections.abc import Mapping
from functools import lru_cache

from shardlift.model import (
    ClusterSettings,
    CopyState,
    Decision,
    EngineKind,
    Explanation,
    Health,
    Move,
    MoveVerdict,
    ObservedHealth,
    ObservedIndex,
    ObservedNode,
    RetentionLease,
    ShardCopy,
    Version,
    VotingConfig,
)
from shardlift.model.observation import UnresponsiveNode
from shardlift.simulator.deciders import find_allocation_blockers, find_reasons_to_move
from shardlift.simulator.entities import SimNode, SimShardCopy
from shardlift.simulator.settings import DEFAULT_RATE
from shardlift.simulator.world import SimWorld

_FIRST_MAJOR_WITH_VOTING = 7
_LEASE_RENEWAL_S = 30.0
_NODE_CACHE_SIZE = 4096
_WATERMARKS = {"low": "85%", "high": "90%", "flood_stage": "95%"}


def has_legacy_discovery(world: SimWorld) -> bool:
    """Return whether any node runs Elasticsearch 6, which has no voting configuration."""
    return any(
        node.up and node.engine is EngineKind.ELASTICSEARCH and node.version.major < _FIRST_MAJOR_WITH_VOTING
        for node in world.nodes.values()
    )


def get_voting_config(world: SimWorld) -> VotingConfig | None:
    return (
        None if has_legacy_discovery(world) else VotingConfig(frozenset(world.voters), frozenset(world.voting_excluded))
    )


def get_default_settings(world: SimWorld) -> dict[str, str]:
    watermarks = {f"cluster.routing.allocation.disk.watermark.{key}": value for key, value in _WATERMARKS.items()}
    known = {**watermarks, "indices.recovery.max_bytes_per_sec": DEFAULT_RATE, **world.configured}
    # Like the real engines, omit defaults that are overridden through the API.
    return {key: value for key, value in known.items() if key not in world.persistent and key not in world.transient}


def get_settings(world: SimWorld, defaults: Mapping[str, str]) -> ClusterSettings:
    if world.recovers_at_s is not None:
        return ClusterSettings({}, {}, defaults)
    return ClusterSettings(dict(world.persistent), dict(world.transient), defaults)


def compute_health(world: SimWorld, *, timed_out: bool) -> ObservedHealth:
    hidden = world.recovers_at_s is not None
    count = {state: 0 if hidden else world.routing.count(state) for state in CopyState}
    if hidden or any(copy.primary for copy in world.routing.list_unassigned()):
        status = Health.RED
    elif count[CopyState.UNASSIGNED] or count[CopyState.INITIALIZING]:
        status = Health.YELLOW
    else:
        status = Health.GREEN
    members = [node for node in world.nodes.values() if node.up]
    return ObservedHealth(
        status=status,
        nodes=len(members),
        active_shards=count[CopyState.STARTED] + count[CopyState.RELOCATING],
        relocating=count[CopyState.RELOCATING],
        initializing=count[CopyState.INITIALIZING],
        unassigned=count[CopyState.UNASSIGNED],
        pending_tasks=0,
        timed_out=timed_out,
    )


def build_retention_lease(world: SimWorld, copy: SimShardCopy) -> RetentionLease:
    index = world.indices[copy.index]
    docs = max(copy.documents, 1)
    behind = docs if world.now_s < index.leases_renewed_s else 0
    age_s = world.now_s - (index.leases_renewed_s - _LEASE_RENEWAL_S)
    return RetentionLease(copy.index, copy.shard, docs, behind, index.copy_bytes, age_s if age_s >= 0 else None)


def list_shards(world: SimWorld, *, sizes: bool) -> tuple[ShardCopy, ...]:
    if world.recovers_at_s is not None:
        return ()
    return world.routing.observe_copies(world.copies, world.indices, sizes=sizes)


def list_indices(world: SimWorld) -> tuple[ObservedIndex, ...]:
    return tuple(
        ObservedIndex(
            name=index.name,
            created_on=index.created_on,
            created_by=index.created_by,
            primaries=index.primaries,
            replicas=index.replicas,
            closed=index.closed,
            settings=dict(index.settings),
        )
        for index in world.indices.values()
        if world.recovers_at_s is None
    )


def list_nodes(world: SimWorld) -> tuple[ObservedNode, ...]:
    return tuple(_observe_node(world, node) for node in world.nodes.values() if _is_responding(world, node))


def list_unresponsive_nodes(world: SimWorld) -> tuple[UnresponsiveNode, ...]:
    return tuple(
        UnresponsiveNode(node.name, node.node_id, node.ephemeral_id, f"{node.address}:9300")
        for node in world.nodes.values()
        if node.up and not _is_responding(world, node)
    )


def _is_responding(world: SimWorld, node: SimNode) -> bool:
    return node.is_active_member and node.name not in world.ailments.slow


def _observe_node(world: SimWorld, node: SimNode) -> ObservedNode:
    return _build_node_observation(
        (node.name, node.node_id, node.ephemeral_id, node.address),
        ((world.zone_attribute, node.zone), *world.attributes.get(node.name, {}).items()),
        node.engine,
        node.version,
        node.roles,
        started_at_ms=node.started_at_ms,
        disk_bytes=node.disk_bytes,
        used_bytes=world.get_used_bytes(node),
        load_1m=node.load_1m,
        writes=node.writes,
    )


@lru_cache(maxsize=_NODE_CACHE_SIZE)
def _build_node_observation(
    names: tuple[str, str, str, str],
    attributes: tuple[tuple[str, str], ...],
    engine: EngineKind,
    version: Version,
    roles: frozenset[str],
    *,
    started_at_ms: int | None,
    disk_bytes: int,
    used_bytes: int,
    load_1m: float,
    writes: int,
) -> ObservedNode:
    """Build a node observation. It is cached because few nodes of a large cluster change between polls."""
    name, node_id, ephemeral_id, address = names
    return ObservedNode(
        name=name,
        id=node_id,
        ephemeral_id=ephemeral_id,
        address=f"{address}:9300",
        engine=engine,
        version=version,
        roles=roles,
        attributes=dict(attributes),
        plugins=(),
        started_at_ms=started_at_ms,
        disk_total_bytes=disk_bytes,
        disk_available_bytes=max(disk_bytes - used_bytes, 0),
        heap_used_percent=40,
        cpu_percent=5,
        load_1m=load_1m,
        processors=2,
        search_queue=0,
        write_queue=0,
        search_total=0,
        search_time_ms=0,
        write_total=writes,
        write_time_ms=writes,
        rejected_total=0,
    )


def explain_allocation(world: SimWorld, copy: SimShardCopy) -> Explanation:
    """Simulate `_cluster/allocation/explain`, which skips the deciders for a shard copy that is moving."""
    if copy.state in (CopyState.RELOCATING, CopyState.INITIALIZING):
        return Explanation(copy.index, copy.shard, copy.primary, "yes", ())
    against_staying = tuple(find_reasons_to_move(world, copy)) if copy.node is not None else ()
    against_moving: list[Decision] = []
    results: list[str] = []
    for node in world.nodes.values():
        if node.up and node.is_data_node and node.name != copy.node:
            decisions = find_allocation_blockers(world, copy, node)
            against_moving += decisions
            kinds = {decision.verdict for decision in decisions}
            results.append("no" if "NO" in kinds else "throttled" if kinds else "yes")
    result = next((candidate for candidate in ("yes", "throttled") if candidate in results), "no")
    return Explanation(copy.index, copy.shard, copy.primary, result, (*against_staying, *against_moving))


def evaluate_move(world: SimWorld, move: Move) -> MoveVerdict:
    copy = next(
        (candidate for candidate in world.get_shard_copies((move.index, move.shard)) if candidate.node == move.source),
        None,
    )
    target = world.nodes.get(move.target)
    if copy is None:
        decisions = [Decision("move_allocation_command", "NO", f"no such shard on {move.source}", move.target)]
    elif copy.state is not CopyState.STARTED:
        decisions = [Decision("move_allocation_command", "NO", "the shard has not been started", move.target)]
    elif target is None or not target.up:
        decisions = [Decision("move_allocation_command", "NO", "no such node", move.target)]
    else:
        decisions = find_allocation_blockers(world, copy, target)
    return MoveVerdict(
        move, allowed=all(decision.verdict != "NO" for decision in decisions), decisions=tuple(decisions)
    )
