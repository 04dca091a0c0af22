"""Tests for how a canary rejection appears in the native API, the web UI and the CSS API."""

import asyncio

import pytest

from shardlift.model import Policy, TaskStatus, UpgradePathStatus, WaitKind
from shardlift.model.requests import UpgradeRequest
from tests.support.api.api_project import NEW, ApiProject, add_cluster
from tests.support.api.web_ui_client import sign_in_with_token

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="session")]


async def test_rejecting_canary_in_web_ui_aborts_upgrade_group(world: ApiProject, wording) -> None:
    service, later = world.service, await add_cluster(world.api, world.credentials, "later", "a")
    clusters, browser = (world.cluster, later), await sign_in_with_token(world.api, world.credentials.token)
    await service.upgrades.enqueue(
        [UpgradeRequest(cluster.id, NEW, policy=Policy(canary=True)) for cluster in clusters]
    )
    runner = service.create_runner(can_lease={cluster.id for cluster in clusters}.__contains__)
    await runner.finish_pending_work()
    (task,) = (await service.list_tasks(world.cluster.id)).items
    early = await world.call("POST", f"/api/v1/tasks/{task.id}/reject")
    assert early.status_code == 412
    assert early.json()["message"].replace(task.plan.canary.name, "<canary>") == wording
    working = asyncio.create_task(runner.finish_pending_work())
    while task.waits is None or task.waits.kind is not WaitKind.APPROVAL:
        assert task.status is TaskStatus.RUNNING, task.fail_message
        task = await service.wait_for_task_change(task.id, task.revision, 60)
    page = (await browser.get(f"/tasks/{task.id}")).text
    assert [f'action="/tasks/{task.id}/do/{action}"' in page for action in ("approve", "reject")] == [True, True]
    response = await browser.submit_form(f"/tasks/{task.id}/do/reject")
    await working
    await runner.finish_pending_work()
    assert (await browser.get(response.headers["location"])).headers["location"] == f"/tasks/{task.rejection_id}"
    assert (await service.load_task(task.rejection_id)).status is TaskStatus.SUCCESS
    assert (await browser.get(f"/tasks/{task.id}/history")).text.count(" started<") == 2, "the task and one node"
    shown = (await world.call("GET", f"/api/v1/tasks/{task.id}", {"summary": True})).json()
    assert (shown["status"], shown["rejected"], shown["undone_by"]) == ("FAILED", True, task.rejection_id)
    assert "reject" in [row.action for row in (await service.audit.list(task_id=task.id)).items]
    (css,) = (await world.call("GET", world.get_cluster_path("/upgrade/detail"))).json()["detailList"]
    assert (css["id"], css["status"]) == (task.id, "FAILED")
    retried = await world.call("PUT", world.get_cluster_path(f"/upgrade/{task.id}/retry"))
    assert retried.is_client_error
    assert retried.json()["error_msg"] == wording
    assert [(await service.upgrade_paths.load_latest(cluster)).status for cluster in clusters] == [
        UpgradePathStatus.ABORTED
    ] * 2
    assert (await service.list_tasks(later.id)).total == 0
