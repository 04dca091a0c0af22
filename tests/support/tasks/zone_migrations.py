"""Zone migration requests, and the expected placement of shard copies."""

from shardlift.model.requests import MigrateRequest
from tests.support.clusters.worlds import SimulationLab

A, B, C, D = "zone-a", "zone-b", "zone-c", "zone-d"
BEFORE, DURING, AFTER = f"{A},{B},{C}", f"{A},{B}", f"{A},{B},{D}"
SPREAD = f"{A},{B},{C}"


def make_migrate_request(lab: SimulationLab, source: str = C, target: str = D) -> MigrateRequest:
    return MigrateRequest(lab.cluster.id, source, target)


def assert_copies_in_distinct_zones(lab: SimulationLab) -> None:
    assert lab.world.count_lost_writes() == {}
    assert not lab.world.routing.list_unassigned()
    for group in {copy.group for copy in lab.world.copies}:
        zones = [lab.world.nodes[copy.node or ""].zone for copy in lab.world.get_shard_copies(group)]
        assert len({*zones}) == len(zones), group
