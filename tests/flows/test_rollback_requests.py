"""Permissions around an administrator's rollback, and the rehearsal that precedes it."""

from __future__ import annotations

import pytest

from shardlift.access.rights import Level, calling
from shardlift.errors import DriverError
from shardlift.execution.executor import Event
from shardlift.model import SubStep, TaskStatus
from tests.flows.test_downtime import DATA, submit
from tests.flows.test_downtime_views import Views, views
from tests.support.api.api_client import ApiClient
from tests.support.api.page_client import with_token
from tests.support.clusters.worlds import once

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
    upgrade = await lab.finish(await submit(lab))
    with calling(Level.PROJECT):
        await lab.service.way_back.finalize(upgrade)
