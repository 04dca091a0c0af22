"""The REST API of a simulated cluster."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from shardlift.engine.logins import LoginThrottle
from shardlift.engine.outcomes import ENGINE_TIMEOUT_S, PENDING_FACTOR
from shardlift.engine.protocol import Engine
from shardlift.engine.state_recovery import ClusterStateGuard
from shardlift.errors import EngineError, UnresponsiveMemberError
from shardlift.model import (
    ClusterSettings,
    EngineKind,
    Explanation,
    Health,
    Move,
    MoveVerdict,
    Observation,
    ObservedHealth,
    ObservedNode,
    ObservedRepository,
    ObservedSnapshot,
    Readiness,
    RetentionLease,
    ShardCopy,
    ShardRecovery,
    SnapshotState,
    VotingConfig,
)
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.backups import Mount, find_mounted_indices
from shardlift.model.lifecycle import PolicyStatus
from shardlift.model.observation import Disk, Members
from shardlift.model.repository_storage import RepositoryRoots
from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications
from shardlift.simulator import force_merges, membership, movement, resizing, snapshots
from shardlift.simulator.calls import SimCalls
from shardlift.simulator.indices import SimIndices
from shardlift.simulator.interceptors import Interceptor, NullInterceptor
from shardlift.simulator.ism_api import SimIsmRequester
from shardlift.simulator.observations import (
    build_retention_lease,
    compute_health,
    evaluate_move,
    explain_allocation,
    get_default_settings,
    get_settings,
    get_voting_config,
    has_legacy_discovery,
    list_indices,
    list_nodes,
    list_shards,
    list_unresponsive_nodes,
)
from shardlift.simulator.rest_api import SimRequester, respond, supports_closed_indices
from shardlift.simulator.restore_calls import SimRestores
from shardlift.simulator.world import SimWorld
lazy from shardlift.engine.cluster_objects import RestObjects
lazy from shardlift.engine.ism import RestIsm
lazy from shardlift.engine.lifecycle import fetch_policy_status
lazy from shardlift.engine.snapshot_policies import SLM_POLICIES, parse_slm_repositories

_DISABLED = 500
_NOT_FOUND = 400
_READY = Readiness(deprecations=(), has_legacy_security=False)  # simulated clusters have no templates, files or clients


class _BaseSimEngine(Engine):
    """An engine client that responds from the simulated state.

    Each call goes through `interceptor`. `addresses` holds the node addresses that the caller expects; a node whose
    address has changed does not respond.
    """

    def __init__(
        self,
        world: SimWorld,
        interceptor: Interceptor | None = None,
        addresses: Mapping[str, str] | None = None,
        *,
        logins: LoginThrottle | None = None,
        credentials: str | None = None,
    ) -> None:
        self.logins = logins or LoginThrottle(world.clock.elapsed_s)
        self.clock = world.clock
        self.pending_timeout_s = PENDING_FACTOR * ENGINE_TIMEOUT_S
        self._addresses = addresses or {}
        self._world = world
        self._interceptor = interceptor or NullInterceptor()
        self._calls = SimCalls(world, self._interceptor, self.logins, credentials)
        self.indices = SimIndices(self._calls)
        self.restores = SimRestores(self._calls)
        self.objects = RestObjects(SimRequester(self._calls, "objects"), supports_closed_indices)
        self.ism = RestIsm(SimIsmRequester(self._calls))

    async def observe(
        self,
        *,
        readiness: bool = False,
        backups: bool = False,
        abandoned: tuple[AbandonedHistory, ...] = (),
        verifications: Verifications = NO_VERIFICATIONS,
        periods: UpgradePeriods = (),
    ) -> Observation:
        del backups  # Always included, because they are cheap to simulate.
        async with self._calls.read("observe") as world:
            observation = Observation(
                at=world.clock.now(),
                health=compute_health(world, timed_out=False),
                nodes=list_nodes(world),
                unresponsive=tuple(node.name for node in list_unresponsive_nodes(world)),
                elected_master=world.elected,
                shards=list_shards(world, sizes=True),
                indices=list_indices(world),
                settings=get_settings(world, get_default_settings(world)),
                voting=get_voting_config(world),
                running_snapshots=int(bool(world.snapshotting)),
                snapshotted_indices=None,
                running_operations=tuple(resizing.list_resize_tasks(world)),
                merging_nodes=force_merges.find_merging_nodes(world),
                dangling=world.dangling,
                active_features=frozenset(world.jobs - world.upgrade_modes),
                readiness=_READY if readiness else None,
            )
            if not observation.nodes:
                raise UnresponsiveMemberError(observation.unresponsive)
            marks = SnapshotMarks(abandoned, verifications).with_observed_versions(observation, periods)
            return snapshots.add_backup_status(world, observation, marks)

    async def fetch_members(self) -> Members:
        async with self._calls.read("nodes") as world:
            return Members(list_nodes(world), list_unresponsive_nodes(world))

    async def fetch_nodes_with_load(self) -> tuple[ObservedNode, ...]:
        async with self._calls.read("nodes_with_load") as world:
            return list_nodes(world)

    async def fetch_node_locations(self) -> Mapping[str, tuple[str, int, Mapping[str, str]]]:
        async with self._calls.read("places") as world:
            return {node.name: (f"{node.address}:9200", node.pid or 0, {}) for node in world.nodes.values() if node.up}

    async def fetch_elected_master(self) -> str | None:
        async with self._calls.read("elected", master=False) as world:
            return world.elected

    async def is_reachable(self, node: str) -> bool:
        try:
            await self._interceptor.before_call("answers", node, effect=False)
            self._world.advance()
            simulated = self._world.nodes[node]
            responds = (
                (simulated.serving or (simulated.stray and simulated.booted))
                and simulated.pid is not None
                and not simulated.hung
            )
            ailments = self._world.ailments
            responds = (responds and node not in ailments.slow) or ailments.is_rejecting_all_logins(simulated)
            responds = responds and self._addresses.get(node, simulated.address) == simulated.address
            await self._calls.finish("answers", node, effect=False)
        except EngineError:
            return False  # The protocol does not allow this method to raise.
        return responds

    async def is_security_starting(self, member: ObservedNode) -> bool:
        return member.name in self._world.ailments.security_starting

    async def is_listening(self, node: str) -> bool:
        return await self.is_reachable(node) or self._world.nodes[node].is_responsive

    async def send_test_search(self, node: str, index: str) -> None:
        if not await self.is_reachable(node):
            raise EngineError(f"{node} does not answer a search in {index}")

    async def is_snapshot_running(self) -> bool:
        async with self._calls.read("snapshot_runs") as world:
            return bool(world.snapshotting)

    async def is_in_other_cluster(self, node: str) -> bool:
        try:
            await self._interceptor.before_call("is_stray", "", effect=False)
            self._world.advance()
            stray = self._world.nodes[node].stray and self._world.nodes[node].is_responsive
            await self._calls.finish("is_stray", "", effect=False)
        except EngineError:
            return False  # The protocol does not allow this method to raise.
        return stray

    async def fetch_health(
        self, *, wait_stable: bool = False, wait_status: Health | None = None, wait_nodes: int = 0, timeout_s: float = 0
    ) -> ObservedHealth:
        """Return the cluster health, waiting up to `timeout_s` seconds for the requested conditions."""
        await self._interceptor.before_call("health", "", effect=False)
        clock = self._world.clock
        until_s = self._world.clock.elapsed_s() + timeout_s
        while True:  # Bounded by the timeout.
            world = self._calls.require_available_cluster()
            health = compute_health(world, timed_out=False)
            unmet = (wait_stable and not health.is_stable) or wait_status not in {None, health.status}
            unmet = unmet or health.nodes < wait_nodes
            left_s = until_s - clock.elapsed_s()
            if not unmet or left_s <= 0:
                break
            upcoming = world.get_next_event_time_s()
            pause_s = left_s if upcoming is None else min(left_s, upcoming - clock.elapsed_s())
            await clock.sleep(max(pause_s, 0.001))
        await self._calls.finish("health", "", effect=False)
        return compute_health(self._world, timed_out=unmet and timeout_s > 0)

    async def fetch_dangling_indices(self, nodes: tuple[ObservedNode, ...]) -> tuple[str, ...] | None:
        del nodes
        async with self._calls.read("dangling") as world:
            return world.dangling

    async def fetch_shards(self) -> tuple[ShardCopy, ...]:
        async with self._calls.read("shards") as world:
            return list_shards(world, sizes=False)

    async def fetch_shards_on_node(self, node: str) -> tuple[ShardCopy, ...]:
        async with self._calls.read("node_shards", node) as world:
            shards = list_shards(world, sizes=False)
        held = {copy.index for copy in shards if copy.node == node}
        return tuple(copy for copy in shards if copy.index in held)

    async def fetch_settings(self, *, defaults: bool = False) -> ClusterSettings:
        async with self._calls.read("settings") as world:
            known = get_default_settings(world) if defaults else {}
            return get_settings(world, known)

    async def fetch_node_setting(self, key: str) -> Mapping[str, str | None]:
        async with self._calls.read("configured") as world:
            return {member.name: world.configured.get(key) for member in list_nodes(world)}

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        await self._calls.change(
            "put_setting", f"{layer} {key}={value}", lambda world: world.put_cluster_setting(layer, key, value)
        )

    async def remove_archived_settings(self) -> None:
        def apply(world: SimWorld) -> None:
            for layer in ("persistent", "transient"):
                world.put_cluster_setting(layer, "archived.*", None)

        await self._calls.change("put_setting", "archived.*=None", apply)

    async def fetch_voting_config(self) -> VotingConfig | None:
        async with self._calls.read("voting") as world:
            return get_voting_config(world)

    async def exclude_from_voting(self, node: str) -> bool:
        if has_legacy_discovery(self._calls.require_available_cluster()):  # there is no such request
            return False
        await self._calls.change("exclude_from_voting", node, lambda world: membership.exclude_from_voting(world, node))
        return True

    async def clear_voting_exclusions(self) -> None:
        await self._calls.change("clear_voting_exclusions", "", membership.clear_exclusions)

    async def fetch_policy_status(self, engine: EngineKind, expected: Collection[str] = ()) -> PolicyStatus:
        kind = engine if self._world.surroundings.ism_policies else EngineKind.ELASTICSEARCH  # any cluster can run ILM
        return await fetch_policy_status(SimRequester(self._calls, "policies"), kind, expected, self.clock.now())

    async def fetch_active_features(self) -> frozenset[str]:
        async with self._calls.read("jobs") as world:
            return frozenset(world.jobs - world.upgrade_modes)

    async def set_upgrade_mode(self, feature: str, *, enabled: bool) -> None:
        await self._calls.change(
            "set_upgrade_mode",
            f"{feature}={enabled}",
            lambda world: (world.upgrade_modes.add if enabled else world.upgrade_modes.discard)(feature),
        )

    async def explain_allocation(self, copy: ShardCopy) -> Explanation:
        async with self._calls.read("explain", f"{copy.index}[{copy.shard}]") as world:
            known = next(
                (candidate for candidate in world.get_shard_copies(copy.group) if candidate.node == copy.node), None
            )
            if known is None:
                raise EngineError(f"explain: no copy of {copy.index}[{copy.shard}] on {copy.node}", status=_NOT_FOUND)
            return explain_allocation(world, known)

    async def retry_failed_allocations(self) -> None:
        """Do nothing: simulated shard allocations never fail."""
        await self._calls.change("retry_failed", "", lambda _world: None)

    async def validate_moves(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        async with self._calls.read("try_moves") as world:
            return tuple(evaluate_move(world, move) for move in moves)

    async def move_shards(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        def apply(world: SimWorld) -> tuple[MoveVerdict, ...]:
            verdicts = tuple(evaluate_move(world, move) for move in moves)
            for verdict in verdicts:
                if verdict.allowed:
                    movement.start_manual_move(world, verdict.move)
            return verdicts

        return await self._calls.change("move", "", apply)

    async def cancel_moves(self, moves: tuple[Move, ...]) -> None:
        await self._calls.change("cancel_move", "", lambda world: movement.cancel_recoveries(world, moves))

    async def flush(self) -> None:
        await self._calls.change("flush", "", lambda _world: None)

    async def fetch_retention_leases(self, node: str) -> tuple[RetentionLease, ...]:
        async with self._calls.read("retained", node, master=False) as world:
            return tuple(
                build_retention_lease(world, copy)
                for copy in world.list_node_copies(node)
                if len(world.get_shard_copies(copy.group)) > 1
            )

    async def count_in_flight_requests(self, node: str) -> int | None:
        self._world.advance()
        return self._world.requests.get(node, 0) if self._world.nodes[node].is_active_member else None

    async def fetch_active_recoveries(self) -> tuple[ShardRecovery, ...]:
        return tuple(recovery for recovery in await self.fetch_recoveries() if not recovery.done)

    async def fetch_recoveries_on_node(self, node: str) -> tuple[ShardRecovery, ...]:
        held = {copy.index for copy in await self.fetch_shards_on_node(node)}
        return tuple(recovery for recovery in await self.fetch_recoveries() if recovery.index in held)

    async def fetch_recoveries(self) -> tuple[ShardRecovery, ...]:
        async with self._calls.read("recoveries") as world:
            return tuple(
                ShardRecovery(
                    index=move.copy.index,
                    shard=move.copy.shard,
                    source=move.source,
                    target=move.target,
                    started_at_ms=move.started_at_ms,
                    bytes=movement.get_received_bytes(world, move),
                    done=move.done,
                )
                for move in (*world.recovered, *world.moves)
            )

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        """Do nothing: a simulated cluster always has one repository."""
        del settings
        await self._calls.change("add_repository", name, lambda _world: None)

    async def fetch_repository_definitions(self) -> Mapping[str, Mapping[str, object]]:
        async with self._calls.read("repository_definitions") as world:
            return snapshots.get_repository_definitions(world)

    async def reregister_repository(self, name: str, definition: Mapping[str, object]) -> None:
        await self._calls.change(
            "register_again", name, lambda world: snapshots.register_repository(world, name, definition)
        )

    async def verify_repository(self, name: str) -> str:
        async with self._calls.read("verify_repository", name) as world:  # Not a change: test files are removed again.
            return snapshots.verify_repository(world)

    async def list_repositories(self) -> tuple[ObservedRepository, ...]:
        async with self._calls.read("repositories") as world:
            return snapshots.list_repositories(world)

    async def list_snapshots(
        self, repository: str, detailed: Collection[str] | None = None
    ) -> tuple[ObservedSnapshot, ...]:
        async with self._calls.read("snapshots") as world:
            return snapshots.list_snapshots(_require_repository_enabled(world), repository, detailed)

    async def add_snapshot_details(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]:
        names = {snapshot.name for snapshot in listed}
        found = await self.fetch_snapshots(listed[0].repository, names, indices=False) if listed else {}
        return [found.get(snapshot.name) or replace(snapshot, state=SnapshotState.FAILED) for snapshot in listed]

    async def add_snapshot_indices(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]:
        found = await self.fetch_snapshots(listed[0].repository, {entry.name for entry in listed}) if listed else {}
        return [replace(entry, indices=found[entry.name].indices) for entry in listed if entry.name in found]

    async def fetch_snapshots(
        self, repository: str, names: Collection[str], *, indices: bool = True
    ) -> dict[str, ObservedSnapshot]:
        async with self._calls.read("snapshots") as world:
            return snapshots.fetch_snapshots(_require_repository_enabled(world), repository, names, indices=indices)

    async def list_running_snapshots(self) -> tuple[RunningSnapshot, ...]:
        async with self._calls.read("snapshot_runs") as world:
            return snapshots.list_running_snapshots(world)

    async def list_policy_repositories(self) -> Mapping[str, bool]:
        return parse_slm_repositories(respond(self._world, SLM_POLICIES))

    async def fetch_repository_roots(self) -> Mapping[str, RepositoryRoots]:
        async with self._calls.read("repository_roots") as world:
            return {member.name: RepositoryRoots("/", ("/",)) for member in list_nodes(world)}

    async def fetch_data_disks(self) -> Mapping[str, tuple[Disk, ...]]:
        async with self._calls.read("data_disks") as world:
            nodes = (node for node in world.nodes.values() if node.up)
            return {
                node.name: (Disk(node.disk_bytes, max(node.disk_bytes - world.get_used_bytes(node), 0)),)
                for node in nodes
            }

    async def require_readable_snapshot(self, repository: str, name: str) -> None:
        if not await self.fetch_snapshots(repository, [name]):
            raise EngineError(f"snapshot_missing_exception: [{repository}:{name}] is missing", status=404)

    async def clean_up_repository(self, repository: str) -> None:
        """Do nothing: the deletion of a simulated snapshot leaves no files."""

    async def list_mounted_indices(self) -> tuple[Mount, ...]:
        async with self._calls.read("mounts") as world:
            return find_mounted_indices({name: index.settings for name, index in world.indices.items()})

    async def take_snapshot(
        self, repository: str, name: str, indices: str, *, partial: bool = False, temporary_settings: str = ""
    ) -> None:
        await self._calls.change(
            "take_snapshot",
            f"{repository}/{name}",
            lambda world: snapshots.start_snapshot(
                _require_repository_enabled(world),
                name,
                indices,
                may_be_empty=partial,
                temporary_settings=temporary_settings,
            ),
        )

    async def delete_snapshot(self, repository: str, name: str) -> None:
        await self._calls.change(
            "delete_snapshot",
            f"{repository}/{name}",
            lambda world: snapshots.delete_snapshot(_require_repository_enabled(world), name),
        )

    async def close(self) -> None:
        return None


class SimEngine(ClusterStateGuard, _BaseSimEngine):
    """The client for simulated clusters."""


def _require_repository_enabled(world: SimWorld) -> SimWorld:
    """Return the simulated cluster, or raise EngineError if its snapshot repository is disabled."""
    if world.repository_disabled:
        reason = "the contents of the repository do not match its expected state; it has been disabled"
        raise EngineError(f"repository_exception: {reason}", status=_DISABLED)
    return world
