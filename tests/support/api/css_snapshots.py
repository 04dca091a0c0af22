"""Helpers for the snapshot endpoints of the CSS API."""

from typing import Any

from tests.support.api.api_project import ApiProject

TAKE, LIST, POLICY = "/index_snapshot", "/index_snapshots", "/index_snapshot/policy"


async def take_css_snapshot(world: ApiProject, name: str) -> dict[str, Any]:
    """Take a snapshot of all indices and wait for it to finish."""
    response = await world.call("POST", world.get_cluster_path(TAKE), body={"name": name, "description": "by hand"})
    assert response.status_code == 201, response.text
    assert response.json()["backup"]["name"] == name
    while True:
        newest = (await world.call("GET", world.get_cluster_path(LIST))).json()["backups"][0]
        assert newest["id"] == response.json()["backup"]["id"]
        if newest["status"] != "BUILDING":
            return newest
