"""Injection of a scenario's faults, each at its scheduled time and for its duration."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

from shardlift.errors import ShardliftError
from shardlift.simulator.parts import IndexSpec
from shardlift.simulator.world import World
from trials.interceptors import TrialInterceptor
from trials.invariants import Invariants
from trials.process import Process
from trials.scenario import Fault
from trials.time import VirtualClock

_EXCLUDE_ID = "cluster.routing.allocation.exclude._id"
PIN = "index.routing.allocation.require._name"


class Stage(Protocol):
    """The parts of a trial that injected faults can affect."""

    world: World
    clock: VirtualClock
    processes: list[Process]
    interceptors: list[TrialInterceptor]

    @property
    def invariants(self) -> Invariants: ...

    def spawn(self, *, reap: bool) -> Process: ...


async def cause(stage: Stage, fault: Fault) -> None:
    """Inject a fault and wait until it ends. Do nothing if its index or node no longer exists."""
    stage.invariants.fault(f"{fault.kind} {fault.where} {fault.value}".rstrip())
    try:
        await _CAUSES[fault.kind](stage, fault)
    except (KeyError, ShardliftError) as error:
        stage.invariants.note(f"the fault does nothing: {error}")


async def _node_dies(stage: Stage, fault: Fault) -> None:
    stage.invariants.faulted.add(fault.where)
    stage.world.kill_node(fault.where)
    await stage.clock.sleep(fault.for_s)
    node = stage.world.nodes[fault.where]
    stage.invariants.fault(f"a service manager starts {fault.where} again")
    if node.pid is None and node.reachable:
        stage.world.start(node)


async def _host_dies(stage: Stage, fault: Fault) -> None:
    """Take a host down temporarily. If the fault's value is `starts`, start the node when the host is back."""
    stage.invariants.faulted.add(fault.where)
    stage.world.kill_host(fault.where)
    await stage.clock.sleep(fault.for_s)
    node = stage.world.nodes[fault.where]
    stage.invariants.fault(f"the host of {fault.where} is back")
    node.reachable = True
    if fault.value and node.pid is None:
        stage.world.start(node)


async def _person_starts(stage: Stage, fault: Fault) -> None:
    """Simulate an operator who starts one or all stopped nodes. If the value is `briefly`, stop them again."""
    world = stage.world
    world.advance()
    nodes = [one for one in world.nodes.values() if fault.where in {"", one.name} and one.reachable and not one.pid]
    for node in nodes:
        world.start(node)
    if not fault.value:
        return
    started = [(node, node.pid) for node in nodes]
    await stage.clock.sleep(fault.for_s)
    for node in [node for node, pid in started if node.pid == pid]:
        stage.invariants.fault(f"the person stops {node.name} again")
        stage.invariants.faulted.add(node.name)
        world.stop(node)


async def _kept_tree_damaged(stage: Stage, fault: Fault) -> None:
    for kept in stage.world.nodes[fault.where].kept.values():
        kept.damaged = True


async def _node_comes_back_alone(stage: Stage, fault: Fault) -> None:
    """Restart a node without its configuration, so that it forms its own cluster until the fault ends."""
    stage.invariants.faulted.add(fault.where)
    node = stage.world.nodes[fault.where]
    node.stray = True
    _restart(stage, fault.where)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.fault(f"{fault.where} has its configuration again")
    node.stray = False
    _restart(stage, fault.where)


def _restart(stage: Stage, name: str) -> None:
    """Restart the node if it is running. A stopped node is being worked on, and Shardlift will start it."""
    node = stage.world.nodes[name]
    if node.pid is not None:
        stage.world.kill_node(name)
        stage.world.start(node)


async def _node_hangs(stage: Stage, fault: Fault) -> None:
    stage.invariants.faulted.add(fault.where)
    stage.world.hang_node(fault.where)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.fault(f"{fault.where} hangs no longer")
    stage.world.unhang_node(fault.where)


async def _node_does_not_start(stage: Stage, fault: Fault) -> None:
    stage.world.nodes[fault.where].starts = False
    await stage.clock.sleep(fault.for_s)
    stage.invariants.note(f"{fault.where} would start now")
    stage.world.nodes[fault.where].starts = True


async def _slow_boot(stage: Stage, fault: Fault) -> None:
    stage.world.nodes[fault.where].boot_s = float(fault.value)


async def _disk_full(stage: Stage, fault: Fault) -> None:
    stage.world.fill_disk(fault.where)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.note(f"the disk of {fault.where} is freed")
    stage.world.free_disk(fault.where)


async def _cluster_busy(stage: Stage, fault: Fault) -> None:
    until_s = stage.clock.elapsed_s() + fault.for_s
    for interceptor in stage.interceptors:
        interceptor.busy_until_s = until_s


async def _frozen(stage: Stage, fault: Fault) -> None:
    """Freeze the newest control plane process, start a second one, and resume the first when the fault ends."""
    frozen = stage.processes[-1] if stage.processes else None
    if frozen is None or not frozen.alive:
        return
    frozen.freeze()
    other = stage.spawn(reap=False)
    stage.invariants.note(f"{frozen.name} is frozen, {other.name} runs beside it")
    await stage.clock.sleep(fault.for_s)
    stage.invariants.note(f"{frozen.name} wakes up")
    frozen.thaw()


async def _clock_jumps(stage: Stage, fault: Fault) -> None:
    stage.clock.jump_s += float(fault.value)


async def _setting_changed(stage: Stage, fault: Fault) -> None:
    layer = "transient" if fault.where in stage.world.transient else "persistent"
    stage.world.put_cluster_setting(layer, fault.where, fault.value)
    stage.invariants.expected[layer, fault.where] = fault.value


async def _exclusion_removed(stage: Stage, fault: Fault) -> None:
    del fault
    for layer in ("persistent", "transient"):
        if _EXCLUDE_ID in getattr(stage.world, layer):
            stage.world.put_cluster_setting(layer, _EXCLUDE_ID, None)


async def _index_created(stage: Stage, fault: Fault) -> None:
    stage.world.create_index(IndexSpec(fault.where, primaries=1, replicas=int(fault.value)))


async def _create_indices(stage: Stage, fault: Fault, *, replicas: int, every_s: float) -> None:
    """Create indices at regular intervals like a lifecycle policy, so that some appear while a sub-step waits."""
    for number in range(int(fault.for_s / every_s)):
        name = f"{fault.where}-{number}"
        stage.invariants.created[name] = stage.clock.elapsed_s()
        stage.world.create_index(IndexSpec(name, primaries=1, replicas=replicas))
        await stage.clock.sleep(every_s)


async def _index_pinned(stage: Stage, fault: Fault) -> None:
    """Pin an index to one node, as the first step of a shrink does.

    The index stays green, but most of its copies would not be reassigned after a node stop.
    """
    stage.world.put_index_setting(fault.where, PIN, fault.value)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.note(f"{fault.where} is pinned no longer")
    stage.world.put_index_setting(fault.where, PIN, None)


async def _index_deleted(stage: Stage, fault: Fault) -> None:
    stage.world.delete_index(fault.where)


async def _snapshot(stage: Stage, fault: Fault) -> None:
    stage.world.start_snapshot()
    await stage.clock.sleep(fault.for_s)
    stage.invariants.note("the snapshot has ended")
    stage.world.end_snapshot()


_CAUSES: dict[str, Callable[[Stage, Fault], Awaitable[None]]] = {
    "node dies": _node_dies,
    "host dies": _host_dies,
    "a person starts": _person_starts,
    "kept tree damaged": _kept_tree_damaged,
    "node comes back alone": _node_comes_back_alone,
    "node hangs": _node_hangs,
    "node does not start": _node_does_not_start,
    "slow boot": _slow_boot,
    "disk full": _disk_full,
    "cluster busy": _cluster_busy,
    "frozen": _frozen,
    "clock jumps": _clock_jumps,
    "setting changed": _setting_changed,
    "exclusion removed": _exclusion_removed,
    "index created": _index_created,
    "an index every second": partial(_create_indices, replicas=1, every_s=1),
    "indices without replicas": partial(_create_indices, replicas=0, every_s=4),
    "index pinned": _index_pinned,
    "index deleted": _index_deleted,
    "snapshot": _snapshot,
}


async def cause_all(stage: Stage, faults: tuple[Fault, ...]) -> None:
    """Inject each fault at its scheduled time. Faults can overlap."""
    async with asyncio.TaskGroup() as group:
        for fault in faults:
            group.create_task(_at_its_time(stage, fault))


async def _at_its_time(stage: Stage, fault: Fault) -> None:
    await stage.clock.sleep(max(fault.at_s - stage.clock.elapsed_s(), 0))
    await cause(stage, fault)
