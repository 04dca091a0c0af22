"""Test for the system indices checkbox on the web UI's rebuild page."""

import pytest

from tests.support.api.api_project import NEW, ApiProject, add_cluster
from tests.support.api.web_ui_client import create_sign_in_link, sign_in_with_link

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_rebuild_page_keeps_system_indices_choice(world: ApiProject) -> None:
    cluster = await add_cluster(world.api, world.credentials, "rebuild-form", "az-a")
    browser = await sign_in_with_link(world.api, await create_sign_in_link(world.api, world.api.app.state.owner_token))
    for value, ending in (("", ">"), ("yes", " checked>")):
        page = await browser.get(f"/clusters/{cluster.id}/rebuild", params={"image": NEW, "system_indices": value})
        assert (page.status_code, f'name="system_indices" value="yes"{ending}' in page.text) == (200, True)
