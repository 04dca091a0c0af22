"""The REST API of a simulated cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from functools import lru_cache

from shardlift.engine.protocol import Engine
from shardlift.engine.state_recovery import RecoveryGuard
from shardlift.errors import EngineError
from shardlift.model import (
    ClusterSettings,
    CopyState,
    Decision,
    EngineKind,
    Explanation,
    Health,
    HealthSeen,
    IndexSeen,
    Move,
    MoveVerdict,
    NodeSeen,
    Observation,
    Readiness,
    Recovery,
    RepositorySeen,
    RetainedCopy,
    ShardCopy,
    SnapshotSeen,
    Version,
    VotingSeen,
)
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.backups import Mount, mounts
from shardlift.model.verification import NO_VERIFICATIONS, Verifications
from shardlift.simulator import membership, movement, snapshots
from shardlift.simulator.deciders import may_remain, verdicts
from shardlift.simulator.indices import SimIndices
from shardlift.simulator.interceptors import Interceptor, NoInterceptor
from shardlift.simulator.object_calls import SimObjects
from shardlift.simulator.parts import Copy, SimNode
from shardlift.simulator.restore_calls import SimRestores
from shardlift.simulator.settings import DEFAULT_RATE
from shardlift.simulator.world import World

_NO_MASTER = 503
_DISABLED = 500
_NOT_FOUND = 400
_CALL_S = 0.01
_FIRST_VOTING = 7
_LEASES_RENEWED_S = 30.0
_MEMBERS_KEPT = 4096
_READY = Readiness(deprecations=(), old_security=False)  # simulated clusters have no templates, files or clients
_BLOCKED_READS = frozenset({"repositories", "repository_definitions", "snapshots", "snapshot_runs", "recoveries"})
_WATERMARKS = {"low": "85%", "high": "90%", "flood_stage": "95%"}


class _Responses(Engine):
    """An engine client that responds from the simulated state.

    Each call goes through `interceptor`, and sleeps for `_CALL_S` after doing its work. `addresses` holds the node
    addresses that the caller expects; a node whose address has changed does not respond.
    """

    def __init__(
        self, world: World, interceptor: Interceptor | None = None, addresses: Mapping[str, str] | None = None
    ) -> None:
        self._addresses = addresses or {}
        self._world = world
        self._interceptor = interceptor or NoInterceptor()
        self.indices = SimIndices(self._call)
        self.restores = SimRestores(self._call)
        self.objects = SimObjects(self._call)

    async def observe(
        self,
        *,
        readiness: bool = False,
        backups: bool = False,
        abandoned: tuple[AbandonedHistory, ...] = (),
        verifications: Verifications = NO_VERIFICATIONS,
    ) -> Observation:
        del backups  # Always included, because they are cheap to simulate.
        async with self._call("observe") as world:
            seen = Observation(
                at=world.clock.now(),
                health=_health(world, timed_out=False),
                nodes=_members(world),
                elected=world.elected,
                shards=_shards(world, sizes=True),
                indices=_indices(world),
                settings=_settings(world, _defaults(world)),
                voting=_voting(world),
                running_snapshots=int(bool(world.snapshotting)),
                snapshotted=None,
                running_work=(),
                dangling=(),
                jobs=frozenset(world.jobs - world.upgrade_modes),
                readiness=_READY if readiness else None,
            )
            return snapshots.observed(world, seen, abandoned, verifications)

    async def nodes(self) -> tuple[NodeSeen, ...]:
        async with self._call("nodes") as world:
            return _members(world)

    async def nodes_with_load(self) -> tuple[NodeSeen, ...]:
        async with self._call("nodes_with_load") as world:
            return _members(world)

    async def places(self) -> Mapping[str, tuple[str, int, Mapping[str, str]]]:
        async with self._call("places") as world:
            return {node.name: (f"{node.address}:9200", node.pid or 0, {}) for node in world.nodes.values() if node.up}

    async def elected(self) -> str | None:
        async with self._call("elected", master=False) as world:
            return world.elected

    async def answers(self, node: str) -> bool:
        try:
            await self._interceptor.before("answers", node, effect=False)
            self._world.advance()
            known = self._world.nodes[node]
            answer = (known.serving or (known.stray and known.booted)) and known.pid is not None and not known.hung
            answer = answer and self._addresses.get(node, known.address) == known.address
            await self._done("answers", node, effect=False)
        except EngineError:
            return False  # The protocol does not allow this method to raise.
        return answer

    async def search_through(self, node: str, index: str) -> None:
        if not await self.answers(node):
            raise EngineError(f"{node} does not answer a search in {index}")

    async def snapshot_runs(self) -> bool:
        async with self._call("snapshot_runs") as world:
            return bool(world.snapshotting)

    async def is_stray(self, node: str) -> bool:
        try:
            await self._interceptor.before("is_stray", "", effect=False)
            self._world.advance()
            stray = self._world.nodes[node].stray and self._world.nodes[node].awake
            await self._done("is_stray", "", effect=False)
        except EngineError:
            return False  # The protocol does not allow this method to raise.
        return stray

    async def health(
        self, *, wait_stable: bool = False, wait_status: Health | None = None, wait_nodes: int = 0, timeout_s: float = 0
    ) -> HealthSeen:
        """Return the cluster health, waiting up to `timeout_s` seconds for the requested conditions."""
        await self._interceptor.before("health", "", effect=False)
        clock, until_s = self._world.clock, self._world.clock.elapsed_s() + timeout_s
        while True:  # Bounded by the timeout.
            world = self._answering()
            health = _health(world, timed_out=False)
            wants = (wait_stable and not health.stable) or wait_status not in {None, health.status}
            wants = wants or health.nodes < wait_nodes
            left_s = until_s - clock.elapsed_s()
            if not wants or left_s <= 0:
                break
            upcoming = world.next_event_s()
            pause_s = left_s if upcoming is None else min(left_s, upcoming - clock.elapsed_s())
            await clock.sleep(max(pause_s, 0.001))
        await self._done("health", "", effect=False)
        return _health(self._world, timed_out=wants and timeout_s > 0)

    async def shards(self) -> tuple[ShardCopy, ...]:
        async with self._call("shards") as world:
            return _shards(world, sizes=False)

    async def settings(self, *, defaults: bool = False) -> ClusterSettings:
        async with self._call("settings") as world:
            known = _defaults(world) if defaults else {}
            return _settings(world, known)

    async def configured(self, key: str) -> Mapping[str, str | None]:
        async with self._call("configured") as world:
            return {member.name: world.configured.get(key) for member in _members(world)}

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        async with self._call("put_setting", f"{layer} {key}={value}", effect=True) as world:
            world.put_cluster_setting(layer, key, value)

    async def remove_archived_settings(self) -> None:
        async with self._call("put_setting", "archived.*=None", effect=True) as world:
            for layer in ("persistent", "transient"):
                world.put_cluster_setting(layer, "archived.*", None)

    async def voting(self) -> VotingSeen | None:
        async with self._call("voting") as world:
            return _voting(world)

    async def exclude_from_voting(self, node: str) -> bool:
        async with self._call("exclude_from_voting", node, effect=True) as world:
            if _before_voting(world):
                return False
            membership.exclude_from_voting(world, node)
            return True

    async def clear_voting_exclusions(self) -> None:
        async with self._call("clear_voting_exclusions", effect=True) as world:
            membership.clear_exclusions(world)

    async def jobs(self) -> frozenset[str]:
        async with self._call("jobs") as world:
            return frozenset(world.jobs - world.upgrade_modes)

    async def set_upgrade_mode(self, feature: str, *, on: bool) -> None:
        async with self._call("set_upgrade_mode", f"{feature}={on}", effect=True) as world:
            (world.upgrade_modes.add if on else world.upgrade_modes.discard)(feature)

    async def explain(self, copy: ShardCopy) -> Explanation:
        async with self._call("explain", f"{copy.index}[{copy.shard}]") as world:
            known = next((one for one in world.group(copy.group) if one.node == copy.node), None)
            if known is None:
                raise EngineError(f"explain: no copy of {copy.index}[{copy.shard}] on {copy.node}", status=_NOT_FOUND)
            return _explained(world, known)

    async def retry_failed(self) -> None:
        async with self._call("retry_failed", effect=True):
            """Do nothing: simulated shard allocations never fail."""

    async def try_moves(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        async with self._call("try_moves") as world:
            return tuple(_tried(world, move) for move in moves)

    async def move(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        async with self._call("move", effect=True) as world:
            verdicts = tuple(_tried(world, move) for move in moves)
            for verdict in verdicts:
                if verdict.allowed:
                    movement.begin_move(world, verdict.move)
            return verdicts

    async def flush(self) -> None:
        async with self._call("flush", effect=True):
            return

    async def retained(self, node: str) -> tuple[RetainedCopy, ...]:
        async with self._call("retained", node, master=False) as world:
            return tuple(_retained(world, copy) for copy in world.copies_on(node) if len(world.group(copy.group)) > 1)

    async def in_flight(self, node: str) -> int | None:
        self._world.advance()
        return self._world.requests.get(node, 0) if self._world.nodes[node].working else None

    async def recoveries(self) -> tuple[Recovery, ...]:
        async with self._call("recoveries") as world:
            return tuple(
                Recovery(
                    index=move.copy.index,
                    shard=move.copy.shard,
                    source=move.source,
                    target=move.target,
                    started_at_ms=move.started_at_ms,
                    bytes=movement.received_bytes(world, move),
                    done=move.done,
                )
                for move in (*world.recovered, *world.moves)
            )

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        """Do nothing: a simulated cluster always has one repository."""
        del settings
        async with self._call("add_repository", name, effect=True):
            return

    async def repository_definitions(self) -> Mapping[str, Mapping[str, object]]:
        async with self._call("repository_definitions") as world:
            return snapshots.definitions(world)

    async def register_again(self, name: str, definition: Mapping[str, object]) -> None:
        async with self._call("register_again", name, effect=True) as world:
            snapshots.register(world, name, definition)

    async def verify_repository(self, name: str) -> str:
        async with self._call("verify_repository", name) as world:  # Not a change: test files are removed again.
            return snapshots.verify(world)

    async def repositories(self) -> tuple[RepositorySeen, ...]:
        async with self._call("repositories") as world:
            return snapshots.REPOSITORY, *snapshots.archives(world)

    async def snapshots(self, repository: str, detailed: Collection[str] | None = None) -> tuple[SnapshotSeen, ...]:
        async with self._call("snapshots") as world:
            return snapshots.listed(_with_repository(world), repository, detailed)

    async def mounts(self) -> tuple[Mount, ...]:
        async with self._call("mounts") as world:
            return mounts({name: index.settings for name, index in world.indices.items()})

    async def take_snapshot(self, repository: str, name: str, indices: str, *, partial: bool = False) -> None:
        async with self._call("take_snapshot", f"{repository}/{name}", effect=True) as world:
            snapshots.begin(_with_repository(world), name, indices, may_be_empty=partial)

    async def delete_snapshot(self, repository: str, name: str) -> None:
        async with self._call("delete_snapshot", f"{repository}/{name}", effect=True) as world:
            snapshots.delete(_with_repository(world), name)

    async def close(self) -> None:
        return None

    @asynccontextmanager
    async def _call(
        self, call: str, where: str = "", *, effect: bool = False, master: bool = True
    ) -> AsyncIterator[World]:
        await self._interceptor.before(call, where, effect=effect)
        if (effect or call in _BLOCKED_READS) and self._answering(master=master).recovers_at_s is not None:
            raise EngineError(
                "blocked by: [SERVICE_UNAVAILABLE/1/state not recovered / initialized]", status=_NO_MASTER
            )
        if effect:
            with self._world.changing():
                yield self._answering(master=master)
        else:
            yield self._answering(master=master)
        await self._done(call, where, effect=effect)

    async def _done(self, call: str, where: str, *, effect: bool) -> None:
        # Sleep only after the work, so that no time passes between the caller's lease check and the change.
        await self._interceptor.after(call, where, effect=effect)
        await self._world.clock.sleep(_CALL_S)

    def _answering(self, *, master: bool = True) -> World:
        world = self._world
        world.advance()
        if not any(node.serving and node.working for node in world.nodes.values()):
            raise EngineError("no node answers")
        if master and (world.elected is None or not world.nodes[world.elected].working):
            raise EngineError("no elected master", status=_NO_MASTER)
        return world


class SimEngine(RecoveryGuard, _Responses):
    """The client for simulated clusters."""


def _with_repository(world: World) -> World:
    """Return the simulated cluster, or raise EngineError if its snapshot repository is disabled."""
    if world.repository_disabled:
        reason = "the contents of the repository do not match its expected state; it has been disabled"
        raise EngineError(f"repository_exception: {reason}", status=_DISABLED)
    return world


def _before_voting(world: World) -> bool:
    """Return whether any node runs Elasticsearch 6, which has no voting configuration."""
    return any(
        node.up and node.engine is EngineKind.ELASTICSEARCH and node.version.major < _FIRST_VOTING
        for node in world.nodes.values()
    )


def _voting(world: World) -> VotingSeen | None:
    return None if _before_voting(world) else VotingSeen(frozenset(world.voters), frozenset(world.voting_excluded))


def _defaults(world: World) -> dict[str, str]:
    watermarks = {f"cluster.routing.allocation.disk.watermark.{key}": value for key, value in _WATERMARKS.items()}
    known = {**watermarks, "indices.recovery.max_bytes_per_sec": DEFAULT_RATE, **world.configured}
    # Like the real engines, omit defaults that are overridden through the API.
    return {key: value for key, value in known.items() if key not in world.persistent and key not in world.transient}


def _settings(world: World, defaults: Mapping[str, str]) -> ClusterSettings:
    if world.recovers_at_s is not None:
        return ClusterSettings({}, {}, defaults)
    return ClusterSettings(dict(world.persistent), dict(world.transient), defaults)


def _health(world: World, *, timed_out: bool) -> HealthSeen:
    hidden = world.recovers_at_s is not None
    count = {state: 0 if hidden else world.routing.count(state) for state in CopyState}
    if hidden or any(copy.primary for copy in world.routing.unassigned()):
        status = Health.RED
    elif count[CopyState.UNASSIGNED] or count[CopyState.INITIALIZING]:
        status = Health.YELLOW
    else:
        status = Health.GREEN
    members = [node for node in world.nodes.values() if node.up]
    return HealthSeen(
        status=status,
        nodes=len(members),
        active_shards=count[CopyState.STARTED] + count[CopyState.RELOCATING],
        relocating=count[CopyState.RELOCATING],
        initializing=count[CopyState.INITIALIZING],
        unassigned=count[CopyState.UNASSIGNED],
        pending_tasks=0,
        timed_out=timed_out,
    )


def _retained(world: World, copy: Copy) -> RetainedCopy:
    index, docs = world.indices[copy.index], max(copy.documents, 1)
    behind = docs if world.now_s < index.leases_renewed_s else 0
    age_s = world.now_s - (index.leases_renewed_s - _LEASES_RENEWED_S)
    return RetainedCopy(copy.index, copy.shard, docs, behind, index.copy_bytes, age_s if age_s >= 0 else None)


def _shards(world: World, *, sizes: bool) -> tuple[ShardCopy, ...]:
    if world.recovers_at_s is not None:
        return ()
    return world.routing.observed(world.copies, world.indices, sizes=sizes)


def _indices(world: World) -> tuple[IndexSeen, ...]:
    return tuple(
        IndexSeen(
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


def _members(world: World) -> tuple[NodeSeen, ...]:
    return tuple(_member(world, node) for node in world.nodes.values() if node.up and node.pid is not None)


def _member(world: World, node: SimNode) -> NodeSeen:
    return _seen(
        (node.name, node.node_id, node.ephemeral_id, node.address),
        ((world.zone_attribute, node.zone), *world.attributes.get(node.name, {}).items()),
        node.engine,
        node.version,
        node.roles,
        started_at_ms=node.started_at_ms,
        disk_bytes=node.disk_bytes,
        used_bytes=world.used_bytes(node),
        load_1m=node.load_1m,
        writes=node.writes,
    )


@lru_cache(maxsize=_MEMBERS_KEPT)
def _seen(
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
) -> NodeSeen:
    """Build a node observation. It is cached because few nodes of a large cluster change between polls."""
    name, node_id, ephemeral_id, address = names
    return NodeSeen(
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


def _explained(world: World, copy: Copy) -> Explanation:
    """Simulate `_cluster/allocation/explain`, which skips the deciders for a shard copy that is moving."""
    if copy.state in (CopyState.RELOCATING, CopyState.INITIALIZING):
        return Explanation(copy.index, copy.shard, copy.primary, "yes", ())
    against_staying = tuple(may_remain(world, copy)) if copy.node is not None else ()
    against_moving: list[Decision] = []
    answers: list[str] = []
    for node in world.nodes.values():
        if node.up and node.holds_data and node.name != copy.node:
            here = verdicts(world, copy, node)
            against_moving += here
            kinds = {one.verdict for one in here}
            answers.append("no" if "NO" in kinds else "throttled" if kinds else "yes")
    answer = next((one for one in ("yes", "throttled") if one in answers), "no")
    return Explanation(copy.index, copy.shard, copy.primary, answer, (*against_staying, *against_moving))


def _tried(world: World, move: Move) -> MoveVerdict:
    copy = next((one for one in world.group((move.index, move.shard)) if one.node == move.source), None)
    target = world.nodes.get(move.target)
    if copy is None:
        decisions = [Decision("move_allocation_command", "NO", f"no such shard on {move.source}", move.target)]
    elif target is None or not target.up:
        decisions = [Decision("move_allocation_command", "NO", "no such node", move.target)]
    else:
        decisions = verdicts(world, copy, target)
    return MoveVerdict(move, allowed=all(one.verdict != "NO" for one in decisions), decisions=tuple(decisions))
