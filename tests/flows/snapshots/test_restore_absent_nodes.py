"""Tests that a restore never replaces data that only an absent node has."""

from dataclasses import replace

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Cluster, CopyState, ShardCopy
from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.safety_snapshot import list_indices_on_absent_nodes
from shardlift.restores.service import StartedRestore
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True
UNREPLICATED = pytest.mark.lab(indices=1, shards=3, replicas=0)


async def lose_node(lab: SimulationLab) -> str:
    await lab.service.snapshots.create(lab.cluster, "saved")
    await lab.clock.sleep(600)
    name = next(node for node in lab.world.nodes if node != lab.world.elected)
    lab.world.kill_node(name)
    await lab.clock.sleep(120)
    return name


async def replace_index(lab: SimulationLab, cluster: Cluster, confirm: str = "lab-1") -> StartedRestore:
    options = RestoreOptions(replace=True, confirm=confirm)
    return await lab.service.restores.start_restore(cluster, "saved", renaming=RenamePattern(), options=options)


@UNREPLICATED
async def test_restore_is_refused_while_absent_node_may_hold_primary(lab: SimulationLab, wording) -> None:
    await lose_node(lab)
    with pytest.raises(RefusedError) as refusal:
        await replace_index(lab, lab.cluster)
    assert refusal.value.explanation == wording
    assert list(lab.world.snapshots) == ["saved"]


@UNREPLICATED
async def test_restore_reports_unsaved_index_once_node_is_forgotten(lab: SimulationLab, wording) -> None:
    lost = await lose_node(lab)
    cluster = replace(lab.cluster, nodes=tuple(node for node in lab.cluster.nodes if node.name != lost))
    with pytest.raises(UsageError) as raised:
        await replace_index(lab, cluster, confirm="")
    assert raised.value.message == wording
    started = await replace_index(lab, cluster)
    assert (started.unsaved, ["index-0" in warning for warning in started.report.warnings]) == (("index-0",), [True])


@pytest.mark.lab(indices=1, shards=3, replicas=1)
async def test_absent_node_without_only_copy_does_not_prevent_restore(lab: SimulationLab) -> None:
    await lose_node(lab)
    assert (await replace_index(lab, lab.cluster)).unsaved == ()


@pytest.mark.parametrize(
    ("reasons", "is_protected"),
    [
        (["NODE_LEFT"], True),
        (["CLUSTER_RECOVERED"], True),
        (["ALLOCATION_FAILED"], False),
        (["ALLOCATION_FAILED", "PRIMARY_FAILED"], False),
        (["ALLOCATION_FAILED", "NODE_LEFT"], True),
        (["EXISTING_INDEX_RESTORED"], False),
    ],
)
def test_corrupt_shard_stays_replaceable(reasons: list[str], *, is_protected: bool) -> None:
    copies = [
        ShardCopy("books", 0, not at, CopyState.UNASSIGNED, None, unassigned_reason=reason)
        for at, reason in enumerate(reasons)
    ]
    assert list_indices_on_absent_nodes(["books"], copies) == ["books"] * is_protected
