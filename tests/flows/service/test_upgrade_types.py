"""Tests for upgrading to a different image of the same version.

`tests/unit/service/test_upgrade_types.py` covers all pairs of images.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.errors import RefusedError, UsageError
from shardlift.model import Image, Strategy, TaskStatus
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.simulator.build import sim_image
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True

OLD, NEXT = sim_image("2.19.4"), sim_image("2.19.5")


def newer(image: Image, number: int = 1) -> Image:
    """Return a newer image of the same engine version."""
    release = f"{image.version}_1.{number}.0_1217"
    return replace(image, id=f"{image.id}-{number}", display_name=release, priority=image.priority + number)


PATCHED, PATCHED_TWICE = newer(OLD), newer(OLD, 2)
IMAGES = (PATCHED_TWICE, PATCHED, OLD, NEXT)
pytestmark = pytest.mark.lab(images=IMAGES)


async def listed(lab: Lab, upgrade_type: str) -> list[str]:
    return [image.id for image in await lab.service.targets(lab.cluster.id, upgrade_type)]


async def test_an_upgrade_path_to_another_image_of_the_version_is_one_hop(lab: Lab) -> None:
    report = await lab.service.upgrades.check(UpgradeRequest(lab.cluster.id, PATCHED.id), kind=UpgradeKind.PATH)
    assert [hop.hop.image.id for hop in report.hops] == [PATCHED.id]
    assert report.blocking == ()
    with pytest.raises(RefusedError, match="already runs this image"):
        await lab.service.upgrades.check(UpgradeRequest(lab.cluster.id, OLD.id), kind=UpgradeKind.PATH)


async def test_the_type_same_ends_with_the_newest_image_of_the_version(lab: Lab) -> None:
    assert await listed(lab, "same") == [PATCHED_TWICE.id, PATCHED.id]
    await lab.service.upgrade(UpgradeRequest(lab.cluster.id, PATCHED.id, Strategy.IN_PLACE, upgrade_type="same"))
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    cluster = await lab.service.cluster(lab.cluster.id)
    assert (str(cluster.version), cluster.image_id) == ("2.19.4", PATCHED.id)
    assert {node.image_id for node in cluster.nodes} == {PATCHED.id}
    assert {node.image_id for node in lab.world.nodes.values()} == {PATCHED.id}
    assert await listed(lab, "same") == [PATCHED_TWICE.id]


@pytest.mark.lab(images=IMAGES, runs=PATCHED)
async def test_the_type_same_never_goes_back_to_an_older_image(lab: Lab) -> None:
    """An operator can still switch to an older image by omitting the upgrade type."""
    request = UpgradeRequest(lab.cluster.id, OLD.id, Strategy.IN_PLACE)
    with pytest.raises(UsageError, match="not newer"):
        await lab.service.upgrade(replace(request, upgrade_type="same"))
    first = (await lab.service.upgrade(request)).total[0]
    await lab.crash_at("journaled", first, 12)
    assert lab.world.nodes[first].image_id == OLD.id


async def test_a_new_task_upgrades_the_other_nodes_to_a_new_image(lab: Lab) -> None:
    task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, PATCHED.id, upgrade_type="same"))
    first, *left = task.total
    await lab.crash_at("begun", left[0], 0)
    await lab.service.abort(task.id)
    message = (await lab.drive()).fail_message or ""
    assert f"1 of 3 nodes run {PATCHED.display_name} ({first})" in message, "the version is the same"
    assert await listed(lab, "same") == [PATCHED_TWICE.id, PATCHED.id]
    await lab.service.backend.engine(lab.cluster).health(wait_stable=True, timeout_s=600)
    again = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, PATCHED.id, upgrade_type="same"))
    assert {*again.total} == {*left}
