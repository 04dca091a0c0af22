"""Tests for rollback permissions and for the rehearsal that precedes a rollback."""

from __future__ import annotations

import asyncio

import pytest

from shardlift.access.rights import Level, calling
from shardlift.errors import DriverError
from shardlift.execution.executor import Event
from shardlift.hosts.activity import doing
from shardlift.model import Node, Rehearsal, SubStep, Task, TaskStatus
from shardlift.simulator.driver import SimDriver
from tests.support.api.api_client import ApiClient
from tests.support.api.lab_views import Views, views
from tests.support.api.page_client import with_token
from tests.support.clusters.worlds import OLD, once
from tests.support.tasks.full_restarts import DATA, submit

__all__ = ["views"]

VIRTUAL_TIME = True


async def test_only_an_administrator_aborts_or_finalizes_after_starting_a_rollback(views: Views) -> None:
    lab, cluster = views.lab, views.lab.cluster
    upgrade = await lab.finish(await submit(lab))
    back = await lab.service.way_back.rollback(upgrade)
    await lab.drive(once(Event("begun", DATA, SubStep.SAFETY_CHECK), DriverError("a disk is full")))
    token = (await lab.service.keys.create(cluster.project_id)).token
    ordinary = Views(lab, views.app, await with_token(ApiClient(lab.service, views.app, lab.clock), token), token)
    css = f"/v1.0/{cluster.project_id}/clusters/{cluster.id}/upgrade/{back.id}/retry?retry_mode=abort"
    for response in (
        await ordinary.call("POST", f"/api/v1/tasks/{back.id}/abort"),
        await ordinary.call("PUT", css),
        await ordinary.browser.press(f"/tasks/{back.id}/do/abort", confirm=cluster.name),
        await ordinary.call("POST", f"/api/v1/tasks/{upgrade.id}/finalize"),
        await ordinary.browser.press(f"/tasks/{upgrade.id}/finalize"),
    ):
        assert (response.status_code, "an administrator" in response.text) == (403, True), response.url
    assert not (await lab.task(back)).aborting
    (await views.call("POST", f"/api/v1/tasks/{back.id}/abort")).raise_for_status()
    assert (await ordinary.call("POST", f"/api/v1/tasks/{back.id}/finalize")).status_code == 403
    (await views.call("POST", f"/api/v1/tasks/{back.id}/finalize")).raise_for_status()


async def test_the_rollback_of_an_earlier_upgrade_does_not_restrict_finalize(views: Views) -> None:
    lab = views.lab
    await lab.service.way_back.rollback(await lab.finish(await submit(lab)))
    assert (await lab.drive()).status is TaskStatus.SUCCESS
    upgrade = await submit(lab)
    await lab.drive()
    with calling(Level.PROJECT):
        await lab.service.way_back.finalize(upgrade)


class Sandboxes(SimDriver):
    """A simulated driver whose rollback rehearsal takes `duration_s` and then returns or raises `result`."""

    inspects = True
    duration_s = 120.0
    result: Rehearsal | DriverError = Rehearsal(starts=False, cause="node.pem has expired")

    async def rehearse_rollback(self, node: Node, *, key: str) -> Rehearsal:
        assert key in self._node(node).kept
        with doing(node.name, "rehearsing the rollback"):
            await asyncio.sleep(self.duration_s)
        if isinstance(self.result, DriverError):
            raise self.result
        return self.result


async def upgraded(views: Views) -> tuple[Task, Sandboxes]:
    upgrade = await views.lab.finish(await submit(views.lab))
    hosts = views.lab.service.backend._driver = Sandboxes(views.lab.world)
    return upgrade, hosts


async def test_a_failed_rehearsal_blocks_unless_it_is_skipped(views: Views) -> None:
    upgrade, _ = await upgraded(views)
    path, effects = f"/api/v1/tasks/{upgrade.id}/rollback", len(views.lab.world.effects)
    request = asyncio.create_task(views.call("POST", path, json={"confirm": "lab-1"}))
    await asyncio.sleep(5)
    assert len((await views.get("clusters/lab-1/activities"))["activities"]) == len(upgrade.total)
    with pytest.raises(TimeoutError):  # finalize waits for the cluster lease
        await asyncio.wait_for(views.lab.service.way_back.finalize(upgrade), 10)
    refused = await request
    assert (refused.status_code, "has expired" in refused.text, "--no-rehearse" in refused.text) == (412, True, True)
    assert len(views.lab.world.effects) == effects
    assert (await views.call("POST", path, json={"confirm": "lab-1", "rehearse": False})).status_code == 202


async def test_the_web_ui_shows_the_rehearsal_and_can_skip_it(views: Views) -> None:
    path = f"/tasks/{(await upgraded(views))[0].id}/rollback"
    assert "Skip the rehearsal" in await views.page(path)
    job = (await views.browser.press(path, confirm="lab-1")).headers["location"]
    assert "rehearsing the rollback" in await views.page(job)
    await asyncio.sleep(Sandboxes.duration_s)
    assert "node.pem has expired" in await views.page(job)
    started = await views.browser.press(path, confirm="lab-1", unrehearsed="yes")
    assert started.headers["location"] == f"/tasks/{(await views.lab.drive()).id}"


@pytest.mark.parametrize(
    ("result", "duration_s", "cause"),
    [
        (Rehearsal(starts=None, cause="too little memory"), 1, "too little memory"),
        (DriverError("the agent is too old"), 1, "the agent is too old"),
        (Sandboxes.result, 3600, "timed out"),
    ],
)
async def test_an_unknown_result_only_warns(views: Views, result: Rehearsal, duration_s: float, cause: str) -> None:
    upgrade, hosts = await upgraded(views)
    hosts.result, hosts.duration_s = result, duration_s
    back = (await views.call("POST", f"/api/v1/tasks/{upgrade.id}/rollback", json={"confirm": "lab-1"})).json()
    assert cause in back["warnings"][0]
    assert cause in await views.page(f"/tasks/{back['task_id']}")
    assert (await views.lab.drive()).status is TaskStatus.SUCCESS


async def test_a_stopped_cluster_is_not_rehearsed(views: Views) -> None:
    upgrade, _ = await upgraded(views)
    for node in views.lab.world.nodes.values():
        views.lab.world.stop(node)
    assert (await views.lab.service.way_back.rollback(upgrade)).warnings == ()


async def test_an_automatic_rollback_is_not_rehearsed(views: Views) -> None:
    lab = views.lab
    await submit(lab)
    lab.service.backend._driver = Sandboxes(lab.world)
    back = await lab.drive(once(Event("begun", DATA, SubStep.PLUGIN_INSTALLATION), DriverError("no such plugin")))
    assert (back.plan.automatic, back.status, back.image_id) == (True, TaskStatus.SUCCESS, OLD.id)
