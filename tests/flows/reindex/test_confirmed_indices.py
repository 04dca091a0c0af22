"""A rebuild replaces only the indices that the operator has confirmed."""

from dataclasses import replace

import pytest

from shardlift.errors import RefusedError
from shardlift.model import UpgradePath, UpgradePathStatus, Version
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import NEW, SimulationLab

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow

LISTED = ("index-0", "index-1")
COPIES = {f"rebuilt-2-{name}" for name in LISTED}
TOO_OLD = Version(1, 3, 20)


@pytest.fixture(autouse=True)
def old_indices(lab: SimulationLab) -> None:
    for index in lab.world.indices.values():
        index.created_on = TOO_OLD


def add_old_index(lab: SimulationLab, spec: IndexSpec) -> None:
    lab.world.create_index(spec)
    lab.world.indices[spec.name].created_on = TOO_OLD


def restore_old_index(lab: SimulationLab) -> None:
    add_old_index(lab, IndexSpec("restored", settings={"index.creation_date": "1600000000000"}))


async def start_upgrade(lab: SimulationLab) -> None:
    request = UpgradeRequest(lab.cluster.id, NEW.reference, reindex=True, snapshot=False)
    await lab.service.upgrades.start(replace(request, confirmed_indices=LISTED))


async def advance_path(lab: SimulationLab) -> UpgradePath:
    await lab.clock.sleep(60)  # until the new shards have started
    await lab.advance_jobs()
    return await lab.service.upgrade_paths.load_latest(lab.cluster)


async def test_rebuild_is_refused_if_another_index_has_appeared(lab: SimulationLab, wording) -> None:
    restore_old_index(lab)
    await lab.clock.sleep(60)
    with pytest.raises(RefusedError) as refused:
        await lab.service.reindexing.start(lab.cluster, NEW, confirmed_indices=LISTED)
    assert f"{refused.value.message}\n{refused.value.remedy}" == wording
    await lab.advance_jobs()
    assert lab.world.indices.keys() == {*LISTED, "restored"}


async def test_rebuild_starts_if_a_confirmed_index_is_gone(lab: SimulationLab) -> None:
    await lab.service.reindexing.start(lab.cluster, NEW, confirmed_indices=(*LISTED, "expired"))
    await lab.advance_jobs()
    assert lab.world.indices.keys() == COPIES


async def test_upgrade_waits_for_the_confirmation_of_an_index_that_is_restored_later(lab: SimulationLab, wording):
    await start_upgrade(lab)
    restore_old_index(lab)
    path = await advance_path(lab)
    assert lab.world.indices.keys() == {*COPIES, "restored"}
    assert path.waiting_for == wording
    assert not path.reindex, "the web UI then offers the rebuild"

    await lab.service.upgrade_paths.allow_rebuilds(lab.cluster, ["restored"])
    path = await advance_path(lab)
    assert lab.world.indices.keys() == {*COPIES, "rebuilt-2-restored"}
    assert (path.status, path.begun) == (UpgradePathStatus.RUNNING, 1)


async def test_upgrade_rebuilds_an_index_that_is_created_after_its_start(lab: SimulationLab) -> None:
    await start_upgrade(lab)
    await lab.clock.sleep(1)
    add_old_index(lab, IndexSpec("today"))
    await advance_path(lab)
    assert lab.world.indices.keys() == {*COPIES, "rebuilt-2-today"}
