"""Full-cluster restart upgrades of a simulated cluster, and the expected state after a rollback."""

from shardlift.model import (
    HookKind,
    Policy,
    Strategy,
    Task,
    TrafficHook,
)
from tests.support.clusters.worlds import OLD, SimulationLab

DOWNTIME = Policy(downtime=True)
HOOK = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))
MASTER, DATA = "lab-1-ess-esn-1-1", "lab-1-ess-esn-2-1"


async def submit_full_restart_upgrade(lab: SimulationLab, policy: Policy = DOWNTIME) -> Task:
    return await lab.submit_upgrade(Strategy.IN_PLACE, policy=policy)


def list_nodes_with_rollback_data(lab: SimulationLab) -> set[str]:
    return {name for name, node in lab.world.nodes.items() if node.kept}


async def assert_original_state(lab: SimulationLab) -> None:
    cluster = await lab.service.load_cluster(lab.cluster.id)
    assert (cluster.kept, list_nodes_with_rollback_data(lab), cluster.image_id) == (None, set(), OLD.id)
    assert {node.image_id for node in cluster.nodes} == {OLD.id}
    assert (lab.get_versions(), lab.settings, lab.world.without_clients) == ({"2.19.4"}, ({}, {}, set()), set())
    assert all(node.is_active_member for node in lab.world.nodes.values())
    assert lab.world.count_lost_writes() == {}
