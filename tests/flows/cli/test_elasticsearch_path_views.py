"""What the operator sees during an upgrade path from Elasticsearch 7.17 to 9."""

import pytest

from shardlift.model import EngineKind, Policy
from shardlift.model.requests import UpgradeKind, UpgradeRequest
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import IndexSpec
from tests.support.api.lab_views import views

__all__ = ["views"]

VIRTUAL_TIME = True
IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("7.17.29", "8.19.21", "9.5.3"))
pytestmark = [pytest.mark.slow, pytest.mark.lab(images=IMAGES, runs=IMAGES[0])]


async def start_path(lab, **options):
    request = UpgradeRequest(cluster_id=lab.cluster.id, image=IMAGES[-1].reference, **options)
    await lab.service.upgrades.start(request, kind=UpgradeKind.PATH)


async def wait_for_operator_or_end(views):
    """Return the summary as text."""
    while True:
        await views.lab.clock.sleep(120)
        if (summary := (await views.fetch_status())["summary"])["state"] not in {"running", "waiting"}:
            return str(summary)


@pytest.mark.long
async def test_each_approval_and_final_message_name_kibana_version(views):
    lab, tasks = views.lab, []
    lab.world.create_index(IndexSpec(".kibana_1", 1, 1, 1000))
    await lab.clock.sleep(60)
    await start_path(lab, reindex=True, policy=Policy(canary=True))
    async with lab.run_background_worker():
        for image in IMAGES[1:]:
            assert f"upgrade Kibana to {image.version}" in await wait_for_operator_or_end(views)
            lab.world.indices[".kibana_1"].created_on = IMAGES[1].version  # Elasticsearch's own migration
            tasks += await lab.service.store.list_running_tasks(lab.cluster.id)
            await lab.service.approve(tasks[-1].id)
        await wait_for_operator_or_end(views)
    first, last = [str(await views.get(f"tasks/{task.id}/status")) for task in tasks]
    assert ("Kibana runs version" in first, "Kibana runs version 9.5.3" in last) == (False, True)


@pytest.mark.parametrize("reindex", [False, True])
@pytest.mark.long
async def test_waiting_path_offers_write_block_for_index_without_source(views, reindex):
    views.lab.world.indices["index-0"].mappings = {"_source": {"enabled": False}}
    await start_path(views.lab, reindex=reindex)
    async with views.lab.run_background_worker():
        summary = await wait_for_operator_or_end(views)
    assert "does not store complete documents" in summary
    assert "PUT index-0/_block/write" in summary
