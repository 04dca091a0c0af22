"""Tests that a zone change moves only the nodes of its source zones, and that its plan names both zones."""

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_project import ApiProject, add_cluster
from tests.support.api.web_ui_client import sign_in_with_token

pytestmark = pytest.mark.slow


@pytest.fixture
async def world(fast_home: Path) -> AsyncIterator[ApiProject]:
    async with open_api(fast_home, clock=SystemClock()) as api:
        key = await api.service.create_project("mine")
        yield ApiProject(api, key, await add_cluster(api, key, "spread", "a", "b", "d"))


@pytest.mark.parametrize(
    ("source", "target", "moves"),
    [
        ("a", "e,f", [("a", "e")]),
        ("a", "b,e", [("a", "e")]),
        ("a,b", "e,f", [("a", "e"), ("b", "f")]),
        ("a,b,d", "a,b,e", [("d", "e")]),
    ],
)
async def test_only_nodes_of_the_source_zones_move(
    world: ApiProject, source: str, target: str, moves: list[tuple[str, str]]
) -> None:
    body = {"source": source, "target": target}
    check = (await world.call("POST", "/api/v1/clusters/spread/migrate/checks", body=body, token=True)).json()
    planned = [node for batch in check["plan"]["batches"] for node in batch]
    assert sorted((node["from_zone"], node["to_zone"]) for node in planned) == moves


async def test_web_plan_names_both_zones(world: ApiProject) -> None:
    browser = await sign_in_with_token(world.api, world.credentials.token)
    redirect = await browser.submit_form("/clusters/spread/nodes/move/checks", zone="b", target="e,f")
    page = await browser.get(redirect.headers["location"])
    assert "From zone b to e: spread-ess-esn-2-1" in re.sub("<[^>]*>", "", page.text)
