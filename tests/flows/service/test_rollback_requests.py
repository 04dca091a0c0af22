"""Tests for rollback permissions and for the rehearsal that precedes a rollback."""

import asyncio

import pytest

from shardlift.access.permissions import AccessLevel, use_access_level
from shardlift.errors import DriverError
from shardlift.execution.executor import StepEvent
from shardlift.hosts.activity import track_activity
from shardlift.model import Node, Rehearsal, SubStep, Task, TaskStatus
from shardlift.simulator.driver import SimDriver
from tests.support.api.api_client import ApiClient
from tests.support.api.lab_views import ClusterViews, views
from tests.support.api.web_ui_client import sign_in_with_token
from tests.support.clusters.worlds import OLD, trigger_once
from tests.support.tasks.full_restarts import DATA, submit_full_restart_upgrade

pytestmark = pytest.mark.slow

__all__ = ["views"]

VIRTUAL_TIME = True


async def test_abort_and_finalize_require_administrator_after_rollback_starts(views: ClusterViews) -> None:
    lab, cluster = views.lab, views.lab.cluster
    upgrade = await lab.finish_upgrade(await submit_full_restart_upgrade(lab))
    rollback = await lab.service.rollbacks.rollback(upgrade)
    await lab.run_tasks(trigger_once(StepEvent("begun", DATA, SubStep.SAFETY_CHECK), DriverError("a disk is full")))
    token = (await lab.service.keys.create(cluster.project_id)).token
    ordinary = ClusterViews(
        lab, views.app, await sign_in_with_token(ApiClient(lab.service, views.app, lab.clock), token), token
    )
    css = f"/v1.0/{cluster.project_id}/clusters/{cluster.id}/upgrade/{rollback.id}/retry?retry_mode=abort"
    for response in (
        await ordinary.call("POST", f"/api/v1/tasks/{rollback.id}/abort"),
        await ordinary.call("PUT", css),
        await ordinary.browser.submit_form(f"/tasks/{rollback.id}/do/abort", confirm=cluster.name),
        await ordinary.call("POST", f"/api/v1/tasks/{upgrade.id}/finalize"),
        await ordinary.browser.submit_form(f"/tasks/{upgrade.id}/finalize"),
    ):
        assert (response.status_code, "an administrator" in response.text) == (403, True), response.url
    assert not (await lab.reload_task(rollback)).aborting
    (await views.call("POST", f"/api/v1/tasks/{rollback.id}/abort")).raise_for_status()
    assert (await ordinary.call("POST", f"/api/v1/tasks/{rollback.id}/finalize")).status_code == 403
    (await views.call("POST", f"/api/v1/tasks/{rollback.id}/finalize")).raise_for_status()


async def test_finalize_needs_no_administrator_after_rollback_of_earlier_upgrade(views: ClusterViews) -> None:
    lab = views.lab
    await lab.service.rollbacks.rollback(await lab.finish_upgrade(await submit_full_restart_upgrade(lab)))
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    upgrade = await submit_full_restart_upgrade(lab)
    await lab.run_tasks()
    with use_access_level(AccessLevel.PROJECT):
        await lab.service.rollbacks.finalize(upgrade)


class RehearsalDriver(SimDriver):
    """A simulated driver whose rollback rehearsal takes `duration_s` and then returns or raises `result`."""

    inspects = True
    duration_s = 120.0
    result: Rehearsal | DriverError = Rehearsal(starts=False, cause="node.pem has expired")

    async def rehearse_rollback(self, node: Node, *, task_id: str) -> Rehearsal:
        assert task_id in self._get_sim_node(node).kept
        with track_activity(node.name, "rehearsing the rollback"):
            await asyncio.sleep(self.duration_s)
        if isinstance(self.result, DriverError):
            raise self.result
        return self.result


async def upgrade_and_stub_rehearsal(views: ClusterViews) -> tuple[Task, RehearsalDriver]:
    upgrade = await views.lab.finish_upgrade(await submit_full_restart_upgrade(views.lab))
    hosts = views.lab.service.backend._driver = RehearsalDriver(views.lab.world)
    return upgrade, hosts


async def test_failed_rehearsal_blocks_rollback_unless_skipped(views: ClusterViews) -> None:
    upgrade, _ = await upgrade_and_stub_rehearsal(views)
    path, effects = f"/api/v1/tasks/{upgrade.id}/rollback", len(views.lab.world.effects)
    request = asyncio.create_task(views.call("POST", path, json={"confirm": "lab-1"}))
    await asyncio.sleep(5)
    assert len((await views.get("clusters/lab-1/activities"))["activities"]) == len(upgrade.total)
    with pytest.raises(TimeoutError):  # finalize waits for the cluster lease
        await asyncio.wait_for(views.lab.service.rollbacks.finalize(upgrade), 10)
    refused = await request
    assert (refused.status_code, "has expired" in refused.text, "--no-rehearse" in refused.text) == (412, True, True)
    assert len(views.lab.world.effects) == effects
    assert (await views.call("POST", path, json={"confirm": "lab-1", "rehearse": False})).status_code == 202


async def test_web_ui_shows_rehearsal_and_can_skip_it(views: ClusterViews) -> None:
    path = f"/tasks/{(await upgrade_and_stub_rehearsal(views))[0].id}/rollback"
    assert 'name="unrehearsed"' in (await views.browser.get(path)).text
    job = (await views.browser.submit_form(path, confirm="lab-1")).headers["location"]
    assert "rehearsing the rollback" in await views.fetch_page_text(job)
    await asyncio.sleep(RehearsalDriver.duration_s)
    assert "node.pem has expired" in await views.fetch_page_text(job)
    started = await views.browser.submit_form(path, confirm="lab-1", unrehearsed="yes")
    assert started.headers["location"] == f"/tasks/{(await views.lab.run_tasks()).id}"


@pytest.mark.parametrize(
    ("result", "duration_s", "cause"),
    [
        (Rehearsal(starts=None, cause="too little memory"), 1, "too little memory"),
        (Rehearsal(starts=True, unchecked_reason="no room for the metadata"), 1, "no room for the metadata"),
        (DriverError("the disk is full"), 1, "the disk is full"),
        (RehearsalDriver.result, 3600, "timed out"),
    ],
)
async def test_inconclusive_rehearsal_only_warns(
    views: ClusterViews, result: Rehearsal, duration_s: float, cause: str
) -> None:
    upgrade, hosts = await upgrade_and_stub_rehearsal(views)
    hosts.result, hosts.duration_s = result, duration_s
    rollback = (await views.call("POST", f"/api/v1/tasks/{upgrade.id}/rollback", json={"confirm": "lab-1"})).json()
    assert cause in rollback["warnings"][0]
    assert cause in await views.fetch_page_text(f"/tasks/{rollback['task_id']}")
    assert (await views.lab.run_tasks()).status is TaskStatus.SUCCESS


async def test_rollback_of_stopped_cluster_skips_rehearsal(views: ClusterViews) -> None:
    upgrade, _ = await upgrade_and_stub_rehearsal(views)
    for node in views.lab.world.nodes.values():
        views.lab.world.stop(node)
    (warning,) = (await views.lab.service.rollbacks.rollback(upgrade)).warnings
    assert "another state directory" in warning


async def test_automatic_rollback_skips_rehearsal(views: ClusterViews) -> None:
    lab = views.lab
    await submit_full_restart_upgrade(lab)
    lab.service.backend._driver = RehearsalDriver(lab.world)
    rollback = await lab.run_tasks(
        trigger_once(StepEvent("begun", DATA, SubStep.PLUGIN_INSTALLATION), DriverError("no such plugin"))
    )
    assert (rollback.plan.automatic, rollback.status, rollback.image_id) == (True, TaskStatus.SUCCESS, OLD.id)
