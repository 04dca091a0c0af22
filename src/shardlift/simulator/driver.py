"""The driver for simulated hosts. `World.effects` records each change, but not repeated calls with no effect."""

# ruff: noqa: ARG002  # the protocol names the arguments

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager

from shardlift.errors import DriverError
from shardlift.hosts.protocol import (
    Backup,
    HostUnreachableError,
    Keeper,
    Machines,
    ProcessSeen,
    Provisioner,
    Restored,
    Stopped,
)
from shardlift.model import Image, NewHost, Node, PluginSeen, Rehearsal, Version
from shardlift.simulator import folders, membership
from shardlift.simulator.build import extra_node
from shardlift.simulator.interceptors import Interceptor, NoInterceptor
from shardlift.simulator.parts import Folder, KeptFiles, KeptTree, SimNode, again
from shardlift.simulator.world import World
from shardlift.system.program import Ended

_STOP_S = 0.3
_SCRIPT_S, _REBOOT_S = 5.0, 40.0
_FULL = 0.96  # Just below the level that `World.fill_disk` produces.


class SimDriver(Machines, Provisioner, Keeper):
    """The host driver for a single simulated cluster."""

    prepares_at_once = True

    def __init__(self, world: World, interceptor: Interceptor | None = None) -> None:
        self._world = world
        self._interceptor = interceptor or NoInterceptor()
        self._ready: set[str] = set()

    async def prepare(self, image: Image) -> None:
        self._ready.add(image.id)

    async def image_ready(self, image: Image, node: Node | None = None) -> bool:
        return image.id in self._ready

    async def allocate(self, count: int, taken: frozenset[str]) -> tuple[tuple[str, int, int], ...]:
        free = (f"127.77.0.{last}" for last in range(2, 255) if f"127.77.0.{last}" not in taken)
        return tuple((next(free), 9200, 9300) for _ in range(count))

    async def create(self, node: Node, image: Image, *, seeds: tuple[Node, ...], heap_mib: int) -> None:
        world = self._world_of(node)
        world.advance()
        known = world.nodes.get(node.name)
        if known is None:
            if node.name in {seed.name for seed in seeds} or not world.nodes:
                raise DriverError(f"the simulated cluster has no node {node.name}")
            known = extra_node(world, node, image)
            async with self._effect("create", node):
                world.nodes[node.name] = known
        elif not known.extra:
            known.image_id = image.id

    async def process(self, node: Node) -> ProcessSeen | None:
        world = self._world_of(node)
        world.advance()
        pid = self._node(node).pid if node.name in world.nodes else None
        return None if pid is None else ProcessSeen(pid, float(pid))

    async def start(self, node: Node, *, bootstrap: tuple[str, ...] = ()) -> ProcessSeen:
        simulated = self._node(node)
        if simulated.pid is None:
            async with self._effect("start", node):
                simulated.address = node.address
                self._world_of(node).start(simulated)
        return ProcessSeen(simulated.pid or 1, float(simulated.pid or 1))

    async def stop(self, node: Node, *, timeout_s: float) -> Stopped:
        """Stop the node's process. A hung process ignores SIGTERM and is killed after `timeout_s`."""
        simulated = self._node(node)
        if simulated.pid is None:
            return Stopped(already=True, killed=False, took_s=0)
        hung = simulated.hung
        async with self._effect("stop", node):
            self._world_of(node).stop(simulated)
        took_s = timeout_s if hung else _STOP_S
        await self._world_of(node).clock.sleep(took_s)
        return Stopped(already=False, killed=hung, took_s=took_s)

    async def backup(self, node: Node, *, key: str) -> Backup:
        simulated = self._node(node)
        if key not in simulated.backups:
            async with self._effect("backup", node):
                simulated.backups.add(key)
        return Backup(digest="0" * 64, files=("opensearch.yml",), plugins=())

    async def current_image(self, node: Node) -> str | None:
        return self._node(node).image_id

    async def installed_version(self, node: Node) -> Version | None:
        return self._node(node).version

    async def switch(self, node: Node, image: Image, *, key: str, fresh_data: bool) -> bool:
        simulated = self._stopped(node)
        changed = False
        if fresh_data and key not in simulated.set_aside:
            async with self._effect("set aside", node):
                simulated.set_aside[key], simulated.disk = simulated.disk, {}
                simulated.node_id, simulated.folder = f"id-new-{self._world_of(node).new_number()}", Folder()
            changed = True
        if simulated.image_id != image.id:
            async with self._effect("switch", node):
                simulated.image_id, simulated.engine, simulated.version = image.id, image.engine, image.version
            changed = True
        return changed

    async def hand_over(self, source: Node, target: Node, *, key: str) -> bool:
        simulated_source, simulated = self._node(source), self._node(target)
        if simulated_source.pid is not None or simulated.pid is not None:
            raise DriverError(f"{source.name} or {target.name} is running")
        if key in simulated.taken_over:
            return False
        if simulated.disk and key not in simulated.set_aside:
            raise DriverError(f"the data folder of {target.name} is not empty")
        async with self._effect("hand over", target):
            if simulated.disk:
                simulated.set_aside[again(key)] = simulated.disk
            simulated.disk, simulated_source.disk = simulated_source.disk, {}
            simulated.folder, simulated_source.folder = simulated_source.folder, Folder()
            new_id = f"id-new-{self._world_of(target).new_number()}"
            simulated.node_id, simulated_source.node_id = simulated_source.node_id, new_id
            simulated.taken_over.add(key)
        return True

    async def restore(self, node: Node, image: Image, *, key: str, zone: str | None = None) -> Restored:
        simulated = self._node(node)
        if key not in simulated.backups:
            raise DriverError(f"no backup {key} of {node.name}")
        already = key in simulated.restored
        if not already:
            async with self._effect("restore", node):
                simulated.restored.add(key)
                simulated.zone = zone or simulated.zone
        return Restored(already=already, translated=(), kept=())

    async def plugins(self, node: Node) -> tuple[PluginSeen, ...]:
        return ()

    async def discard(self, node: Node, *, key: str) -> None:
        simulated = self._node(node)
        simulated.errands.discard(key)
        keys = [one for one in (key, again(key)) if simulated.set_aside.get(one)]
        if keys:
            async with self._effect("discard", node):
                simulated.set_aside |= {one: {} for one in keys}

    async def keep_problems(self, nodes: Collection[Node]) -> Mapping[str, str]:
        return {node.name: problem for node in nodes if (problem := self._node(node).keep_problem)}

    async def keep_release(self, node: Node, *, key: str) -> None:
        simulated = self._node(node)
        known = simulated.kept.get(key)
        if known is None or known.image_id != simulated.image_id:
            async with self._effect("keep release", node):
                tree = known.tree if known else None
                simulated.kept[key] = KeptFiles(simulated.image_id, simulated.engine, simulated.version, tree)

    async def keep_data(self, node: Node, *, key: str) -> int:
        simulated, world = self._stopped(node), self._world_of(node)
        if key not in simulated.kept:
            raise DriverError(f"the release of {node.name} is not kept for {key}")
        size_bytes = folders.data_bytes(world, simulated)
        if simulated.filler_bytes + size_bytes > _FULL * simulated.disk_bytes:
            raise DriverError(
                f"cannot keep the data of {node.name}: No space left on device", remedy="free space on its disk"
            )
        async with self._effect("keep data", node):
            folders.keep(world, simulated, simulated.kept[key])
        return size_bytes

    async def verify_kept(self, node: Node, *, key: str) -> Version | None:
        self._tree(node, key)
        return self._node(node).kept[key].version

    async def rehearse_rollback(self, node: Node, *, key: str) -> Rehearsal:
        simulated = self._node(node)
        if key in simulated.kept and simulated.kept[key].image_id == simulated.fails_with:
            return Rehearsal(starts=False, cause="Failed to parse mappings")
        return Rehearsal(starts=True)

    async def data_untouched(self, node: Node, *, key: str) -> bool:
        kept = self._node(node).kept.get(key)
        return kept is not None and kept.tree is not None and not kept.touched

    async def return_to_kept(self, node: Node, *, key: str, attempt: str) -> None:
        simulated = self._node(node)
        if key in simulated.kept and attempt in simulated.kept[key].attempts:
            return
        self._stopped(node)
        tree = self._tree(node, key)
        async with self._effect("return", node):
            membership.leave(self._world_of(node), simulated)  # The cluster may not have noticed a kill yet.
            folders.return_to(simulated, simulated.kept[key], tree)
            simulated.kept[key].attempts.add(attempt)

    async def free_kept(self, node: Node, *, key: str) -> None:
        simulated = self._node(node)
        if key in simulated.kept:
            async with self._effect("free kept", node):
                simulated.kept.pop(key, None)

    def _tree(self, node: Node, key: str) -> KeptTree:
        """Return the node's rollback data. Raises DriverError if it is missing, corrupt or from another node."""
        simulated, remedy = self._node(node), "restore a snapshot into a new cluster"
        kept = simulated.kept.get(key)
        if kept is None or kept.tree is None:
            raise DriverError(f"the host of {node.name} has no kept data", remedy=remedy)
        if kept.damaged:
            raise DriverError(f"the kept data of {node.name} has changed", remedy=remedy)
        if kept.tree.node_id != simulated.node_id:
            raise DriverError(f"the kept data on the host of {node.name} belongs to another node", remedy=remedy)
        return kept.tree

    async def survey(self, node: Node, host: str) -> NewHost:
        return NewHost(host, node.address, f"127.77.1.{1 + sum(host.encode()) % 250}", self._node(node).disk_bytes)

    async def move_in(self, node: Node, host: NewHost, *, key: str, zone: str | None) -> None:
        await self._errand(f"move in {key}", node, "move in")

    async def follow_move(self, node: Node, host: NewHost, *, key: str) -> tuple[str, ...]:
        await self._errand(f"follow {key}", node, "follow")
        return (host.address,)

    async def set_enabled(self, node: Node, *, key: str, enabled: bool) -> None:
        what = "settle in" if enabled else "move out"
        await self._errand(f"{what} {key}", node, what)

    async def _errand(self, name: str, node: Node, what: str) -> None:
        """Record a host action that has no other effect on the simulation, unless it is already recorded."""
        simulated = self._node(node)
        if name not in simulated.errands:
            async with self._effect(what, node):
                simulated.errands.add(name)

    async def run_script(
        self, node: Node, script: bytes, *, key: str, environment: Mapping[str, str], timeout_s: float
    ) -> Ended:
        simulated, fails = self._node(node), b"exit 1" in script
        if key not in simulated.errands:
            async with self._effect("script", node):
                simulated.errands |= set() if fails else {key}
        await self._world_of(node).clock.sleep(_SCRIPT_S)
        return Ended(int(fails), "simulated", _SCRIPT_S)

    async def reboot_problem(self, nodes: Collection[Node]) -> str | None:
        return None

    async def reboot(self, node: Node, *, key: str, timeout_s: float) -> None:
        simulated = self._stopped(node)
        if f"reboot {key}" not in simulated.errands:
            await self._errand(f"reboot {key}", node, "reboot")
            await self._world_of(node).clock.sleep(_REBOOT_S)

    async def log_tail(self, node: Node, lines: int = 40) -> tuple[str, ...]:
        return tuple(self._node(node).log[-lines:])

    async def explain_exit(self, node: Node) -> str:
        return "".join(await self.log_tail(node, 1))  # each failed start logs one line

    async def snapshot_folder(self, node: Node) -> str:
        return f"/simulated/{node.cluster_id}/snapshots"

    async def delete(self, node: Node) -> None:
        world = self._world_of(node)
        world.advance()
        simulated = world.nodes.get(node.name)
        if simulated is None:
            return
        if simulated.pid is not None:
            world.stop(simulated)
        if simulated.extra:
            async with self._effect("delete", node):
                del world.nodes[node.name]

    def _world_of(self, node: Node) -> World:
        return self._world

    def _node(self, node: Node) -> SimNode:
        world = self._world_of(node)
        world.advance()
        simulated = world.nodes[node.name]
        if not simulated.reachable:
            raise HostUnreachableError(f"the host of {node.name} is not responding", remedy="start that host")
        return simulated

    def _stopped(self, node: Node) -> SimNode:
        simulated = self._node(node)
        if simulated.pid is not None:
            raise DriverError(f"{node.name} is running")
        return simulated

    @asynccontextmanager
    async def _effect(self, what: str, node: Node) -> AsyncIterator[None]:
        """Wrap a single host change. Faults can be injected before or after it, but not during it."""
        await self._interceptor.before(f"host.{what}", node.name, effect=True)
        world = self._world_of(node)
        with world.changing():
            world.effects.append((what, node.name))
            yield
        await self._interceptor.after(f"host.{what}", node.name, effect=True)
