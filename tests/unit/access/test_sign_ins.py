"""Tests for web UI sessions and sign-in links.

A session belongs to one key: it shows that key's name, ends with that key, and cannot be affected by other keys.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from datetime import timedelta
from pathlib import Path

import pytest
from sqlalchemy import insert

from shardlift.access.sessions import SHARED_LINK_TTL_S, Role, SessionUser
from shardlift.model.requests import Credentials
from shardlift.server.web.live import SIGNED_OUT_EVENT, RenderCache
from shardlift.server.web.rendering import PageContent
from shardlift.store.keys import hash_token
from shardlift.store.tables import session
from shardlift.summary.data import SummaryState
from tests.support.api.api_client import ApiClient, open_api
from tests.support.api.web_ui_client import Browser, create_sign_in_link, sign_in_with_link, sign_in_with_token
from trials.virtual_time import run_in_virtual_time

pytestmark = pytest.mark.databases


@pytest.fixture
async def api(fast_home: Path) -> AsyncIterator[ApiClient]:
    async with open_api(fast_home, key_rate_burst=100) as instance:
        yield instance


@pytest.fixture
async def key(api: ApiClient) -> Credentials:
    return await api.service.create_project("mine")


async def sign_in_as_owner(api: ApiClient) -> Browser:
    return await sign_in_with_link(api, await create_sign_in_link(api, api.app.state.owner_token))


async def insert_sessions(api: ApiClient, key: Credentials, kind: str, names: dict[str, str]) -> None:
    """Insert sessions or links without the limits of the store. `names` maps tokens to user names."""
    row = {"kind": kind, "project_id": key.project_id, "role": Role.OPERATOR, "key_sha256": hash_token(key.token)}
    row["until"] = api.clock.now() + timedelta(seconds=SHARED_LINK_TTL_S)
    rows = [{**row, "token_sha256": hash_token(token), "person": name} for token, name in names.items()]
    async with api.service.store.database.write() as connection:
        await connection.execute(insert(session), rows)


@pytest.mark.parametrize("name", ["root", "x" * 64, "root (key 00000000)"])
async def test_audit_actor_always_includes_access_key(api: ApiClient, key: Credentials, name: str) -> None:
    display_name = f"{name[:40]} (key {key.ak[:8]})"
    browser = await sign_in_with_link(api, await create_sign_in_link(api, key.token, name))
    await browser.submit_form("/share")
    assert (await api.service.audit.list()).items[0].actor == f"person:{display_name}"
    guest = await sign_in_with_link(api, await create_sign_in_link(api, key.token, name, shared=True))
    assert await guest.fetch_current_user() == f"guest of {display_name}, viewer"


@pytest.mark.slow
async def test_shared_link_limit_evicts_only_links_of_same_access_key(api: ApiClient, key: Credentials) -> None:
    other = await api.service.keys.create(key.project_id)
    browsers = [
        await sign_in_as_owner(api),
        await sign_in_with_token(api, other.token),
        await sign_in_with_token(api, key.token),
    ]
    await insert_sessions(api, key, "share", {str(at): f"guest of {at % 21}" for at in range(10_000)})
    await create_sign_in_link(api, key.token, "one more", shared=True)
    assert [await browser.fetch_current_user() is not None for browser in browsers] == [True] * 3
    assert len(await api.service.sessions.list_shared_links(SessionUser("root", Role.OWNER, None))) == 1000


@pytest.mark.slow
async def test_rate_limit_applies_per_key_regardless_of_user_name(api: ApiClient, key) -> None:
    administrator = await api.service.keys.create(key.project_id, administrator=True)
    owner_browser, other_browser = (
        await sign_in_as_owner(api),
        await sign_in_with_link(api, await create_sign_in_link(api, administrator.token)),
    )
    assert [(await other_browser.get("/help")).status_code for _ in range(101)][-2:] == [200, 429]
    assert await owner_browser.fetch_current_user() == "root, owner"
    assert (
        await (await sign_in_with_link(api, await create_sign_in_link(api, administrator.token, "ann"))).get("/help")
    ).status_code == 429


async def test_revoking_all_shared_links_ignores_user_name_and_key_rotation(
    api: ApiClient, key: Credentials, wording
) -> None:
    link = await create_sign_in_link(api, key.token, "ann", shared=True)
    guest = await sign_in_with_link(api, link)
    browser = await sign_in_with_token(api, (await api.service.keys.rotate(key.ak)).token)
    assert await guest.fetch_current_user() is not None, "the old token is still valid"
    result = (await browser.submit_form("/share/end")).headers["location"]
    assert re.findall(r"<h1>(.*?)</h1>", (await browser.get(result)).text) == wording
    assert (await guest.fetch_current_user(), (await Browser(api).get(link)).status_code) == (None, 404)


@pytest.mark.slow
async def test_users_can_list_and_revoke_their_shared_links(api: ApiClient, key: Credentials) -> None:
    other = await api.service.keys.create(key.project_id)
    guests = {}
    for name, credentials in (("ann", key), ("bob", key), ("eve", other)):
        guests[name] = await sign_in_with_link(
            api, await create_sign_in_link(api, credentials.token, name, shared=True)
        )
    browser, owner_browser = await sign_in_with_token(api, key.token), await sign_in_as_owner(api)

    async def list_shared_links(by: Browser) -> dict[str, str]:
        rows = r', by (\w+) .*?1 browser signed in.*?action="(/share/\w+/end)"'
        return dict(re.findall(rows, (await by.get("/share")).text, re.DOTALL))

    own, everybody = await list_shared_links(browser), await list_shared_links(owner_browser)
    assert (own.keys(), everybody.keys()) == ({"ann", "bob"}, guests.keys())
    assert [(await browser.submit_form(everybody[name])).status_code for name in ("ann", "eve")] == [303, 404]
    assert [await guest.fetch_current_user() is not None for guest in guests.values()] == [False, True, True]
    await owner_browser.submit_form("/share/end")
    assert [await guest.fetch_current_user() for guest in guests.values()] == [None] * 3


async def test_guest_session_expires_with_shared_link(api: ApiClient, key: Credentials) -> None:
    link = await create_sign_in_link(api, key.token, shared=True)
    api.clock.advance(SHARED_LINK_TTL_S - 60)
    guest = await sign_in_with_link(api, link)
    assert await guest.fetch_current_user() is not None
    api.clock.advance(60)
    assert await guest.fetch_current_user() is None


@pytest.mark.slow
@pytest.mark.parametrize("pages", [1, 11])
@pytest.mark.sqlite
def test_event_stream_closes_within_five_seconds_of_sign_out(pages: int) -> None:
    """The stream must close on time even with many open pages, which are updated only every 8 seconds.

    The test runs in virtual time.
    """
    signed_in = {"stays", "ends"}

    class FakeSessions:
        async def find_users(self, tokens: set[str]) -> dict[str, None]:
            return dict.fromkeys(tokens & signed_in)

    async def render() -> PageContent:
        return PageContent("wall", SummaryState.OK, "")

    async def run_scenario() -> None:
        renderings, streams = RenderCache(FakeSessions()), {}
        async with AsyncExitStack() as stack:
            for token in (*["stays"] * pages, "ends"):
                streams[token] = renderings.stream_updates("wall", await renderings.get("wall", render), render, token)
                await anext(await stack.enter_async_context(aclosing(streams[token])))
            signed_in.remove("ends")
            async with asyncio.timeout(5):
                assert [event async for event in streams["ends"]][-1] == SIGNED_OUT_EVENT
            assert await anext(streams["stays"]) != SIGNED_OUT_EVENT

    run_in_virtual_time(run_scenario())


async def test_cross_site_sign_in_form_is_rejected(api: ApiClient, key: Credentials) -> None:
    """The origin `null` alone does not identify a cross-site form.

    The web UI sends no referrer, so browsers report that origin for its own forms too.
    """
    browser, owner_browser = Browser(api), await sign_in_as_owner(api)
    (attacker_proof,) = re.findall(r'name="proof" value="(\w+)"', (await browser.get("/sign-in")).text) or [""]
    for proof in ({}, {"proof": ""}, {"proof": attacker_proof}):
        response = await owner_browser.post("/sign-in", data={"token": key.token, **proof}, headers={"origin": "null"})
        assert (response.status_code, await owner_browser.fetch_current_user()) == (403, "root, owner")
    await browser.post("/sign-in", data={"token": key.token, "proof": attacker_proof}, headers={"origin": "null"})
    assert await browser.fetch_current_user() == f"mine (key {key.ak[:8]}), operator"


@pytest.mark.parametrize("method", ["token", "link", "shared link"])
async def test_replacing_another_users_session_requires_confirmation(api: ApiClient, key, method: str) -> None:
    owner_browser = await sign_in_as_owner(api)
    if method == "token":
        prompt = await owner_browser.post("/sign-in", data={"token": key.token}, follow_redirects=True)
    else:
        prompt = await owner_browser.get(
            f"{await create_sign_in_link(api, key.token, shared=method != 'link')}?guest=yes"
        )
    assert await owner_browser.fetch_current_user() == "root, owner"
    (change,) = re.findall(r'action="(/enter/[^"]+)"', prompt.text)
    assert ((await owner_browser.post(change)).status_code, await owner_browser.fetch_current_user()) == (
        403,
        "root, owner",
    ), "the form requires its token"
    await owner_browser.submit_form(change)
    assert f"(key {key.ak[:8]})" in await owner_browser.fetch_current_user()
    await owner_browser.get(await create_sign_in_link(api, api.app.state.owner_token))
    assert await owner_browser.fetch_current_user() == "root, owner", (
        "`shardlift open` on the server needs no confirmation"
    )


async def test_switching_user_ends_the_previous_session(api: ApiClient, key: Credentials) -> None:
    browser = await sign_in_as_owner(api)
    copy = Browser(api)
    copy.cookies.update(browser.cookies)
    assert await copy.fetch_current_user() == "root, owner"
    await browser.submit_form(await create_sign_in_link(api, key.token))
    assert await copy.fetch_current_user() is None
