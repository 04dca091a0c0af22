"""The driver for simulated hosts.

Each change to a host is recorded in `SimWorld.effects`. A repeated call that changes nothing is not recorded.
"""

# ruff: noqa: ARG002  # the protocol names the arguments

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager

from shardlift.errors import DriverError
from shardlift.hosts.guards import deliver_stop
from shardlift.hosts.protocol import (
    Backup,
    ConfigRestoreResult,
    EngineProcess,
    HostUnreachableError,
    MachineDriver,
    Provisioner,
    RollbackDriver,
    StopResult,
)
from shardlift.model import Image, NewHost, Node, ObservedPlugin, Rehearsal, Version
from shardlift.model.repository_storage import Place
from shardlift.processes.subprocesses import ProgramResult
from shardlift.simulator import data_dirs, membership, snapshots
from shardlift.simulator.builder import build_extra_node
from shardlift.simulator.entities import (
    SavedDataDirectory,
    SimDataDirectory,
    SimNode,
    SimRollbackData,
    make_data_transfer_key,
)
from shardlift.simulator.interceptors import Interceptor, NullInterceptor
from shardlift.simulator.state import SNAPSHOT_DIRECTORY
from shardlift.simulator.world import SimWorld

_STOP_S = 0.3
_RETRY_S = 60.0
_SCRIPT_S = 5.0
_REBOOT_S = 40.0
_DISK_FULL_RATIO = 0.96  # Just below the level that `SimWorld.fill_disk` produces.


class SimDriver(MachineDriver, Provisioner, RollbackDriver):
    """The host driver for a single simulated cluster."""

    prepares_at_once = True

    def __init__(self, world: SimWorld, interceptor: Interceptor | None = None) -> None:
        self._world = world
        self._interceptor = interceptor or NullInterceptor()
        self._ready: set[str] = set()

    async def prepare_image(self, image: Image) -> None:
        self._ready.add(image.id)

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        return image.id in self._ready

    async def allocate_endpoints(self, count: int, taken: frozenset[str]) -> tuple[tuple[str, int, int], ...]:
        free = (f"127.77.0.{last}" for last in range(2, 255) if f"127.77.0.{last}" not in taken)
        return tuple((next(free), 9200, 9300) for _ in range(count))

    async def create_node(
        self,
        node: Node,
        image: Image,
        *,
        seeds: tuple[Node, ...],
        heap_mib: int,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        world = self._get_world(node)
        world.advance()
        simulated = world.nodes.get(node.name)
        if simulated is None:
            if node.name in {seed.name for seed in seeds} or not world.nodes:
                raise DriverError(f"the simulated cluster has no node {node.name}")
            simulated = build_extra_node(world, node, image)
            async with self._simulate_host_change("create", node):
                world.nodes[node.name] = simulated
                world.attributes[node.name] = {
                    name: value for name, value in (attributes or {}).items() if name != world.zone_attribute
                }
        elif not simulated.extra:
            simulated.image_id = image.id

    async def inspect_directories(self, node: Node, paths: Sequence[str]) -> Mapping[str, Place]:
        world = self._get_world(node)
        world.advance()
        places = {path: snapshots.inspect_repository(world, self._get_sim_node(node), path) for path in paths}
        return {path: place for path, place in places.items() if place is not None}

    async def find_process(self, node: Node) -> EngineProcess | None:
        world = self._get_world(node)
        world.advance()
        pid = self._get_sim_node(node).pid if node.name in world.nodes else None
        return None if pid is None else EngineProcess(pid, float(pid))

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> EngineProcess:
        simulated = self._get_sim_node(node)
        if simulated.pid is None:
            async with self._simulate_host_change("start", node):
                simulated.address = node.address
                self._get_world(node).start(simulated)
        return EngineProcess(simulated.pid or 1, float(simulated.pid or 1))

    async def stop(self, node: Node, *, timeout_s: float) -> StopResult:
        """Stop the node's process. A hung process ignores SIGTERM and is killed after `timeout_s`."""
        world = self._get_world(node)

        async def is_running() -> bool:
            return self._get_sim_node(node).pid is not None

        async def send(_limit_s: float) -> StopResult:
            await self._interceptor.before_call("host.connect", node.name, effect=False)
            simulated = self._get_sim_node(node)
            if simulated.pid is None:
                return StopResult(already_done=True, killed=False, took_s=0)
            hung = simulated.hung
            async with self._simulate_host_change("stop", node):
                world.stop(simulated)
            return StopResult(already_done=False, killed=hung, took_s=timeout_s if hung else _STOP_S)

        result = await deliver_stop(is_running, send, retry_s=_RETRY_S, clock=world.clock)
        if result.took_s:
            await world.clock.sleep(result.took_s)
        return result

    async def back_up_config(self, node: Node, *, task_id: str) -> Backup:
        simulated = self._get_sim_node(node)
        if task_id not in simulated.backups:
            async with self._simulate_host_change("backup", node):
                simulated.backups.add(task_id)
        return Backup(digest="0" * 64, files=("opensearch.yml",), plugins=())

    async def fetch_image_id(self, node: Node) -> str | None:
        return self._get_sim_node(node).image_id

    async def fetch_installed_version(self, node: Node) -> Version | None:
        return self._get_sim_node(node).version

    async def switch_image(self, node: Node, image: Image, *, task_id: str, fresh_data: bool) -> bool:
        simulated = self._require_stopped_node(node)
        changed = False
        if fresh_data and task_id not in simulated.set_aside:
            async with self._simulate_host_change("set aside", node):
                simulated.set_aside[task_id], simulated.disk = simulated.disk, {}
                simulated.node_id, simulated.folder = (
                    f"id-new-{self._get_world(node).allocate_sequence_number()}",
                    SimDataDirectory(),
                )
            changed = True
        if simulated.image_id != image.id:
            async with self._simulate_host_change("switch", node):
                simulated.image_id, simulated.engine, simulated.version = image.id, image.engine, image.version
                snapshots.recreate_container(self._get_world(node), simulated)
            changed = True
        return changed

    async def transfer_data(self, source: Node, target: Node, *, task_id: str) -> bool:
        simulated_source = self._get_sim_node(source)
        simulated = self._get_sim_node(target)
        if simulated_source.pid is not None or simulated.pid is not None:
            raise DriverError(f"{source.name} or {target.name} is running")
        if task_id in simulated.taken_over:
            return False
        if simulated.disk and task_id not in simulated.set_aside:
            raise DriverError(f"the data directory of {target.name} is not empty")
        async with self._simulate_host_change("hand over", target):
            if simulated.disk:
                simulated.set_aside[make_data_transfer_key(task_id)] = simulated.disk
            simulated.disk, simulated_source.disk = simulated_source.disk, {}
            simulated.folder, simulated_source.folder = simulated_source.folder, SimDataDirectory()
            new_id = f"id-new-{self._get_world(target).allocate_sequence_number()}"
            simulated.node_id, simulated_source.node_id = simulated_source.node_id, new_id
            simulated.taken_over.add(task_id)
        return True

    async def restore_config(
        self, node: Node, image: Image, *, task_id: str, zone: str | None = None
    ) -> ConfigRestoreResult:
        simulated = self._get_sim_node(node)
        if task_id not in simulated.backups:
            raise DriverError(f"no backup {task_id} of {node.name}")
        already = task_id in simulated.restored
        if not already:
            async with self._simulate_host_change("restore", node):
                simulated.restored.add(task_id)
                simulated.zone = zone or simulated.zone
        return ConfigRestoreResult(already_done=already, translated=(), preserved_files=())

    async def list_plugins(self, node: Node) -> tuple[ObservedPlugin, ...]:
        return ()

    async def discard_old_data(self, node: Node, *, task_id: str) -> None:
        simulated = self._get_sim_node(node)
        simulated.errands.discard(task_id)
        keys = [
            data_key for data_key in (task_id, make_data_transfer_key(task_id)) if simulated.set_aside.get(data_key)
        ]
        if keys:
            async with self._simulate_host_change("discard", node):
                simulated.set_aside |= {data_key: {} for data_key in keys}

    async def check_rollback_support(self, nodes: Collection[Node]) -> Mapping[str, str]:
        return {node.name: problem for node in nodes if (problem := self._get_sim_node(node).keep_problem)}

    async def save_rollback_release(self, node: Node, *, task_id: str) -> None:
        simulated = self._get_sim_node(node)
        known = simulated.kept.get(task_id)
        if known is None or known.image_id != simulated.image_id:
            async with self._simulate_host_change("keep release", node):
                tree = known.tree if known else None
                simulated.kept[task_id] = SimRollbackData(simulated.image_id, simulated.engine, simulated.version, tree)

    async def save_rollback_data(self, node: Node, *, task_id: str) -> int:
        simulated = self._require_stopped_node(node)
        world = self._get_world(node)
        if task_id not in simulated.kept:
            raise DriverError(f"the release of {node.name} is not kept for {task_id}")
        size_bytes = data_dirs.get_data_size_bytes(world, simulated)
        if simulated.filler_bytes + size_bytes > _DISK_FULL_RATIO * simulated.disk_bytes:
            raise DriverError(
                f"cannot keep the data of {node.name}: No space left on device", remedy="free space on its disk"
            )
        async with self._simulate_host_change("keep data", node):
            data_dirs.save_rollback_data(world, simulated, simulated.kept[task_id])
        return size_bytes

    async def verify_rollback_data(self, node: Node, *, task_id: str) -> Version | None:
        self._require_node_rollback_data(node, task_id)
        return self._get_sim_node(node).kept[task_id].version

    async def rehearse_rollback(self, node: Node, *, task_id: str) -> Rehearsal:
        simulated = self._get_sim_node(node)
        if task_id in simulated.kept and simulated.kept[task_id].image_id == simulated.fails_with:
            return Rehearsal(starts=False, cause="Failed to parse mappings")
        return Rehearsal(starts=True)

    async def is_data_untouched(self, node: Node, *, task_id: str) -> bool:
        rollback_data = self._get_sim_node(node).kept.get(task_id)
        return rollback_data is not None and rollback_data.tree is not None and not rollback_data.touched

    async def restore_rollback_data(self, node: Node, *, task_id: str, attempt: str) -> None:
        simulated = self._get_sim_node(node)
        if task_id in simulated.kept and attempt in simulated.kept[task_id].attempts:
            return
        self._require_stopped_node(node)
        tree = self._require_node_rollback_data(node, task_id)
        async with self._simulate_host_change("return", node):
            membership.leave_cluster(self._get_world(node), simulated)  # The cluster may not have noticed a kill yet.
            data_dirs.restore_rollback_data(simulated, simulated.kept[task_id], tree)
            simulated.kept[task_id].attempts.add(attempt)

    async def delete_rollback_data(self, node: Node, *, task_id: str) -> None:
        simulated = self._get_sim_node(node)
        if task_id in simulated.kept:
            async with self._simulate_host_change("free kept", node):
                simulated.kept.pop(task_id, None)

    def _require_node_rollback_data(self, node: Node, task_id: str) -> SavedDataDirectory:
        """Return the node's rollback data. Raises DriverError if it is missing, corrupt or from another node."""
        simulated = self._get_sim_node(node)
        remedy = "restore a snapshot into a new cluster"
        rollback_data = simulated.kept.get(task_id)
        if rollback_data is None or rollback_data.tree is None:
            raise DriverError(f"the host of {node.name} has no rollback data", remedy=remedy)
        if rollback_data.damaged:
            raise DriverError(f"the rollback data of {node.name} has changed", remedy=remedy)
        if rollback_data.tree.node_id != simulated.node_id:
            raise DriverError(f"the rollback data on the host of {node.name} belongs to another node", remedy=remedy)
        return rollback_data.tree

    async def inspect_new_host(self, node: Node, host: str) -> NewHost:
        return NewHost(
            host, node.address, f"127.77.1.{1 + sum(host.encode()) % 250}", self._get_sim_node(node).disk_bytes
        )

    async def prepare_new_host(self, node: Node, host: NewHost, *, task_id: str, zone: str | None) -> str:
        await self._record_action_once(f"move in {task_id}", node, "move in")
        return ""

    async def update_seed_hosts(self, node: Node, host: NewHost, *, task_id: str) -> tuple[str, ...]:
        await self._record_action_once(f"follow {task_id}", node, "follow")
        return (host.address,)

    async def set_enabled(self, node: Node, *, task_id: str, enabled: bool) -> None:
        action = "settle in" if enabled else "move out"
        await self._record_action_once(f"{action} {task_id}", node, action)

    async def _record_action_once(self, name: str, node: Node, action: str) -> None:
        """Record a host action unless it is already recorded.

        This is for actions that have no other effect on the simulation.
        """
        simulated = self._get_sim_node(node)
        if name not in simulated.errands:
            async with self._simulate_host_change(action, node):
                simulated.errands.add(name)

    async def run_script(
        self, node: Node, script: bytes, *, task_id: str, environment: Mapping[str, str], timeout_s: float
    ) -> ProgramResult:
        simulated = self._get_sim_node(node)
        fails = b"exit 1" in script
        if task_id not in simulated.errands:
            async with self._simulate_host_change("script", node):
                simulated.errands |= set() if fails else {task_id}
        await self._get_world(node).clock.sleep(_SCRIPT_S)
        return ProgramResult(int(fails), "simulated", _SCRIPT_S, ("simulated",))

    async def find_reboot_problem(self, nodes: Collection[Node]) -> str | None:
        return None

    async def reboot(self, node: Node, *, task_id: str, timeout_s: float) -> None:
        simulated = self._require_stopped_node(node)
        if f"reboot {task_id}" not in simulated.errands:
            await self._record_action_once(f"reboot {task_id}", node, "reboot")
            await self._get_world(node).clock.sleep(_REBOOT_S)

    async def read_log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return tuple(self._get_sim_node(node).log[-lines:])

    async def explain_exit(self, node: Node) -> str:
        return "".join(await self.read_log_tail(node, 1))  # each failed start logs one line

    async def ensure_snapshot_dir(self, node: Node) -> str:
        del node
        return SNAPSHOT_DIRECTORY

    async def delete_node(self, node: Node) -> None:
        world = self._get_world(node)
        world.advance()
        simulated = world.nodes.get(node.name)
        if simulated is None:
            return
        if simulated.pid is not None:
            world.stop(simulated)
        if simulated.extra:
            async with self._simulate_host_change("delete", node):
                del world.nodes[node.name]
                world.attributes.pop(node.name, None)

    def _get_world(self, node: Node) -> SimWorld:
        return self._world

    def _get_sim_node(self, node: Node) -> SimNode:
        world = self._get_world(node)
        world.advance()
        simulated = world.nodes[node.name]
        if not simulated.reachable:
            raise HostUnreachableError(f"the host of {node.name} is not responding", remedy="start that host")
        return simulated

    def _require_stopped_node(self, node: Node) -> SimNode:
        simulated = self._get_sim_node(node)
        if simulated.pid is not None:
            raise DriverError(f"{node.name} is running")
        return simulated

    @asynccontextmanager
    async def _simulate_host_change(self, action: str, node: Node) -> AsyncIterator[None]:
        """Wrap a single host change. Faults can be injected before or after it, but not during it."""
        await self._interceptor.before_call(f"host.{action}", node.name, effect=True)
        world = self._get_world(node)
        with world.lock_for_update():
            world.effects.append((action, node.name))
            yield
        await self._interceptor.after_call(f"host.{action}", node.name, effect=True)
