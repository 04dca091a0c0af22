"""Tests that the shard copies of a restarted simulated node recover as fast as those of a real node."""

import pytest

from shardlift.model import Health, Version
from shardlift.simulator.builder import build_world
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.entities import MIB, IndexSpec
from tests.support.clusters.worlds import make_cluster
from trials.virtual_time import VirtualClock

VIRTUAL_TIME = True
_ALLOCATION = "cluster.routing.allocation"
# Copies per node, concurrent recoveries, and the mean seconds of the "Cluster rejoin" sub-step. Measured on two idle
# cores during an in-place upgrade of three nodes from OpenSearch 2.19.4 to 3.4.0 (docs/dev/performance.md).
_MEASUREMENTS = [
    (15, 8, 2.4),
    (15, 64, 1.9),
    (45, 8, 4.8),
    (45, 24, 3.2),
    (45, 64, 2.4),
    (205, 8, 17.2),
    (205, 64, 7.4),
    (205, 250, 5.6),
]


@pytest.mark.parametrize(("copies", "concurrency", "real_s"), _MEASUREMENTS)
async def test_simulated_recovery_time_matches_real_nodes(copies: int, concurrency: int, real_s: float) -> None:
    """Allow a 25% difference, which is about the variation between real runs."""
    indices = [IndexSpec(f"index-{at}", 3, 1, 100 * MIB) for at in range(round(copies / 2))]
    world = build_world(make_cluster("p", 3, ("zone-a",)), VirtualClock(), indices=indices)
    world.put_cluster_setting("persistent", f"{_ALLOCATION}.node_concurrent_recoveries", str(concurrency))
    node = next(iter(world.nodes.values()))
    world.put_cluster_setting("persistent", f"{_ALLOCATION}.enable", "primaries")
    world.stop(node)
    node.version = Version(3, 4, 0)
    world.start(node)
    while not node.up:
        await world.clock.sleep(0.1)
        world.advance()
    start_s = world.clock.elapsed_s()
    world.put_cluster_setting("persistent", f"{_ALLOCATION}.enable", None)
    health = await SimEngine(world).fetch_health(wait_stable=True, wait_status=Health.GREEN, timeout_s=100)
    assert (health.status, health.timed_out) == (Health.GREEN, False)
    assert world.clock.elapsed_s() - start_s == pytest.approx(real_s, rel=0.25)
