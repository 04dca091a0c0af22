"""Injection of a scenario's faults, each at its scheduled time and for its duration."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

from shardlift.errors import ShardliftError
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.world import SimWorld
from trials.interceptors import TrialInterceptor
from trials.invariants import Invariants
from trials.process import SimulatedProcess
from trials.scenario import ScenarioFault
from trials.virtual_time import VirtualClock

_EXCLUDE_ID = "cluster.routing.allocation.exclude._id"
PIN = "index.routing.allocation.require._name"
_JOIN_NOTICED_S = 1.0


class FaultTarget(Protocol):
    """The parts of a trial that injected faults can affect."""

    world: SimWorld
    clock: VirtualClock
    processes: list[SimulatedProcess]
    interceptors: list[TrialInterceptor]

    @property
    def invariants(self) -> Invariants: ...

    def spawn(self, *, reap: bool) -> SimulatedProcess: ...


async def inject_fault(trial: FaultTarget, fault: ScenarioFault) -> None:
    """Inject a fault and wait until it ends. Do nothing if its index or node no longer exists."""
    trial.invariants.log_fault(f"{fault.kind} {fault.where} {fault.value}".rstrip())
    try:
        await _INJECTORS[fault.kind](trial, fault)
    except (KeyError, ShardliftError) as error:
        trial.invariants.log_event(f"the fault does nothing: {error}")


async def _kill_node(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.invariants.faulted.add(fault.where)
    stage.world.kill_node(fault.where)
    await stage.clock.sleep(fault.for_s)
    node = stage.world.nodes[fault.where]
    stage.invariants.log_fault(f"a service manager starts {fault.where} again")
    if node.pid is None and node.reachable:
        stage.world.start(node)


async def _kill_member(stage: FaultTarget, fault: ScenarioFault) -> None:
    """Kill a node once it is in the cluster, so that this is not a failed start.

    Like systemd, the service manager does not restart a node that Shardlift has stopped in the meantime.
    """
    world = stage.world
    node = world.nodes[fault.where]
    while not node.is_active_member:
        await stage.clock.sleep(1)
    await stage.clock.sleep(_JOIN_NOTICED_S)
    if not node.is_active_member:
        raise KeyError(f"{node.name} is being stopped")
    stage.invariants.log_fault(f"{node.name} is killed")
    stage.invariants.faulted.add(node.name)
    earlier = len(world.effects)
    world.kill_node(node.name)
    await stage.clock.sleep(fault.for_s)
    if node.pid is None and all(name != node.name or kind == "backup" for kind, name in world.effects[earlier:]):
        stage.invariants.log_fault(f"a service manager starts {node.name} again")
        world.start(node)


async def _kill_host(stage: FaultTarget, fault: ScenarioFault) -> None:
    """Take a host down temporarily. If the fault's value is `starts`, start the node when the host is back."""
    stage.invariants.faulted.add(fault.where)
    stage.world.kill_host(fault.where)
    await stage.clock.sleep(fault.for_s)
    node = stage.world.nodes[fault.where]
    stage.invariants.log_fault(f"the host of {fault.where} is back")
    node.reachable = True
    if fault.value and node.pid is None:
        stage.world.start(node)


async def _start_nodes_manually(stage: FaultTarget, fault: ScenarioFault) -> None:
    """Simulate an operator who starts one or all stopped nodes.

    If `fault.value` is `briefly`, the operator stops them again when the fault ends.
    """
    world = stage.world
    world.advance()
    nodes = [
        other for other in world.nodes.values() if fault.where in {"", other.name} and other.reachable and not other.pid
    ]
    for node in nodes:
        world.start(node)
    if not fault.value:
        return
    started = [(node, node.pid) for node in nodes]
    await stage.clock.sleep(fault.for_s)
    for node in [node for node, pid in started if node.pid == pid]:
        stage.invariants.log_fault(f"the person stops {node.name} again")
        stage.invariants.faulted.add(node.name)
        world.stop(node)


async def _corrupt_rollback_data(stage: FaultTarget, fault: ScenarioFault) -> None:
    for rollback_data in stage.world.nodes[fault.where].kept.values():
        rollback_data.damaged = True


async def _restart_node_standalone(stage: FaultTarget, fault: ScenarioFault) -> None:
    """Restart a node without its configuration, so that it forms its own cluster until the fault ends."""
    stage.invariants.faulted.add(fault.where)
    node = stage.world.nodes[fault.where]
    node.stray = True
    _restart_if_running(stage, fault.where)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_fault(f"{fault.where} has its configuration again")
    node.stray = False
    _restart_if_running(stage, fault.where)


def _restart_if_running(trial: FaultTarget, name: str) -> None:
    """Restart the node if it is running.

    A stopped node is left alone, because Shardlift is working on it and will start it.
    """
    node = trial.world.nodes[name]
    if node.pid is not None:
        trial.world.kill_node(name)
        trial.world.start(node)


async def _hang_node(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.invariants.faulted.add(fault.where)
    stage.world.hang_node(fault.where)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_fault(f"{fault.where} hangs no longer")
    stage.world.unhang_node(fault.where)


async def _prevent_node_start(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.world.nodes[fault.where].starts = False
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_event(f"{fault.where} would start now")
    stage.world.nodes[fault.where].starts = True


async def _slow_down_startup(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.world.nodes[fault.where].boot_s = float(fault.value)


async def _fill_disk(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.world.fill_disk(fault.where)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_event(f"the disk of {fault.where} is freed")
    stage.world.free_disk(fault.where)


async def _overload_cluster(stage: FaultTarget, fault: ScenarioFault) -> None:
    until_s = stage.clock.elapsed_s() + fault.for_s
    for interceptor in stage.interceptors:
        interceptor.busy_until_s = until_s


async def _freeze_control_plane(stage: FaultTarget, fault: ScenarioFault) -> None:
    """Freeze the newest control plane process, start a second one, and resume the first when the fault ends."""
    frozen = stage.processes[-1] if stage.processes else None
    if frozen is None or not frozen.is_alive:
        return
    frozen.freeze()
    other = stage.spawn(reap=False)
    stage.invariants.log_event(f"{frozen.name} is frozen, {other.name} runs beside it")
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_event(f"{frozen.name} wakes up")
    frozen.resume()


async def _shift_clock(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.clock.jump_s += float(fault.value)


async def _change_setting(stage: FaultTarget, fault: ScenarioFault) -> None:
    if any(fault.where in where for _, where in stage.world.ailments.delays.unapplied):
        raise KeyError("a change on its way would overwrite it, and the engine has no conditional update")
    layer = "transient" if fault.where in stage.world.transient else "persistent"
    stage.world.put_cluster_setting(layer, fault.where, fault.value)
    stage.invariants.expected[layer, fault.where] = fault.value


async def _remove_exclusion(stage: FaultTarget, fault: ScenarioFault) -> None:
    del fault
    for layer in ("persistent", "transient"):
        if _EXCLUDE_ID in getattr(stage.world, layer):
            stage.invariants.canary.permit_shards()
            stage.world.put_cluster_setting(layer, _EXCLUDE_ID, None)


async def _create_index(stage: FaultTarget, fault: ScenarioFault) -> None:
    if fault.where in stage.world.indices:
        raise KeyError(f"{fault.where} already exists")
    stage.world.create_index(IndexSpec(fault.where, primaries=1, replicas=int(fault.value)))


async def _create_indices(stage: FaultTarget, fault: ScenarioFault, *, replicas: int, every_s: float) -> None:
    """Create indices at regular intervals, as a lifecycle policy does.

    The repetition makes some of them appear while Shardlift is waiting in a sub-step.
    """
    for number in range(int(fault.for_s / every_s)):
        name = f"{fault.where}-{number}"
        stage.invariants.created[name] = stage.clock.elapsed_s()
        stage.world.create_index(IndexSpec(name, primaries=1, replicas=replicas))
        await stage.clock.sleep(every_s)


async def _pin_index(stage: FaultTarget, fault: ScenarioFault) -> None:
    """Pin an index to one node, as the first step of a shrink does.

    The index stays green, but most of its copies would not be reassigned after a node stop.
    """
    stage.world.put_index_setting(fault.where, PIN, fault.value)
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_event(f"{fault.where} is pinned no longer")
    stage.world.put_index_setting(fault.where, PIN, None)


async def _delete_index(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.world.delete_index(fault.where)


async def _run_snapshot(stage: FaultTarget, fault: ScenarioFault) -> None:
    stage.world.start_snapshot()
    await stage.clock.sleep(fault.for_s)
    stage.invariants.log_event("the snapshot has ended")
    stage.world.end_snapshot()


_INJECTORS: dict[str, Callable[[FaultTarget, ScenarioFault], Awaitable[None]]] = {
    "node dies": _kill_node,
    "member dies": _kill_member,
    "host dies": _kill_host,
    "a person starts": _start_nodes_manually,
    "kept tree damaged": _corrupt_rollback_data,
    "node comes back alone": _restart_node_standalone,
    "node hangs": _hang_node,
    "node does not start": _prevent_node_start,
    "slow boot": _slow_down_startup,
    "disk full": _fill_disk,
    "cluster busy": _overload_cluster,
    "frozen": _freeze_control_plane,
    "clock jumps": _shift_clock,
    "setting changed": _change_setting,
    "exclusion removed": _remove_exclusion,
    "index created": _create_index,
    "an index every second": partial(_create_indices, replicas=1, every_s=1),
    "indices without replicas": partial(_create_indices, replicas=0, every_s=4),
    "index pinned": _pin_index,
    "index deleted": _delete_index,
    "snapshot": _run_snapshot,
}


async def inject_faults(trial: FaultTarget, faults: tuple[ScenarioFault, ...]) -> None:
    """Inject each fault at its scheduled time. Faults can overlap."""
    async with asyncio.TaskGroup() as group:
        for fault in faults:
            group.create_task(_inject_when_due(trial, fault))


async def _inject_when_due(trial: FaultTarget, fault: ScenarioFault) -> None:
    await trial.clock.sleep(max(fault.at_s - trial.clock.elapsed_s(), 0))
    await inject_fault(trial, fault)
