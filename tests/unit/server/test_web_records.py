"""Tests that the web UI's history, activity and groups say what has happened, and that a reload repeats nothing."""

import html
import re
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest

from shardlift.access.sessions import Role, SessionUser
from shardlift.errors import RefusedError
from shardlift.model import TaskStatus
from shardlift.model.requests import Control, UpgradeRequest
from shardlift.server.web.forms import Form
from shardlift.server.web.views.history import format_task_title
from shardlift.service.clusters.names import convert_to_cluster_name, validate_adopted_cluster_name
from shardlift.store.keys import hash_token
from shardlift.store.sessions import SessionStore
from tests.support.api.api_project import NEW, add_cluster
from tests.support.api.web_ui_client import Browser, create_sign_in_link, sign_in_with_link, sign_in_with_token
from tests.support.clusters.samples import START, make_task
from trials.path_controls import control_path

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def read(browser, path):
    return html.unescape((await browser.get(path)).text.partition("<main")[2])


async def sign_in_as_owner(world):
    return await sign_in_with_link(world.api, await create_sign_in_link(world.api, world.api.app.state.owner_token))


async def start_group(world):
    second = await add_cluster(world.api, world.credentials, "second", "az-a")
    requests = [UpgradeRequest(cluster.id, NEW) for cluster in (world.cluster, second)]
    return await world.service.upgrades.enqueue(requests), second


async def test_click_on_a_user_filters_the_activity(world):
    key = await world.service.keys.create(world.credentials.project_id, "deploy")
    await sign_in_with_token(world.api, key.token)
    browser = await sign_in_with_token(world.api, world.credentials.token)
    (link,) = re.findall(r'href="([^"]*)">deploy', await read(browser, "/activity"))
    assert "1 record." in await read(browser, link)


async def test_sign_in_is_recorded(world):
    browser = await sign_in_with_token(world.api, world.credentials.token)
    assert "Sign in" in await read(browser, "/activity")


async def test_wrong_token_in_the_form_is_recorded_for_the_web_ui(world):
    await Browser(world.api).post("/sign-in", data={"token": "wrong"})
    record = (await world.service.audit.list(None, limit=1)).items[0]
    assert (record.action, record.door) == ("sign_in", "page")


async def test_revoked_key_keeps_its_name(world):
    key = await world.service.keys.create(world.credentials.project_id, "nightly")
    headers = {"X-Auth-Token": world.api.app.state.owner_token, "accept": "application/json"}
    (await Browser(world.api).delete(f"/api/v1/keys/{key.ak}", headers=headers)).raise_for_status()
    browser = await sign_in_with_token(world.api, world.credentials.token)
    assert f"nightly (key {key.ak[:8]})" in await read(browser, "/activity")


@pytest.mark.slow
async def test_group_has_links_from_its_clusters_and_from_the_activity(world):
    second = await add_cluster(world.api, world.credentials, "second", "az-a")
    body = {"clusters": [world.cluster.id, second.id], "image": NEW}
    group_id = (await world.call("POST", "/api/v1/groups", body=body)).raise_for_status().json()["group_id"]
    browser = await sign_in_with_token(world.api, world.credentials.token)
    assert f'href="/groups/{group_id}"' in await read(browser, f"/clusters/{second.id}")
    assert f'href="/groups/{group_id}"' in await read(browser, "/activity")


@pytest.mark.slow
async def test_guest_can_follow_a_group(world):
    group_id, _ = await start_group(world)
    guest = await sign_in_with_link(
        world.api, await create_sign_in_link(world.api, world.credentials.token, shared=True)
    )
    assert (await guest.get(f"/groups/{group_id}")).status_code == 200


@pytest.mark.slow
async def test_group_says_that_a_cluster_was_removed(world):
    group_id, second = await start_group(world)
    await control_path(world.service, Control.ABORT, second)
    await world.service.store.remove_cluster(second.id)
    browser = await sign_in_with_token(world.api, world.credentials.token)
    assert "1 of its 2 clusters was removed" in await read(browser, f"/groups/{group_id}")


@pytest.mark.parametrize(
    ("versions", "title"),
    [(("3.4.0", "2.19.4", "2.19.4"), "2.19.4 to 3.4.0"), (("", "2.19.4", "3.4.0"), "2.19.4 to 3.4.0")],
)
async def test_repeated_upgrade_is_named_after_its_oldest_node(world, versions, title):
    task = make_task(world.cluster, world.target)
    pairs = zip(task.plan.nodes, versions, strict=True)
    batches = tuple((replace(node, from_version=version),) for node, version in pairs)
    assert format_task_title(replace(task, plan=replace(task.plan, batches=batches)), world.target) == title


async def test_rejection_is_not_recorded_as_a_failure(world):
    await world.store_task(status=TaskStatus.FAILED, ended_at=START, rejected=True, aborting=True)
    browser = await sign_in_with_token(world.api, world.credentials.token)
    assert "canary rejected" in await read(browser, f"/clusters/{world.cluster.id}")


async def test_cluster_and_snapshots_link_to_each_other_during_a_task(world):
    task = await world.store_task()
    browser = await sign_in_with_token(world.api, world.credentials.token)
    snapshots = f"/clusters/{world.cluster.id}/snapshots"
    assert f'href="{snapshots}"' in await read(browser, f"/clusters/{world.cluster.id}")
    assert f'href="/tasks/{task.id}"' in await read(browser, snapshots)


async def test_form_error_does_not_capitalize_a_name():
    form = Form({})
    form.add_error(SimpleNamespace(request=SimpleNamespace(scope={})), RefusedError("nightly was taken on 3.4.0"))
    assert "nightly was" in form.problem


async def test_reload_after_sharing_creates_no_further_link(world):
    browser = await sign_in_with_token(world.api, world.credentials.token)
    result = (await browser.submit_form("/share")).headers["location"]
    assert await read(browser, result) == await read(browser, result)
    assert "2 links in use" in await read(browser, result)


async def test_new_links_are_shown_only_to_their_session(world):
    browser, other = [await sign_in_with_token(world.api, world.credentials.token) for _ in range(2)]
    assert "/enter/" not in await read(other, (await browser.submit_form("/share")).headers["location"])


async def test_wall_display_reopens_its_expired_link_as_the_same_guest(world):
    user = SessionUser("ann", Role.OPERATOR, world.credentials.project_id, account="ann")
    link = await world.service.sessions.create_link(user.guest, shared=True, wall=True)
    wall = await sign_in_with_link(world.api, f"/enter/{link}")
    expired = world.service.clock.now() - timedelta(days=1)
    await SessionStore(world.service.store.database).extend_expiry(hash_token(link), expired)
    response = await wall.get(f"/enter/{link}?next=/wall")
    assert (response.headers["location"], "set-cookie" in response.headers) == ("/wall", False)


@pytest.mark.parametrize("name", ["Prod Logs.EU", "7-eleven", "日本", "x" * 50, "-"])
async def test_suggested_cluster_name_is_valid(name):
    validate_adopted_cluster_name(suggestion := convert_to_cluster_name(name))
    assert suggestion


@pytest.mark.parametrize(("url", "is_kept"), [("http://127.0.0.1:2", True), ("http://127.0.0.2:1", False)])
@pytest.mark.slow
async def test_password_is_kept_only_for_the_same_host(world, url, is_kept):
    browser = await sign_in_as_owner(world)
    await browser.submit_form("/add/checks", url="http://127.0.0.1:1", user="me", password="secret")
    page = await browser.submit_form("/add/checks", url=url, user="me", password_kept="")
    assert ("Enter this again" not in page.text) is is_kept
