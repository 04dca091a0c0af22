"""Tests for the native API endpoints that manage projects, keys, images and clusters, and their permissions."""

import asyncio
import json
import sqlite3
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from sqlalchemy import create_engine

from shardlift.api_revision import API_REVISION, REVISION_HEADER
from shardlift.model.requests import Credentials
from shardlift.service.home.profile import ensure_first_project, read_credentials
from shardlift.store import schema
from tests.support.api.api_client import BASE, ApiClient, assert_error, open_api
from tests.support.fake_hosts.driver_fakes import make_archive

ADMIN_ENDPOINTS = [
    ("GET", "/projects"),
    ("POST", "/projects"),
    ("POST", "/keys"),
    ("POST", "/keys/AK/rotate"),
    ("DELETE", "/keys/AK"),
    ("POST", "/agencies"),
    ("DELETE", "/agencies/any"),
    ("POST", "/clusters"),
    ("DELETE", "/clusters/books"),
    ("POST", "/images/refresh"),
    ("POST", "/images/opensearch:3.4.0/pull"),
    ("GET", "/operations/any"),
]
OWNER_ENDPOINTS = [
    ("POST", "/images"),
    ("PUT", "/clusters/books/hook"),
    ("DELETE", "/clusters/books/hook"),
    ("GET", "/masterkey"),
    ("POST", "/masterkey/rotate"),
]
SMALL_CLUSTER = {
    "name": "books",
    "image": "opensearch:2.19.4",
    "driver": "sim",
    "simulation": {"speed": 10_000, "indices": 1},
}


async def call_api(
    api: ApiClient, who: Credentials | None, method: str, path: str, body: object = None
) -> httpx.Response:
    """Send a request with the given key, or as the owner of the state directory if the key is None."""
    content = b"" if body is None else json.dumps(body).encode()
    if who is not None:
        return await api.call(who, method, f"/api/v1{path}", body=content)
    headers = {"X-Auth-Token": str(api.app.state.owner_token), "X-Shardlift-User": "alice"}
    headers[REVISION_HEADER] = str(API_REVISION)
    return await api.send(method, f"{BASE}/api/v1{path}", headers, content)


async def create_keys(api: ApiClient) -> tuple[Credentials, Credentials]:
    """Create and return the initial administrator key and a tenant key."""
    created: list[Credentials] = []
    await api.service.keys.create_first_project("default", created.append)
    return created[0], await api.service.create_project("tenant")


async def wait_for_operation(
    api: ApiClient, credentials: Credentials | None, accepted: httpx.Response
) -> dict[str, Any]:
    assert accepted.status_code == 202, accepted.text
    response = await call_api(
        api, credentials, "GET", f"/operations/{accepted.json()['operation_id'].upper()}?wait_s=60"
    )
    assert response.json()["status"] != "RUNNING", response.text
    return response.json()


@pytest.mark.slow
async def test_api_rejects_key_with_insufficient_permissions(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        administrator, tenant = await create_keys(api)
        for credentials, calls in ((tenant, ADMIN_ENDPOINTS + OWNER_ENDPOINTS), (administrator, OWNER_ENDPOINTS)):
            for method, path in calls:
                refused = assert_error(await call_api(api, credentials, method, path, {}), 403, "CSS.0010")
                assert refused["error"] == "not_permitted", path
                assert refused["remedy"], path
        for project in ("default", "nowhere", "*"):
            response = await call_api(api, tenant, "GET", f"/clusters?project={project}")
            assert assert_error(response, 403, "CSS.0010")["error"] == "not_permitted"
        assert (await call_api(api, tenant, "GET", f"/clusters?project={tenant.project_id}")).status_code == 200
        api.app.state.owner_token = "another"
        assert (await api.call(replace(tenant, token="guess"), "GET", "/api/v1/images", token=True)).status_code == 401


@pytest.mark.slow
async def test_administrator_creates_and_deletes_clusters_in_any_project(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        administrator, tenant = await create_keys(api)
        accepted = await call_api(api, administrator, "POST", "/clusters?project=tenant", SMALL_CLUSTER)
        done = await wait_for_operation(api, administrator, accepted)
        assert (done["status"], done["action"], done["subject"]) == ("SUCCESS", "cluster.create", "books")
        clusters = (await call_api(api, tenant, "GET", "/clusters")).json()["clusters"]
        assert [(cluster["cluster_id"], len(cluster["nodes"])) for cluster in clusters] == [(done["cluster_id"], 3)]
        assert (await call_api(api, administrator, "GET", "/clusters")).json()["total"] == 0
        assert (await call_api(api, administrator, "GET", "/clusters?project=*")).json()["total"] == 1
        assert_error(await call_api(api, administrator, "GET", "/clusters/books"), 404, "CSS.0016")
        assert_error(await call_api(api, administrator, "GET", "/clusters?project=nowhere"), 404, "CSS.0016")

        assert_error(await call_api(api, administrator, "GET", "/operations/nowhere"), 404, "CSS.0016")
        assert_error(await call_api(api, administrator, "DELETE", "/clusters/nowhere?project=*"), 404, "CSS.0016")

        again = await wait_for_operation(
            api, administrator, await call_api(api, administrator, "POST", "/clusters?project=tenant", SMALL_CLUSTER)
        )
        assert (again["status"], again["error"]["error"], again["error"]["field"]) == ("FAILED", "usage", "name")

        started = await call_api(api, tenant, "POST", "/clusters/books/upgrade", {"image": "opensearch:3.4.0"})
        assert_error(await call_api(api, administrator, "DELETE", "/clusters/books?project=tenant"), 409, "CSS.0011")
        async with api.service.store.database.write() as connection:
            await connection.exec_driver_sql("UPDATE task SET status = 'FAILED'")
        assert started.status_code == 202
        deleted = await wait_for_operation(
            api, administrator, await call_api(api, administrator, "DELETE", "/clusters/books?project=*")
        )
        assert (deleted["status"], deleted["action"]) == ("SUCCESS", "cluster.delete")
        assert (await call_api(api, tenant, "GET", "/clusters")).json()["total"] == 0
        written = [(row.actor, row.action, row.outcome) for row in (await api.service.audit.list()).items]
        assert (administrator.ak, "cluster.delete", "accepted") in written
        assert (administrator.ak, "cluster.create", "failed") in written


async def test_error_response_truncates_huge_value(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        administrator, _ = await create_keys(api)
        refused = await call_api(api, administrator, "POST", "/clusters", {**SMALL_CLUSTER, "name": "x" * 900_000})
        assert (refused.status_code, refused.json()["field"]) == (400, "name")
        assert len(refused.content) < 30_000


async def test_invalid_cluster_definition_is_rejected_immediately(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        administrator, _ = await create_keys(api)
        for change, status, field in (
            ({"name": "b"}, 400, "name"),
            ({"image": "opensearch:9.9.9"}, 404, "image"),
            ({"nodes": {"ess": 0}}, 400, "nodes"),
            ({"nodes": {"cook": 1}}, 400, None),
            ({"driver": "cloud"}, 400, "driver"),
            ({"zones": ["a", "a"]}, 400, "zones"),
            ({"driver": "local"}, 400, "driver"),
            ({"colour": "red"}, 400, "colour"),
            ({"nodes": {"ess-master": 3}}, 400, "roles"),
            ({"simulation": {"data_bytes": 2**51}}, 400, "data"),
            ({"simulation": {"indices": 1001}}, 400, "indices"),
            ({"simulation": {"replicas": 3}}, 400, "replicas"),
            ({"simulation": {"speed": 0}}, 400, "speed"),
        ):
            response = await call_api(api, administrator, "POST", "/clusters", {**SMALL_CLUSTER, **change})
            assert response.status_code == status, response.text
            assert field is None or response.json()["field"] == field


@pytest.mark.slow
async def test_administrator_manages_projects_keys_and_agencies(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        administrator, _ = await create_keys(api)
        created = await call_api(api, administrator, "POST", "/projects", {"name": "new"})
        assert (created.status_code, created.headers["cache-control"]) == (201, "no-store")
        new = Credentials(**created.json())
        assert new.url == BASE
        assert (await call_api(api, new, "GET", "/clusters")).status_code == 200
        assert_error(await call_api(api, new, "GET", "/projects"), 403, "CSS.0010")
        for name in ("", "*"):  # `?project=*` means all projects
            assert_error(await call_api(api, administrator, "POST", "/projects", {"name": name}), 400, "CSS.0001")
        listed = (await call_api(api, administrator, "GET", "/projects")).json()
        assert {project["name"] for project in listed["projects"]} == {"default", "tenant", "new"}

        second = await call_api(api, administrator, "POST", "/keys?project=new", {"name": "ops", "administrator": True})
        other = Credentials(**second.json())
        assert (await call_api(api, other, "GET", "/projects")).status_code == 200
        keys = (await call_api(api, other, "GET", "/keys")).json()["keys"]
        assert [(key["ak"], key["name"], key["administrator"]) for key in keys] == [
            (new.ak, "", False),
            (other.ak, "ops", True),
        ]
        assert_error(await call_api(api, administrator, "POST", "/keys?project=*", {}), 400, "CSS.0001")
        assert_error(await call_api(api, administrator, "POST", "/keys", {"name": "x" * 65}), 400, "CSS.0001")

        rotate = f"/keys/{new.ak}/rotate?project=new"
        assert_error(await call_api(api, administrator, "POST", rotate, {"overlap_s": -1}), 400, "CSS.0001")
        rotated = Credentials(**(await call_api(api, administrator, "POST", rotate, {"overlap_s": 0})).json())
        assert [(await call_api(api, credentials, "GET", "/keys")).status_code for credentials in (new, rotated)] == [
            401,
            200,
        ]
        assert (await call_api(api, administrator, "DELETE", f"/keys/{new.ak}?project=new")).json()["ak"] == new.ak
        assert_error(await call_api(api, administrator, "DELETE", f"/keys/{other.ak}?project=*"), 400, "CSS.0001")
        assert (
            await call_api(api, administrator, "DELETE", f"/keys/{other.ak}?project=*&last=true")
        ).status_code == 200
        assert_error(await call_api(api, rotated, "GET", "/keys"), 401, "APIGW.0301")

        agencies = "/agencies?project=new"
        allowed = {"name": "mover", "actions": ["az_migrate"]}
        assert (await call_api(api, administrator, "POST", agencies, allowed)).json()["total"] == 1
        assert_error(
            await call_api(api, administrator, "POST", agencies, {**allowed, "actions": ["fly"]}), 400, "CSS.0001"
        )
        assert_error(await call_api(api, administrator, "DELETE", "/agencies/nobody?project=new"), 404, "CSS.0016")
        assert (await call_api(api, administrator, "DELETE", "/agencies/mover?project=new")).json()["total"] == 0
        records = (await call_api(api, administrator, "GET", "/audit?project=new")).json()["records"]
        assert {"project.create", "key.create", "key.rotate", "key.revoke", "agency.create"} <= {
            record["action"] for record in records
        }


async def test_key_rotation_updates_saved_profile(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await ensure_first_project(api.service, "http://served.test")
        before = read_credentials(api.service.settings.credentials_path)
        rotated = await call_api(api, before, "POST", f"/keys/{before.ak}/rotate", {"overlap_s": 0})
        after = read_credentials(api.service.settings.credentials_path)
        assert after == replace(Credentials(**rotated.json()), url="http://served.test")
        assert after.sk != before.sk
        assert (await call_api(api, after, "GET", "/keys")).status_code == 200


async def test_error_includes_path_of_unreadable_file(fast_home: Path, monkeypatch) -> None:
    """Simulate the permission error, because root can read any file."""

    def raise_permission_error(*_: object) -> None:
        raise PermissionError(13, "Permission denied", "/private/engine.zip")

    monkeypatch.setattr("shardlift.images.description.read_release", raise_permission_error)
    archive = fast_home / "engine.zip"
    archive.touch()
    async with open_api(fast_home) as api:
        refused = assert_error(await call_api(api, None, "POST", "/images", {"file": str(archive)}), 400, "CSS.0001")
        assert (refused["field"], refused["value"]) == ("file", str(archive))


@pytest.mark.slow
async def test_owner_can_manage_hooks_image_files_and_master_key(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await create_keys(api)
        created = await wait_for_operation(
            api, None, await call_api(api, None, "POST", "/clusters?project=tenant", SMALL_CLUSTER)
        )
        hook = {"kind": "command", "command": ["true", "{action}", "{node}"]}
        assert_error(
            await call_api(api, None, "PUT", "/clusters/books/hook", {**hook, "command": ["true"]}), 400, "CSS.0001"
        )
        done = (await call_api(api, None, "PUT", "/clusters/books/hook", hook)).json()
        assert done["traffic_hook"]["command"][1:] == ["{action}", "{node}"]
        secret = {"kind": "http", "url": "http://127.0.0.1/hook", "headers": ["no-colon-secret"]}
        refused = await call_api(api, None, "PUT", "/clusters/books/hook", secret)
        assert "secret" not in refused.text
        assert refused.json()["field"] == "headers"
        assert (await call_api(api, None, "DELETE", "/clusters/books/hook")).json()["traffic_hook"] is None
        assert_error(await call_api(api, None, "DELETE", "/clusters/nowhere/hook"), 404, "CSS.0016")
        # An empty value, such as from `?project=$PROJECT` with the variable unset, must not mean all projects.
        assert_error(await call_api(api, None, "DELETE", "/clusters/books?project="), 404, "CSS.0016")

        archive = await asyncio.to_thread(make_archive, fast_home / "opensearch-2.19.9.zip", "2.19.9")
        added = await call_api(api, None, "POST", "/images", {"file": str(archive), "description": "ours"})
        assert (added.status_code, added.json()["pulled"], added.json()["description"]) == (201, False, "ours")
        for file in ("opensearch-2.19.9.zip", "/nowhere.zip"):
            assert (await call_api(api, None, "POST", "/images", {"file": file})).json()["field"] == "file"
        pulled = await wait_for_operation(
            api, None, await call_api(api, None, "POST", "/images/opensearch:2.19.9/pull")
        )
        assert (pulled["status"], pulled["stage"]) == ("SUCCESS", "unpacking opensearch:2.19.9")
        images = (await call_api(api, None, "GET", "/images")).json()["images"]
        assert [image["reference"] for image in images if image["pulled"]] == ["opensearch:2.19.9"]
        assert_error(await call_api(api, None, "POST", "/images/opensearch:9.9.9/pull"), 404, "CSS.0016")

        master = (await call_api(api, None, "GET", "/masterkey")).json()
        rotated = (await call_api(api, None, "POST", "/masterkey/rotate")).json()
        assert (master["key_ids"], master["secrets"]) == ([rotated["old_id"]], 2)
        records = (await call_api(api, None, "GET", "/audit")).json()["records"]
        assert {(record["actor"], record["door"]) for record in records} == {("user:alice", "command")}
        assert created["cluster_id"] in {record["cluster_id"] for record in records}


@pytest.mark.parametrize(("name", "administrators"), [("default", [("first",)]), ("a customer", [])])
async def test_migration_promotes_first_default_key_to_administrator(
    fast_home: Path, name: str, administrators: list[tuple[str]]
) -> None:
    """The migration must not promote keys that may belong to tenants.

    These are later keys of the default project, and the key of a tenant project that was created before the first
    server start.
    """
    engine = create_engine(f"sqlite:///{fast_home / 'shardlift.db'}")
    await asyncio.to_thread(schema.upgrade, engine, "0008")
    keys = [("first", "a", "10:00"), ("later", "a", "11:00"), ("tenant", "b", "12:00")]
    with sqlite3.connect(fast_home / "shardlift.db") as database:
        for project, title, at in (("a", name, "10:00"), ("b", "b", "12:00")):
            database.execute("INSERT INTO project VALUES (?, ?, ?)", [project, title, f"2026-01-05 {at}:00.000000"])
        for ak, project, at in keys:
            database.execute(
                "INSERT INTO access_key (ak, project_id, secret, token_sha256, created_at) VALUES (?, ?, 'v1.', ?, ?)",
                [ak, project, ak, f"2026-01-05 {at}:00.000000"],
            )
    await asyncio.to_thread(schema.upgrade, engine)
    with sqlite3.connect(fast_home / "shardlift.db") as database:
        assert database.execute("SELECT ak FROM access_key WHERE administrator").fetchall() == administrators
