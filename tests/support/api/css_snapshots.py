"""Helpers for the snapshot endpoints of the CSS API."""

from __future__ import annotations

from typing import Any

from tests.support.api.api_world import World

TAKE, LIST, POLICY = "/index_snapshot", "/index_snapshots", "/index_snapshot/policy"


async def taken(world: World, name: str) -> dict[str, Any]:
    """Take a snapshot of all indices and wait for it to finish."""
    answer = await world.call("POST", world.path(TAKE), body={"name": name, "description": "by hand"})
    assert answer.status_code == 201, answer.text
    assert answer.json()["backup"]["name"] == name
    while True:
        newest = (await world.call("GET", world.path(LIST))).json()["backups"][0]
        assert newest["id"] == answer.json()["backup"]["id"]
        if newest["status"] != "BUILDING":
            return newest
