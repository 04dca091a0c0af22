"""Tests for agency checks.

A project without agencies accepts any agency name. Otherwise a request needs an agency that allows its action.
"""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from shardlift.access.agencies import Action
from shardlift.errors import NotFoundError, UsageError
from shardlift.model import TaskStatus
from tests.support.api.api_client import assert_error, open_api
from tests.support.api.api_world import World, make_world

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def upgrade(world: World, **more: object) -> httpx.Response:
    body = {"target_image_id": world.target.id, "upgrade_type": "cross", "indices_backup_check": False, **more}
    return await world.call("POST", world.path("/inst-type/all/image/upgrade"), body=body)


async def allow(world: World, name: str, *actions: str) -> None:
    await world.service.agencies.create(world.mine.project_id, name, actions)


async def test_without_agencies_every_well_formed_name_is_accepted(world: World) -> None:
    await allow(await make_world(world.api), "theirs", "restart")  # must not affect this project
    assert_error(await upgrade(world, agency="not ok"), 400, "CSS.5130")
    assert (await upgrade(world, agency="css_upgrade_agency")).status_code == 200


async def test_with_agencies_an_upgrade_needs_one_that_allows_it(world: World) -> None:
    await allow(world, "movers", "az_migrate", "replace")
    await allow(world, "upgraders", "restart", "upgrade")
    unknown = assert_error(await upgrade(world, agency="css_upgrade_agency"), 400, "CSS.5130")
    assert "movers, upgraders" in unknown["error_msg"]
    assert_error(await upgrade(world), 400, "CSS.5130")
    denied = assert_error(await upgrade(world, agency="movers"), 403, "CSS.0010")
    assert "Agency movers does not allow upgrade." in denied["error_msg"]
    assert (await world.service.tasks(world.cluster.id)).total == 0
    assert (await upgrade(world, agency="upgraders")).status_code == 200


@pytest.mark.parametrize(
    ("allowed", "status", "code"), [("upgrade", 403, "CSS.0010"), (None, 400, "CSS.5130")], ids=["denied", "unknown"]
)
async def test_moves_need_an_agency_that_allows_them(world: World, allowed: str | None, status: int, code: str) -> None:
    await allow(world, "mine" if allowed else "other", "upgrade")
    zones = {"source_az": "az-a", "target_az": "az-c", "migrate_type": "az_migrate", "agency": "mine"}
    assert_error(await world.call("POST", world.path("/inst-type/all/azmigrate"), body=zones), status, code)
    node = world.cluster.nodes[0].id
    assert_error(await world.call("PUT", world.path(f"/instance/{node}/replace"), {"agency": "mine"}), status, code)
    assert (await world.service.tasks(world.cluster.id)).total == 0


async def test_a_retry_needs_the_agency_of_its_task_and_an_abort_needs_none(world: World) -> None:
    task = await world.keep(status=TaskStatus.FAILED, agency="upgraders")
    path = world.path(f"/upgrade/{task.id}/retry")
    await allow(world, "others", "restart")
    assert_error(await world.call("PUT", path), 400, "CSS.5130")
    await allow(world, "upgraders", "restart")
    assert_error(await world.call("PUT", path), 403, "CSS.0010")
    assert (await world.service.task(task.id)).execute_times == 1
    assert (await world.call("PUT", path, {"retry_mode": "abort"})).status_code == 200


async def test_agencies_are_created_listed_and_deleted(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        agencies = api.service.agencies
        me, other = await api.service.create_project("one"), await api.service.create_project("two")
        made = await agencies.create(me.project_id, "a-1", ("upgrade", "restart", "upgrade"))
        assert made.actions == (Action.UPGRADE, Action.RESTART)
        for name, allowed, field in (("a 1", ("upgrade",), "name"), ("b", ("fly",), "allow"), ("b", (), "allow")):
            with pytest.raises(UsageError) as refused:
                await agencies.create(me.project_id, name, allowed)
            assert refused.value.field == field
            assert refused.value.remedy
        with pytest.raises(UsageError, match="already"):
            await agencies.create(me.project_id, "a-1", ("upgrade",))
        assert (await api.call(me, "GET", "/api/v1/agencies")).json()["agencies"][0]["actions"] == [
            "upgrade",
            "restart",
        ]
        assert (await api.call(other, "GET", "/api/v1/agencies")).json() == {"total": 0, "agencies": []}
        with pytest.raises(NotFoundError):
            await agencies.delete(other.project_id, "a-1")
        await agencies.delete(me.project_id, "a-1")
        assert await agencies.list(me.project_id) == ()
