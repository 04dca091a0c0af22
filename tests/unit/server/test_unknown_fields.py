"""Tests for unknown fields in upgrade requests.

Ignored fields are listed in the response. A misplaced or misspelled safety option or target is rejected.
"""

from __future__ import annotations

import pytest

from tests.support.api.api_project import NEW, ApiProject

pytestmark = pytest.mark.asyncio(loop_scope="session")

_CLUSTER_PATHS = ("checks", "plan", "runbook", "route/checks", "route", "upgrade")
_PATHS = (*(f"clusters/books/{path}" for path in _CLUSTER_PATHS), "groups/checks", "groups")


async def post_request(world: ApiProject, path: str, **fields: object):
    body = {"clusters": ["books"]} if path.startswith("groups") else {}
    return await world.call("POST", f"/api/v1/{path}", body=body | fields, token=True)


@pytest.mark.parametrize("path", _PATHS)
async def test_unknown_fields_are_accepted_and_listed(world: ApiProject, path: str) -> None:
    harmless = {"ticket": "OPS-1", "version": "1", "windows": [], "snapshots": False, "canary": True, "dates": 3}
    response = await post_request(world, path, image=NEW, policy={"canary": True}, **harmless)
    assert response.is_success, response.text
    assert response.json()["ignored_fields"] == sorted(harmless)


@pytest.mark.parametrize("path", _PATHS)
async def test_misplaced_safety_option_is_rejected(world: ApiProject, path: str) -> None:
    for field, value, hint in (
        ("canary", True, '"policy": {"canary"'),
        ("window", "sat 01:00-05:00", '"policy": {"windows"'),
        ("gates", {"heap_percent": 90}, '"policy": {"gates"'),
        ("by-hand", True, '"policy": {"by_hand"'),
        ("snapshots", True, '"snapshot"'),
        ("backupCheck", "true", '"backup_check"'),
        ("cluster_load_check", True, '"load_check"'),
        ("polciy", {"canary": True}, '"policy"'),
    ):
        response = await post_request(world, path, image=NEW, **{field: value})
        assert (response.status_code, response.json().get("field")) == (400, field)
        assert hint in response.json()["remedy"]
    assert (await world.service.list_tasks(world.cluster.id)).total == 0


@pytest.mark.parametrize("field", ["to", "imgae", "target_image_id"])
async def test_check_rejects_misspelled_target_field(world: ApiProject, field: str) -> None:
    response = await post_request(world, "clusters/books/checks", **{field: "9.9.9"})
    assert (response.status_code, response.json()["field"]) == (400, field)
