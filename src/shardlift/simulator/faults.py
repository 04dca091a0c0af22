"""On-demand fault injection. Faults affect only simulated clusters, never Shardlift itself."""

from dataclasses import replace

from shardlift.errors import BusyError, DriverError, NotFoundError, UsageError
from shardlift.messages.formatting import pluralize
from shardlift.messages.remedy import advise
from shardlift.model import Fault, FaultKind
from shardlift.simulator.clusters import SimulatedCluster

FAULTS_MAX = 100


def add_fault(cluster: SimulatedCluster, fault: Fault) -> None:
    """Inject a fault. Raises UsageError if it cannot be applied, and BusyError if too many are active."""
    world = cluster.world
    with world.lock_for_update():
        world.advance()
        if len(cluster.faults) >= FAULTS_MAX:
            raise BusyError(
                f"the cluster already has {FAULTS_MAX} faults",
                field="cluster",
                value=cluster.cluster_id,
                remedy=advise("clear some with `shardlift fault clear`"),
            )
        if fault.node is not None and fault.node not in world.nodes:
            raise UsageError(
                f"the cluster has no node {fault.node!r}",
                field="node",
                value=fault.node,
                remedy="specify one of its nodes",
            )
        _apply_fault(cluster, fault)
        cluster.faults[fault.id] = fault


def list_faults(cluster: SimulatedCluster) -> tuple[Fault, ...]:
    """Return the active faults, oldest first."""
    cluster.world.advance()
    return tuple(cluster.faults.values())


def clear_faults(cluster: SimulatedCluster, fault_id: str | None) -> tuple[Fault, ...]:
    """Remove one fault or all faults, undo their effects, and return them. Raises NotFoundError."""
    with cluster.world.lock_for_update():
        cluster.world.advance()
        if fault_id is not None and fault_id not in cluster.faults:
            raise NotFoundError(
                f"fault {fault_id!r} not found",
                field="fault",
                value=fault_id,
                remedy=advise("`shardlift fault list` lists all faults"),
            )
        ended = [fault for fault in cluster.faults.values() if fault_id in {None, fault.id}]
        for fault in ended:
            del cluster.faults[fault.id]
            _revert_fault(cluster, fault)
        return tuple(ended)


def trigger_step_fault(cluster: SimulatedCluster, node: str, order: int) -> None:
    """Raise DriverError if an injected fault matches this sub-step."""
    cluster.world.advance()
    fault = next(
        (candidate for candidate in cluster.faults.values() if _is_fault_for_step(candidate, node, order)), None
    )
    if fault is None:
        return
    with cluster.world.lock_for_update():
        remaining = _consume_fault(cluster, fault)
    frequency = "each time" if remaining is None else pluralize(remaining, "more time")
    raise DriverError(
        fault.message or f"fault {fault.id} failed this sub-step",
        remedy="retry the task: this fault has expired"
        if remaining == 0
        else advise(
            "run `shardlift fault clear CLUSTER {}`, then try again; otherwise it fails {}", fault.id, frequency
        ),
    )


def consume_call_fault(cluster: SimulatedCluster, call: str) -> Fault | None:
    """Return the fault injected into a CSS API call, or None if there is none.

    A returned fault is counted as having been triggered once.
    """
    cluster.world.advance()
    fault = next(
        (
            candidate
            for candidate in cluster.faults.values()
            if candidate.kind is FaultKind.CALL and candidate.call == call
        ),
        None,
    )
    if fault is not None:
        with cluster.world.lock_for_update():
            _consume_fault(cluster, fault)
    return fault


def record_start_attempt(cluster: SimulatedCluster, node: str) -> None:
    """Count a start attempt against the node's startup fault, and remove the fault once it is exhausted."""
    fault = next(
        (
            candidate
            for candidate in cluster.faults.values()
            if candidate.kind is FaultKind.NO_START and candidate.node == node
        ),
        None,
    )
    if fault is not None and fault.times is not None:
        with cluster.world.lock_for_update():
            if _consume_fault(cluster, fault) == 0:
                _revert_fault(cluster, fault)


def _is_fault_for_step(fault: Fault, node: str, order: int) -> bool:
    return fault.kind is FaultKind.STEP and fault.order == order and fault.node in {None, node}


def _consume_fault(cluster: SimulatedCluster, fault: Fault) -> int | None:
    """Decrement a fault's remaining count and return it, or return None if the fault has no limit."""
    if fault.times is None:
        return None
    remaining = fault.times - 1
    if remaining:
        cluster.faults[fault.id] = replace(fault, times=remaining)
    else:
        cluster.faults.pop(fault.id, None)
    return remaining


def _apply_fault(cluster: SimulatedCluster, fault: Fault) -> None:
    world = cluster.world
    name = fault.node or ""
    node = world.nodes.get(name)
    match fault.kind:
        case FaultKind.SLOW if node is not None:
            node.slowness = fault.factor or 1.0
            world.reroute()
        case FaultKind.NO_START if node is not None:
            node.starts = False
        case FaultKind.DIES if node is not None:
            if node.pid is None:
                raise UsageError(f"{name} is not running", field="node", value=name, remedy="choose a running node")
            world.kill_node(name)
        case FaultKind.HANGS if node is not None:
            if node.pid is None or not node.up:
                raise UsageError(
                    f"{name} is not in the cluster", field="node", value=name, remedy="choose a running node"
                )
            world.hang_node(name)
        case FaultKind.DISK_FULL:
            world.fill_disk(name)
        case _:  # STEP and CALL faults are triggered later.
            return


def _revert_fault(cluster: SimulatedCluster, fault: Fault) -> None:
    world = cluster.world
    name = fault.node or ""
    others = [other for other in cluster.faults.values() if other.kind is fault.kind and other.node == name]
    if (node := world.nodes.get(name)) is None or (others and fault.kind is not FaultKind.SLOW):
        return
    match fault.kind:
        case FaultKind.SLOW:
            node.slowness = (others[-1].factor or 1.0) if others else 1.0
            world.reroute()
        case FaultKind.NO_START:
            node.starts = True
        case FaultKind.DIES if node.pid is None:
            world.start(node)
        case FaultKind.HANGS:
            world.unhang_node(name)
        case FaultKind.DISK_FULL:
            world.free_disk(name)
