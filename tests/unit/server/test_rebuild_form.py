"""Tests for index rebuilds in the web UI."""

from dataclasses import replace

import pytest

from shardlift.model import Rebuild
from shardlift.model.job import JobKind
from shardlift.operations import build_job
from shardlift.store.jobs import JobStore
from tests.support.api.api_project import NEW, ApiProject, add_cluster
from tests.support.api.web_ui_client import create_sign_in_link, sign_in_with_link

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_rebuild_page_keeps_system_indices_choice(world: ApiProject) -> None:
    cluster = await add_cluster(world.api, world.credentials, "rebuild-form", "az-a")
    browser = await sign_in_with_link(world.api, await create_sign_in_link(world.api, world.api.app.state.owner_token))
    for value, ending in (("", ">"), ("yes", " checked>")):
        page = await browser.get(f"/clusters/{cluster.id}/rebuild", params={"image": NEW, "system_indices": value})
        assert (page.status_code, f'name="system_indices" value="yes"{ending}' in page.text) == (200, True)


async def test_rebuild_that_another_client_has_started_is_shown_and_can_be_stopped(world: ApiProject) -> None:
    cluster = await add_cluster(world.api, world.credentials, "rebuilding", "az-a")
    job = build_job(cluster, JobKind.REINDEX, world.target.id, cluster.created_at)
    await JobStore(world.service.store.database).add(replace(job, rebuilds=(Rebuild("books", "rebuilt-2-books"),)))
    browser = await sign_in_with_link(world.api, await create_sign_in_link(world.api, world.api.app.state.owner_token))
    url = f"/clusters/{cluster.id}"
    page = (await browser.get(f"{url}/rebuild")).headers["location"]  # instead of an offer to rebuild
    assert page == f"{url}/rebuilds/{job.id}"
    assert f'action="{url}/rebuild/stop"' in (await browser.get(page)).text
    assert (await browser.submit_form(f"{url}/rebuild/stop")).headers["location"] == page
    assert (await world.service.rebuilds.find_latest(cluster)).aborting
    assert (await browser.get(f"/clusters/{world.cluster.id}/rebuilds/{job.id}")).status_code == 404
