"""Helpers that make the snapshots of a simulated cluster slow, or make them fail."""

from shardlift.errors import EngineError
from shardlift.simulator import snapshots
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import SimulationLab

HOUR_S = 3600
DISK_FULL = EngineError("repository_exception: no space left on device", status=500)
_BYTES_PER_S = 40 * MIB  # for each data node


def _add_new_data(lab: SimulationLab, duration_s: float) -> str:
    """Create an index that a snapshot needs this long for. Its size must be reset before the disks are checked."""
    name = f"new-{len(lab.world.indices)}"
    lab.world.create_index(IndexSpec(name, 1, 1, MIB))
    data_nodes = sum(node.up and node.is_data_node for node in lab.world.nodes.values())
    lab.world.indices[name].copy_bytes = int(duration_s * _BYTES_PER_S * data_nodes)
    return name


def slow_down_snapshots(lab: SimulationLab, *durations_s: float) -> None:
    """Let Shardlift's next snapshots take these times. Later ones take a second."""
    remaining, enlarged = list(durations_s), []

    def change_size(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "take_snapshot") and remaining:
            enlarged.append(_add_new_data(lab, remaining.pop(0)))
        elif (when, call) == ("after", "take_snapshot") and enlarged:
            lab.world.indices[enlarged.pop()].copy_bytes = MIB

    lab.fault = change_size


def fail_snapshots(lab: SimulationLab) -> None:
    def refuse(when: str, call: str, _where: str) -> None:
        if (when, call) == ("before", "take_snapshot"):
            raise DISK_FULL

    lab.fault = refuse


def repair_snapshots(lab: SimulationLab) -> None:
    lab.fault = lambda *_point: None


def start_scheduled_snapshot(lab: SimulationLab, duration_s: float, name: str = "nightly") -> None:
    """Start a snapshot without Shardlift, as SLM and SM do."""
    lab.world.advance()
    index = _add_new_data(lab, duration_s)
    snapshots.start_snapshot(lab.world, name, "*")
    lab.world.indices[index].copy_bytes = MIB
