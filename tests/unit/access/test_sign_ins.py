"""Tests for web UI sessions and sign-in links.

A session belongs to one key: it shows that key's name, ends with that key, and cannot be affected by other keys.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from datetime import timedelta
from pathlib import Path

import pytest
from sqlalchemy import insert

from shardlift.access.sessions import SHARE_S, Person, Role
from shardlift.model.requests import Credentials
from shardlift.server.web.live import SIGNED_OUT, Renderings
from shardlift.server.web.render import Shown
from shardlift.store.keys import token_digest
from shardlift.store.tables import session
from shardlift.summary.data import State
from tests.support.api.api_client import ApiClient, open_api
from tests.support.api.page_client import Browser, entered, page_link, with_token
from trials.time import run_virtual

pytestmark = pytest.mark.databases


@pytest.fixture
async def api(fast_home: Path) -> AsyncIterator[ApiClient]:
    async with open_api(fast_home, key_rate_burst=100) as made:
        yield made


@pytest.fixture
async def key(api: ApiClient) -> Credentials:
    return await api.service.create_project("mine")


async def owner(api: ApiClient) -> Browser:
    return await entered(api, await page_link(api, api.app.state.owner_token))


async def store_rows(api: ApiClient, key: Credentials, kind: str, names: dict[str, str]) -> None:
    """Insert sessions or links in the format of older versions. `names` maps tokens to user names."""
    row = {"kind": kind, "project_id": key.project_id, "role": Role.OPERATOR, "key_sha256": token_digest(key.token)}
    row["until"] = api.clock.now() + timedelta(seconds=SHARE_S)
    rows = [{**row, "token_sha256": token_digest(token), "person": name} for token, name in names.items()]
    async with api.service.store.database.write() as connection:
        await connection.execute(insert(session), rows)


@pytest.mark.parametrize("name", ["root", "x" * 64, "root (key 00000000)"])
async def test_the_audit_log_names_the_key_behind_any_name(api: ApiClient, key: Credentials, name: str) -> None:
    named = f"{name[:40]} (key {key.ak[:8]})"
    browser = await entered(api, await page_link(api, key.token, name))
    await browser.press("/share")
    assert (await api.service.audit.list()).items[0].actor == f"person:{named}"
    guest = await entered(api, await page_link(api, key.token, name, shared=True))
    assert await guest.who() == f"guest of {named}, viewer"


async def test_a_sign_in_of_an_older_version_names_its_key_too(api: ApiClient, key: Credentials) -> None:
    await store_rows(api, key, "session", {"token": "root"})
    assert (await api.service.sessions.find("token")).name == f"root (key {key.ak[:8]})"


async def test_many_links_of_a_key_push_out_only_its_own(api: ApiClient, key: Credentials) -> None:
    other = await api.service.keys.create(key.project_id)
    browsers = [await owner(api), await with_token(api, other.token), await with_token(api, key.token)]
    await store_rows(api, key, "share", {str(at): f"guest of {at % 21}" for at in range(10_000)})
    await page_link(api, key.token, "one more", shared=True)
    assert [await one.who() is not None for one in browsers] == [True] * 3
    assert len(await api.service.sessions.shared(Person("root", Role.OWNER, None))) == 1000


async def test_a_key_cannot_use_up_the_requests_of_others_or_gain_some_by_names(api: ApiClient, key) -> None:
    administrator = await api.service.keys.create(key.project_id, administrator=True)
    ours, theirs = await owner(api), await entered(api, await page_link(api, administrator.token))
    assert [(await theirs.get("/help")).status_code for _ in range(101)][-2:] == [200, 429]
    assert await ours.who() == "root, owner"
    assert (
        await (await entered(api, await page_link(api, administrator.token, "ann"))).get("/help")
    ).status_code == 429


async def test_all_links_of_a_key_end_whatever_their_name_and_token(api: ApiClient, key: Credentials) -> None:
    link = await page_link(api, key.token, "ann", shared=True)
    guest = await entered(api, link)
    browser = await with_token(api, (await api.service.keys.rotate(key.ak)).token)
    assert await guest.who() is not None, "the old token still counts"
    assert "The shared links were revoked" in (await browser.press("/share/end")).text
    assert (await guest.who(), (await Browser(api).get(link)).status_code) == (None, 404)


async def test_people_see_their_links_and_end_one(api: ApiClient, key: Credentials) -> None:
    other = await api.service.keys.create(key.project_id)
    guests = {}
    for name, who in (("ann", key), ("bob", key), ("eve", other)):
        guests[name] = await entered(api, await page_link(api, who.token, name, shared=True))
    browser, ours = await with_token(api, key.token), await owner(api)

    async def listed(by: Browser) -> dict[str, str]:
        rows = r', by (\w+) .*?1 browser signed in.*?action="(/share/\w+/end)"'
        return dict(re.findall(rows, (await by.get("/share")).text, re.DOTALL))

    own, everybody = await listed(browser), await listed(ours)
    assert (own.keys(), everybody.keys()) == ({"ann", "bob"}, guests.keys())
    assert [(await browser.press(everybody[name])).status_code for name in ("ann", "eve")] == [303, 404]
    assert [await one.who() is not None for one in guests.values()] == [False, True, True]
    await ours.press("/share/end")
    assert [await one.who() for one in guests.values()] == [None] * 3


async def test_a_guest_is_signed_in_no_longer_than_the_link_works(api: ApiClient, key: Credentials) -> None:
    link = await page_link(api, key.token, shared=True)
    api.clock.forward(SHARE_S - 60)
    guest = await entered(api, link)
    assert await guest.who() is not None
    api.clock.forward(60)
    assert await guest.who() is None


@pytest.mark.parametrize("pages", [1, 11])
@pytest.mark.sqlite
def test_an_open_page_ends_five_seconds_after_its_sign_in(pages: int) -> None:
    """The stream must close on time even with many open pages, which are updated only every 8 seconds.

    The test runs in virtual time.
    """
    signed_in = {"stays", "ends"}

    class Known:
        async def find_all(self, tokens: set[str]) -> dict[str, None]:
            return dict.fromkeys(tokens & signed_in)

    async def render() -> Shown:
        return Shown("wall", State.OK, "")

    async def scenario() -> None:
        renderings, streams = Renderings(Known()), {}
        async with AsyncExitStack() as stack:
            for token in (*["stays"] * pages, "ends"):
                streams[token] = renderings.stream("wall", await renderings.get("wall", render), render, token)
                await anext(await stack.enter_async_context(aclosing(streams[token])))
            signed_in.remove("ends")
            async with asyncio.timeout(5):
                assert [event async for event in streams["ends"]][-1] == SIGNED_OUT
            assert await anext(streams["stays"]) != SIGNED_OUT

    run_virtual(scenario())


async def test_a_form_of_another_site_signs_nobody_in(api: ApiClient, key: Credentials) -> None:
    """The origin `null` alone does not identify a cross-site form.

    The web UI sends no referrer, so browsers report that origin for its own forms too.
    """
    browser, ours = Browser(api), await owner(api)
    (theirs,) = re.findall(r'name="proof" value="(\w+)"', (await browser.get("/sign-in")).text) or [""]
    for proof in ({}, {"proof": ""}, {"proof": theirs}):
        answer = await ours.post("/sign-in", data={"token": key.token, **proof}, headers={"origin": "null"})
        assert (answer.status_code, await ours.who()) == (403, "root, owner")
    await browser.post("/sign-in", data={"token": key.token, "proof": theirs}, headers={"origin": "null"})
    assert await browser.who() == f"mine (key {key.ak[:8]}), operator"


@pytest.mark.parametrize("way", ["token", "link", "shared link"])
async def test_the_page_asks_before_it_replaces_the_sign_in_of_another(api: ApiClient, key, way: str) -> None:
    ours = await owner(api)
    if way == "token":
        question = await ours.post("/sign-in", data={"token": key.token}, follow_redirects=True)
    else:
        question = await ours.get(f"{await page_link(api, key.token, shared=way != 'link')}?guest=yes")
    assert await ours.who() == "root, owner"
    (change,) = re.findall(r'action="(/enter/[^"]+)"', question.text)
    assert ((await ours.post(change)).status_code, await ours.who()) == (403, "root, owner"), "it needs its token"
    await ours.press(change)
    assert f"(key {key.ak[:8]})" in await ours.who()
    await ours.get(await page_link(api, api.app.state.owner_token))
    assert await ours.who() == "root, owner", "`shardlift open` on the server does not ask"
