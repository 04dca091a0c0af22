"""Tests that native requests reject what they would ignore, and that CSS requests do not."""

from collections.abc import Iterator

import pytest
from fastapi.routing import iter_route_contexts

from tests.support.api.api_project import NEW, ApiProject

pytestmark = pytest.mark.asyncio(loop_scope="session")

_CLUSTER_PATHS = ("checks", "plan", "runbook", "route/checks", "route", "upgrade")
_PATHS = (*(f"clusters/books/{path}" for path in _CLUSTER_PATHS), "groups/checks", "groups")


async def post_request(world: ApiProject, path: str, **fields: object):
    body = {"clusters": ["books"]} if path.startswith("groups") else {}
    return await world.call("POST", f"/api/v1/{path}", body=body | fields, token=True)


@pytest.mark.parametrize("path", _PATHS)
async def test_unknown_field_starts_nothing(world: ApiProject, path: str) -> None:
    response = await post_request(world, path, image=NEW, dry_run=True)
    assert (response.status_code, response.json()["field"]) == (400, "dry_run")
    assert (await world.service.list_tasks(world.cluster.id)).total == 0


@pytest.mark.parametrize("path", ["clusters/books/route", "groups"])
async def test_upgrade_path_rejects_upgrade_type(world: ApiProject, path: str) -> None:
    response = await post_request(world, path, image=NEW, upgrade_type="same")
    assert (response.status_code, response.json()["field"]) == (400, "upgrade_type")


@pytest.mark.parametrize(
    ("field", "intended"),
    [
        ("canary", "policy.canary"),
        ("window", "policy.windows"),
        ("gates", "policy.gates"),
        ("by-hand", "policy.by_hand"),
        ("snapshots", "snapshot"),
        ("backupCheck", "backup_check"),
        ("polciy", "policy"),
    ],
)
async def test_error_names_the_intended_field(world: ApiProject, field: str, intended: str) -> None:
    response = await post_request(world, "clusters/books/upgrade", image=NEW, **{field: True})
    assert response.json()["remedy"] == f"use {intended}"


async def test_unknown_query_parameter_starts_nothing(world: ApiProject) -> None:
    response = await post_request(world, "clusters/books/upgrade?dry_run=true", image=NEW)
    assert (response.status_code, response.json()["field"]) == (400, "dry_run")


async def test_request_without_a_body_rejects_fields(world: ApiProject) -> None:
    task = await world.start_upgrade()
    response = await post_request(world, f"tasks/{task.id}/abort", dry_run=True)
    assert (response.status_code, response.json()["field"]) == (400, "dry_run")


def iter_objects(schema: object) -> Iterator[dict]:
    children = schema.values() if isinstance(schema, dict) else schema if isinstance(schema, list) else ()
    for child in children:
        yield from iter_objects(child)
    if isinstance(schema, dict) and "properties" in schema:
        yield schema


async def test_no_native_body_accepts_unknown_fields(world: ApiProject) -> None:
    routes = [route for route in iter_route_contexts(world.api.app.routes) if route.path.startswith("/api/")]
    objects = [schema for route in routes for schema in iter_objects(route.openapi_extra)]
    assert len(objects) > 20
    assert [schema["title"] for schema in objects if schema.get("additionalProperties") is not False] == []


async def test_css_ignores_unknown_fields(world: ApiProject) -> None:
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "indices_backup_check": False, "ticket": 1}
    response = await world.call("POST", world.get_cluster_path("/inst-type/all/image/upgrade"), body=body)
    assert response.status_code == 200


@pytest.mark.parametrize("field", ["to", "imgae", "target_image_id"])
async def test_check_rejects_misspelled_target_field(world: ApiProject, field: str) -> None:
    response = await post_request(world, "clusters/books/checks", **{field: "9.9.9"})
    assert (response.status_code, response.json()["field"]) == (400, field)
