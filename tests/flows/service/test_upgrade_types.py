"""Tests for upgrading to a different image of the same version.

`tests/unit/service/test_upgrade_types.py` covers all pairs of images.
"""

from dataclasses import replace

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Image, Strategy, TaskStatus
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

OLD, NEXT = make_sim_image("2.19.4"), make_sim_image("2.19.5")


def make_newer_image(image: Image, number: int = 1) -> Image:
    """Return a newer image of the same engine version."""
    release = f"{image.version}_1.{number}.0_1217"
    return replace(image, id=f"{image.id}-{number}", display_name=release, priority=image.priority + number)


PATCHED, PATCHED_TWICE = make_newer_image(OLD), make_newer_image(OLD, 2)
IMAGES = (PATCHED_TWICE, PATCHED, OLD, NEXT)
pytestmark = [pytest.mark.slow, pytest.mark.lab(images=IMAGES)]


async def list_target_image_ids(lab: SimulationLab, upgrade_type: str) -> list[str]:
    return [image.id for image in await lab.service.list_targets(lab.cluster.id, upgrade_type)]


async def test_upgrade_path_within_same_version_has_one_hop(lab: SimulationLab, wording) -> None:
    report = await lab.service.upgrades.check(UpgradeRequest(lab.cluster.id, PATCHED.id), kind=UpgradeKind.PATH)
    assert [hop.hop.image.id for hop in report.hops] == [PATCHED.id]
    assert report.blocking == ()
    with pytest.raises(RefusedError) as raised:
        await lab.service.upgrades.check(UpgradeRequest(lab.cluster.id, OLD.id), kind=UpgradeKind.PATH)
    assert raised.value.message == wording


async def test_same_version_upgrade_offers_only_newer_images(lab: SimulationLab) -> None:
    assert await list_target_image_ids(lab, "same") == [PATCHED_TWICE.id, PATCHED.id]
    await lab.service.upgrade(UpgradeRequest(lab.cluster.id, PATCHED.id, Strategy.IN_PLACE, upgrade_type="same"))
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    cluster = await lab.service.load_cluster(lab.cluster.id)
    assert (str(cluster.version), cluster.image_id) == ("2.19.4", PATCHED.id)
    assert {node.image_id for node in cluster.nodes} == {PATCHED.id}
    assert {node.image_id for node in lab.world.nodes.values()} == {PATCHED.id}
    assert await list_target_image_ids(lab, "same") == [PATCHED_TWICE.id]


@pytest.mark.lab(images=IMAGES, runs=PATCHED)
async def test_same_version_upgrade_rejects_older_image(lab: SimulationLab, wording) -> None:
    """An operator can still switch to an older image by omitting the upgrade type."""
    request = UpgradeRequest(lab.cluster.id, OLD.id, Strategy.IN_PLACE)
    with pytest.raises(UsageError) as raised:
        await lab.service.upgrade(replace(request, upgrade_type="same"))
    assert (raised.value.field, raised.value.value) == ("target_image_id", OLD.id)
    assert raised.value.message == wording
    first = (await lab.service.upgrade(request)).total[0]
    await lab.crash_at_event("journaled", first, 12)
    assert lab.world.nodes[first].image_id == OLD.id


async def test_new_task_upgrades_remaining_nodes_to_new_image(lab: SimulationLab, wording) -> None:
    task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, PATCHED.id, upgrade_type="same"))
    first, *remaining = task.total
    await lab.crash_at_event("begun", remaining[0], 0)
    await lab.service.abort(task.id)
    message = (await lab.run_tasks()).fail_message or ""
    assert f"{PATCHED.display_name} ({first})" in message, "the version is the same"
    assert message == wording
    assert await list_target_image_ids(lab, "same") == [PATCHED_TWICE.id, PATCHED.id]
    await lab.service.backend.open_engine(lab.cluster).fetch_health(wait_stable=True, timeout_s=600)
    new_task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, PATCHED.id, upgrade_type="same"))
    assert {*new_task.total} == {*remaining}
