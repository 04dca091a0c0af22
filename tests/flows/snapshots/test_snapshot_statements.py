"""What the views say about a snapshot follows the repository, and what is known about the cluster."""

import re
from dataclasses import replace

import pytest

from shardlift.model import EngineKind, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator import snapshots
from shardlift.simulator.builder import make_sim_image
from tests.support.api.lab_views import views

__all__ = ["views"]

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow
IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("8.18.0", "9.0.0"))


@pytest.mark.lab(nodes=3)
async def test_no_view_of_an_upgrade_says_that_its_deleted_snapshot_exists(views) -> None:
    lab = views.lab
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    await lab.run_tasks()
    (name,) = lab.world.snapshots
    snapshots.delete_snapshot(lab.world, name)
    await lab.clock.sleep(120)
    page = await views.fetch_page_text(f"/tasks/{task.id}")
    report = (await views.get(f"tasks/{task.id}/report"))["html"]
    document = await views.get(f"tasks/{task.id}?summary=true")
    for text in (page, re.sub(r"<[^>]*>", "", report), str(document)):
        assert set(re.findall(rf"{name},? (\w+ \w+)", text)) == {"was taken", "no longer"}


async def test_restore_result_offers_its_safety_snapshot_only_while_that_exists(views) -> None:
    lab = views.lab
    await lab.service.snapshots.create(lab.cluster, "first")
    await lab.clock.sleep(60)
    form = {"snapshot": "first", "into": "", "chosen": "", "rename": "", "replace": "yes"}
    confirmation = {"confirm": lab.cluster.name, "confirmed_for": "snapshot=first&into=&chosen=&rename="}
    response = await views.browser.submit_form(f"/clusters/{lab.cluster.id}/restore", **form, **confirmation)
    result = response.headers["location"]
    assert "To undo this restore" in await views.fetch_page_text(result)

    await lab.clock.sleep(60)
    (safety,) = lab.world.snapshots.keys() - {"first"}
    snapshots.delete_snapshot(lab.world, safety)
    text = await views.fetch_page_text(result)
    assert "To undo this restore" not in text
    assert f"{safety}, which no longer exists" in text


@pytest.mark.lab(nodes=3, images=IMAGES, runs=IMAGES[0])
async def test_list_has_the_release_that_took_a_snapshot_in_place_of_a_range(views) -> None:
    lab, reported, adopted_at = views.lab, "8.17.5-9.0.0", views.lab.clock.now()
    await lab.clock.sleep(60)
    lab.world.advance()
    snapshots.start_snapshot(lab.world, "nightly", "*")
    await lab.clock.sleep(60)
    await lab.service.upgrade(UpgradeRequest(lab.cluster.id, IMAGES[1].id, Strategy.IN_PLACE))
    await lab.run_tasks()
    saved = lab.world.snapshots
    nightly, own = saved.values()
    saved["nightly"] = nightly = replace(nightly, is_own=False)
    saved["foreign"] = replace(nightly, name="foreign", uuid="foreign", foreign=True)
    saved["ancient"] = replace(
        nightly, name="ancient", uuid="ancient", started_at=nightly.started_at.replace(year=2020)
    )
    saved |= {name: replace(snapshot, version=reported) for name, snapshot in saved.items()}
    listed = await lab.service.snapshots.list(replace(await lab.reload_cluster(), created_at=adopted_at))
    versions = {entry.observed.name: entry.observed.version for entry in listed}
    assert versions == {own.name: "8.18.0", "nightly": "8.18.0", "foreign": reported, "ancient": reported}
