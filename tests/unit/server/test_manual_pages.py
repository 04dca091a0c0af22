"""Tests for the manual pages in the web UI."""

import re

import pytest

from shardlift.manual import load_manual_pages, load_table_of_contents
from tests.support.api.api_project import ApiProject
from tests.support.api.web_ui_client import sign_in_with_token

pytestmark = pytest.mark.asyncio(loop_scope="session")

_MARKER = re.compile(r"(?<!<code>)&lt;!--")  # pages for maintainers may quote one


@pytest.mark.slow
async def test_manual_has_no_broken_links_or_anchors(world: ApiProject) -> None:
    browser = await sign_in_with_token(world.api, world.credentials.token)
    shown = {
        f"/help/{name}": (await browser.get(f"/help/{name}")).raise_for_status().text for name in load_manual_pages()
    }
    assert 'href="/help/scripting"' in (await browser.get("/help")).text
    for url, html in shown.items():
        article = html.partition("<article")[2].partition("</article>")[0]
        assert ("<img" in article, " style=" in article, bool(_MARKER.search(article))) == (False, False, False), url
        for page, heading in re.findall(r'href="(?!https://)([^"#]*)#?([^"]*)"', article):
            assert not heading or f'id="{heading}"' in shown[page or url], (url, page, heading)
            assert (page or url) in shown


@pytest.mark.parametrize("name", ["none", "..%2FCONTRIBUTING", "%2Fetc%2Fpasswd", "contents.toml"])
async def test_help_route_serves_only_manual_pages(world: ApiProject, name: str) -> None:
    assert (
        await (await sign_in_with_token(world.api, world.credentials.token)).get(f"/help/{name}")
    ).status_code == 404


async def test_help_lists_pages_by_topic(world: ApiProject) -> None:
    html = (await (await sign_in_with_token(world.api, world.credentials.token)).get("/help")).text
    topics = load_table_of_contents(load_manual_pages())
    assert re.findall(r"<h3>(.*)</h3>", html) == list(topics)
    assert re.findall(r'href="/help/([^"]+)', html) == [name for titles in topics.values() for name in titles]
