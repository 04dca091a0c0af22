"""Tests for deleting a snapshot and for restoring over an index in the web UI."""

import html
import re
from dataclasses import replace

import pytest

from shardlift.model import SnapshotState
from shardlift.simulator.snapshots import register_repository
from tests.support.api.web_ui_client import create_sign_in_link, sign_in_with_link, sign_in_with_token

pytestmark = [pytest.mark.asyncio(loop_scope="session"), pytest.mark.slow]

REPLACE = {"snapshot": "nightly", "replace": "yes"}


@pytest.fixture
async def url(world):
    await world.service.snapshots.create(world.cluster, "nightly")
    while (await world.service.snapshots.list(world.cluster))[0].observed.state is not SnapshotState.SUCCESS:
        await world.service.clock.sleep(0.01)
    return f"/clusters/{world.cluster.id}"


@pytest.fixture
async def owner(world):
    return await sign_in_with_link(world.api, await create_sign_in_link(world.api, world.api.app.state.owner_token))


async def list_names(world):
    return [snapshot.observed.name for snapshot in await world.service.snapshots.list(world.cluster)]


def read_hidden_choices(page):
    return html.unescape(re.findall(r'name="confirmed_for" value="([^"]*)"', page.text)[0])


async def list_deletion_targets(browser, url):
    return re.findall(r'delete\?snapshot=([^"]*)"', (await browser.get(f"{url}/snapshots")).text)


async def test_snapshot_is_deleted_only_after_the_question(world, url, owner):
    (target,) = await list_deletion_targets(owner, url)
    assert (
        "nightly from the repository shardlift" in (await owner.get(f"{url}/snapshots/delete?snapshot={target}")).text
    )
    assert await list_names(world) == ["nightly"]
    await owner.submit_form(f"{url}/snapshots/delete", snapshot=target)
    assert await list_names(world) == []


async def test_archived_snapshot_is_not_mistaken_for_a_newer_one_with_its_name(world, url, owner):
    simulated = world.service.backend.simulated.get(world.cluster.id).world
    archive = {"type": "fs", "settings": {"location": simulated.repository_location, "readonly": "true"}}
    register_repository(simulated, "archive", archive)
    register_repository(simulated, "shardlift", {"type": "fs", "settings": {"location": "rotated"}})
    simulated.snapshots["nightly"] = replace(simulated.archived[archive["settings"]["location"]][0], uuid="newer")

    _, archived = await list_deletion_targets(owner, url)
    await owner.submit_form(f"{url}/snapshots/delete", snapshot=archived)
    assert await list_names(world) == ["nightly", "nightly"]
    assert f'<option value="{archived}">nightly (in archive)' in (await owner.get(f"{url}/snapshots")).text


async def test_refused_restore_names_the_fields_of_its_form(url, owner):
    page = await owner.submit_form(f"{url}/restore", snapshot="nightly")
    (error,) = re.findall(r'class="error"[^>]*>(.*?)</', page.text)
    assert re.findall("“(.*?)”", error) == ["New names", "Replace existing indices"]


async def test_replacement_needs_the_name_after_the_page_has_named_the_indices(world, url, owner):
    question = await owner.submit_form(f"{url}/restore", **REPLACE, confirm="books")
    assert ("index-1" in question.text, await list_names(world)) == (True, ["nightly"])
    choices = read_hidden_choices(question)
    done = await owner.submit_form(f"{url}/restore", **REPLACE, confirm="books", confirmed_for=choices)
    safety, _ = await list_names(world)
    assert safety in (await owner.get(done.headers["location"])).text


async def test_confirmation_does_not_cover_changed_choices(world, url, owner):
    choices = read_hidden_choices(await owner.submit_form(f"{url}/restore", **REPLACE, chosen="index-1"))
    page = await owner.submit_form(f"{url}/restore", **REPLACE, confirm="books", confirmed_for=choices)
    assert (page.status_code, await list_names(world)) == (400, ["nightly"])


async def test_operator_cannot_replace_an_index(world, url):
    operator = await sign_in_with_token(world.api, world.credentials.token)
    assert (await operator.submit_form(f"{url}/restore", **REPLACE, confirm="books")).status_code == 403
