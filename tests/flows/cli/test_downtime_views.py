"""Tests for how the APIs, web UI, metrics and notifications report a full-cluster restart and its rollback."""

from __future__ import annotations

import re
from typing import Any

from shardlift.background.notices import events_of
from shardlift.execution.executor import Event
from shardlift.model import SubStep, TaskStatus
from shardlift.model.downtime import downtime_s
from shardlift.server.metrics import metrics_text
from shardlift.summary.summaries import of_task_alone
from tests.support.api.lab_views import Views, views
from tests.support.clusters.worlds import NEW, once
from tests.support.tasks.full_restarts import DATA, MASTER, submit

__all__ = ["views"]

VIRTUAL_TIME = True
HOUR_S = 3600


def offers(summary: dict[str, Any]) -> list[str]:
    steps = (*summary["steps"], summary, *summary["way_back"])
    return [action["kind"] for step in steps for action in step["actions"]]


async def test_a_downtime_is_no_trouble_and_costs_no_wait_for_the_cluster(views: Views) -> None:
    lab = views.lab
    task = await submit(lab)
    await lab.crash_at("begun", MASTER, SubStep.NODE_REPLACEMENT)
    status, css = await views.status(), await views.css()
    assert lab.service.monitor.latest(lab.cluster.id).since is None, "nobody has asked it"
    assert status["summary"]["state"] == "running"
    assert status["summary"]["sentence"].startswith("lab-1 is down as planned for the upgrade to OpenSearch 3.4.0")
    assert [one["answer"] for one in status["summary"]["facts"][:2]] == ["No", "Yes"], "no action, but users notice"
    assert offers(status["summary"]) == []
    assert (await views.get("status"))["clusters"][0]["now"]["text"].startswith("Down as planned for the upgrade")
    assert (css["status"], css["actions"], css["failedReason"]) == ("200", ["UPGRADING"], None)
    assert {one["status"] for one in css["instances"]} == {"303"}
    assert "is down as planned" in await views.page(f"/tasks/{task.id}")


async def test_kept_files_are_named_until_an_administrator_confirms_the_rollback_on_the_page(views: Views) -> None:
    lab = views.lab
    task = await lab.finish(await submit(lab))
    summary, here = (await views.status())["summary"], f"/tasks/{task.id}"
    assert summary["sentence"].endswith("Rollback to OpenSearch 2.19.4 is available")
    assert offers(summary) == ["finalize", "rollback"]
    assert (await views.get(f"clusters/{lab.cluster.id}"))["kept"]["task_id"] == task.id
    assert (await views.get("status"))["clusters"][0]["needs_nothing"] is False
    assert b"shardlift_kept_since_timestamp_seconds{" in await metrics_text(lab.service, None)
    done = await views.page(here)
    assert re.search(r"It was down for \d.*finalize the upgrade.*Roll back", done)
    assert "No requests were rejected" not in done
    assert re.search(r"will be lost.*passwords.*own account", await views.page(f"{here}/rollback"))

    assert (await views.browser.press(f"{here}/rollback", confirm="lab")).status_code == 400
    for body in ({}, {"confirm": "lab"}):
        refused = await views.call("POST", f"/api/v1{here}/rollback", json=body)
        assert (refused.status_code, refused.json()["field"]) == (400, "confirm")
    assert (await lab.service.tasks(lab.cluster.id)).total == 1
    assert (await views.browser.press(f"{here}/rollback", confirm="lab-1")).status_code == 303
    css = await views.css()
    assert (css["actions"], list(css["actionProgress"])) == (["UPGRADING"], ["UPGRADING"])
    assert "is being rolled back" in await views.page(here)

    back = await lab.drive()
    assert "was rolled back to OpenSearch 2.19.4" in await views.page(f"/tasks/{back.id}")
    assert "was rolled back to OpenSearch 2.19.4" in await views.page(f"/tasks/{back.id}/report")
    assert re.search("was rolled back.*Open the rollback", await views.page(here))
    assert offers((await views.status())["summary"]) == ["check_upgrade"]


async def test_the_page_frees_the_kept_files(views: Views) -> None:
    task = await views.lab.finish(await submit(views.lab))
    assert "you cannot roll back to OpenSearch 2.19.4" in await views.page(f"/tasks/{task.id}/finalize")
    assert (await views.browser.press(f"/tasks/{task.id}/finalize")).status_code == 303
    assert "finalize` deleted it" in (await views.browser.get(f"/tasks/{task.id}/rollback")).text
    assert (await views.status())["summary"]["way_back"] == []


async def test_an_upgrade_that_returns_by_itself_still_reads_as_a_failure(views: Views) -> None:
    lab = views.lab
    task = await submit(lab)
    lab.world.nodes[MASTER].fails_with = NEW.id
    await lab.drive()
    failed, now = await lab.task(task), lab.clock.now()
    told = await views.get(f"tasks/{task.id}?summary=true")
    assert told["summary"]["sentence"].endswith("failed, and was rolled back to 2.19.4 automatically")
    assert (told["summary"]["state"], offers(told["summary"])) == ("trouble", ["check_upgrade"])
    assert (await views.get(f"tasks/{told['undone_by']}"))["undoes"] == task.id
    assert (await views.status())["summary"]["detail"].startswith(f"The upgrade failed at {MASTER}: ")
    assert b'kind="rolling_back",project="lab",state="returned"' in await metrics_text(lab.service, None)
    assert [kind for kind, _ in events_of(failed, now, returned=True)] == ["failed"]
    assert (await of_task_alone(lab.service, lab.cluster, failed)).sentence == told["summary"]["sentence"]


async def test_the_time_before_a_retry_is_no_downtime_if_the_nodes_have_run(views: Views) -> None:
    lab = views.lab
    task = await submit(lab)
    failed = await lab.drive(once(Event("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER)))
    assert "downtime" not in (await of_task_alone(lab.service, lab.cluster, failed)).detail
    lab.world.repair()
    await lab.clock.sleep(HOUR_S)
    await lab.service.retry(task.id)
    retried = lab.clock.now()
    assert 0 < downtime_s(await lab.drive()) < HOUR_S
    assert (await lab.service.cluster(lab.cluster.id)).kept.since >= retried, "a rollback keeps that hour's writes"


async def test_a_late_failure_offers_the_rollback_which_needs_no_answer_of_the_cluster(views: Views) -> None:
    lab = views.lab
    task = await submit(lab)
    lab.world.nodes[DATA].fails_with = NEW.id
    failed = await lab.drive()
    assert (failed.id, failed.status) == (task.id, TaskStatus.FAILED)
    lab.world.kill_node(MASTER)
    summary = (await views.status())["summary"]
    assert (summary["state"], offers(summary)) == ("trouble", ["retry", "rollback"])
    await lab.service.abort(task.id)
    assert offers((await views.status())["summary"]) == ["rollback"], "neither a start nor another upgrade"
    begun = await views.call("POST", "/api/v1/tasks/lab-1/rollback", json={"confirm": "lab-1"})
    assert (begun.status_code, begun.json()["kind"]) == (202, "ROLLING_BACK")
    assert (await views.status())["summary"]["state"] == "running"
    assert (await lab.drive()).status is TaskStatus.SUCCESS
