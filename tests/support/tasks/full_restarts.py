"""Full-cluster restart upgrades of a simulated cluster, and the expected state after a rollback."""

from __future__ import annotations

from shardlift.model import (
    HookKind,
    Policy,
    Strategy,
    Task,
    TrafficHook,
)
from tests.support.clusters.worlds import OLD, Lab

DOWNTIME = Policy(downtime=True)
HOOK = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))
MASTER, DATA = "lab-1-ess-esn-1-1", "lab-1-ess-esn-2-1"


async def submit(lab: Lab, policy: Policy = DOWNTIME) -> Task:
    return await lab.submit(Strategy.IN_PLACE, policy=policy)


def keeping(lab: Lab) -> set[str]:
    return {name for name, node in lab.world.nodes.items() if node.kept}


async def assert_as_before(lab: Lab) -> None:
    cluster = await lab.service.cluster(lab.cluster.id)
    assert (cluster.kept, keeping(lab), cluster.image_id) == (None, set(), OLD.id)
    assert {node.image_id for node in cluster.nodes} == {OLD.id}
    assert (lab.versions(), lab.settings, lab.world.without_clients) == ({"2.19.4"}, ({}, {}, set()), set())
    assert all(node.working for node in lab.world.nodes.values())
    assert lab.world.lost() == {}
