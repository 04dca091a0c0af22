"""Tests for where a way back gets its repository definition, and for what the check says to save."""

from dataclasses import replace

import pytest

from shardlift.model import ADOPTED, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.restore_points import RestorePoint, SnapshotInventory
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.summary.recovery_options import describe_recovery_options
from shardlift.summary.restore_sources import load_restore_source
from shardlift.summary.state_loader import load_cluster_state
from tests.support.clusters.worlds import NEW, OLD

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow


async def test_snapshot_without_a_saved_origin_uses_the_current_definition(lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "nightly")  # a simulated cluster saves no origin
    await lab.clock.sleep(600)
    async with lab.service.backend.open_engine(lab.cluster) as engine:
        inventory = SnapshotInventory.from_observation(await engine.observe(backups=True), lab.cluster)
    state = await load_cluster_state(lab.service, lab.cluster, None)
    state = replace(state, cluster=replace(state.cluster, driver=ADOPTED))
    point = RestorePoint(OLD.version, ("nightly",), ("shardlift",))
    source = await load_restore_source(lab.service, state, point, (), inventory)
    assert source.origin.repositories[source.repository].settings == {"location": lab.world.repository_location}
    assert (await load_restore_source(lab.service, state, point, (), None)).origin is None


@pytest.mark.parametrize(
    ("index", "saved"),
    [
        ("films", []),
        (".security-7", ["The nodes' configuration"]),
        (".opendistro_security", ["The nodes' configuration and the admin certificate"]),
    ],
)
async def test_check_says_what_to_save_of_a_secured_cluster(lab, index: str, saved: list[str]) -> None:
    lab.world.create_index(IndexSpec(index, 1, 1, MIB))
    await lab.clock.sleep(60)
    report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, Strategy.IN_PLACE))
    facts = describe_recovery_options(lab.cluster, [report], lab.clock.now())
    assert [fact.answer for fact in facts if fact.label == "Save first"] == saved
