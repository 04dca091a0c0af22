"""Tests for agency checks.

A project without agencies accepts any agency name. Otherwise a request needs an agency that allows its action.
"""

from pathlib import Path

import httpx
import pytest

from shardlift.access.agencies import AgencyAction
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import TaskStatus
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_project import ApiProject, make_api_project

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def post_upgrade(world: ApiProject, **more: object) -> httpx.Response:
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "indices_backup_check": False, **more}
    return await world.call("POST", world.get_cluster_path("/inst-type/all/image/upgrade"), body=body)


async def create_agency(world: ApiProject, name: str, *actions: str) -> None:
    await world.service.agencies.create(world.credentials.project_id, name, actions)


@pytest.mark.slow
async def test_project_without_agencies_accepts_any_valid_agency_name(world: ApiProject) -> None:
    await create_agency(await make_api_project(world.api), "theirs", "restart")  # must not affect this project
    assert_error(await post_upgrade(world, agency="not ok"), 400, "CSS.5130")
    assert (await post_upgrade(world, agency="css_upgrade_agency")).status_code == 200


async def test_upgrade_requires_agency_with_upgrade_permission(world: ApiProject, wording) -> None:
    await create_agency(world, "movers", "az_migrate", "replace")
    await create_agency(world, "upgraders", "restart", "upgrade")
    unknown = assert_error(await post_upgrade(world, agency="css_upgrade_agency"), 400, "CSS.5130")
    assert "movers, upgraders" in unknown["error_msg"]
    assert_error(await post_upgrade(world), 400, "CSS.5130")
    denied = assert_error(await post_upgrade(world, agency="movers"), 403, "CSS.0010")
    assert "movers" in denied["error_msg"]
    assert denied["error_msg"] == wording
    assert (await world.service.list_tasks(world.cluster.id)).total == 0
    assert (await post_upgrade(world, agency="upgraders")).status_code == 200


@pytest.mark.parametrize(
    ("allowed", "status", "code"), [("upgrade", 403, "CSS.0010"), (None, 400, "CSS.5130")], ids=["denied", "unknown"]
)
async def test_migration_and_replacement_require_agency_permission(
    world: ApiProject, allowed: str | None, status: int, code: str
) -> None:
    await create_agency(world, "mine" if allowed else "other", "upgrade")
    zones = {"source_az": "az-a", "target_az": "az-c", "migrate_type": "az_migrate", "agency": "mine"}
    assert_error(await world.call("POST", world.get_cluster_path("/inst-type/all/azmigrate"), body=zones), status, code)
    node = world.cluster.nodes[0].id
    assert_error(
        await world.call("PUT", world.get_cluster_path(f"/instance/{node}/replace"), {"agency": "mine"}), status, code
    )
    assert (await world.service.list_tasks(world.cluster.id)).total == 0


async def test_agency_is_required_for_retry_but_not_for_abort(world: ApiProject) -> None:
    task = await world.store_task(status=TaskStatus.FAILED, agency="upgraders")
    path = world.get_cluster_path(f"/upgrade/{task.id}/retry")
    await create_agency(world, "others", "restart")
    assert_error(await world.call("PUT", path), 400, "CSS.5130")
    await create_agency(world, "upgraders", "restart")
    assert_error(await world.call("PUT", path), 403, "CSS.0010")
    assert (await world.service.load_task(task.id)).execute_times == 1
    assert (await world.call("PUT", path, {"retry_mode": "abort"})).status_code == 200


@pytest.mark.slow
async def test_agencies_are_created_listed_and_deleted(fast_home: Path, wording) -> None:
    async with open_api(fast_home) as api:
        agencies = api.service.agencies
        me, other = await api.service.create_project("one"), await api.service.create_project("two")
        agency = await agencies.create(me.project_id, "a-1", ("upgrade", "restart", "upgrade"))
        assert agency.actions == (AgencyAction.UPGRADE, AgencyAction.RESTART)
        for name, allowed, field in (("a 1", ("upgrade",), "name"), ("b", ("fly",), "allow"), ("b", (), "allow")):
            with pytest.raises(UsageError) as refused:
                await agencies.create(me.project_id, name, allowed)
            assert refused.value.field == field
            assert refused.value.remedy
        with pytest.raises(UsageError) as raised:
            await agencies.create(me.project_id, "a-1", ("upgrade",))
        assert raised.value.message == wording
        assert (await api.call(me, "GET", "/api/v1/agencies")).json()["agencies"][0]["actions"] == [
            "upgrade",
            "restart",
        ]
        assert (await api.call(other, "GET", "/api/v1/agencies")).json() == {"total": 0, "agencies": []}
        with pytest.raises(NotFoundError):
            await agencies.delete(other.project_id, "a-1")
        await agencies.delete(me.project_id, "a-1")
        assert await agencies.list(me.project_id) == ()
