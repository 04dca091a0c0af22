"""Tests for how the APIs, web UI, metrics and notifications report a full-cluster restart and its rollback."""

import re
from typing import Any

import pytest

from shardlift.background.notifications import iter_task_events
from shardlift.execution.executor import StepEvent
from shardlift.model import SubStep, TaskStatus
from shardlift.model.downtime import measure_downtime_s
from shardlift.server.metrics import render_metrics
from shardlift.summary.summaries import summarize_task_offline
from tests.support.api.lab_views import ClusterViews, views
from tests.support.clusters.worlds import NEW, trigger_once
from tests.support.tasks.full_restarts import DATA, MASTER, submit_full_restart_upgrade

pytestmark = pytest.mark.slow

__all__ = ["views"]

VIRTUAL_TIME = True
HOUR_S = 3600


def list_offered_actions(summary: dict[str, Any]) -> list[str]:
    steps = (*summary["steps"], summary, *summary["way_back"])
    return [action["kind"] for step in steps for action in step["actions"]]


async def fetch_element_text(views: ClusterViews, path: str, tag: str) -> str:
    """Return the text of the first element with this tag in the main part of a page."""
    views.app.state.renderings.invalidate()  # the server caches rendered pages briefly
    main = (await views.browser.get(path)).text.partition("<main")[2]
    element = re.findall(rf"<{tag}\b.*?</{tag}>", main, re.DOTALL)[0]
    return " ".join(re.sub("<[^>]*>", " ", element).split())


async def test_planned_downtime_is_reported_without_querying_cluster(views: ClusterViews, wording) -> None:
    lab = views.lab
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("begun", MASTER, SubStep.NODE_REPLACEMENT)
    status, css = await views.fetch_status(), await views.fetch_css_cluster()
    assert lab.service.monitor.get_cached_reading(lab.cluster.id).since is None, "the cluster was not queried"
    assert status["summary"]["state"] == "running"
    headline = status["summary"]["sentence"].partition(",")[0]  # an estimate follows the comma
    assert headline == wording
    assert [fact["answer"] for fact in status["summary"]["facts"][:2]] == ["No", "Yes"], (
        "no action is required, but users are affected"
    )
    assert list_offered_actions(status["summary"]) == []
    assert (await views.get("status"))["clusters"][0]["now"]["text"].partition(",")[0] == wording
    assert (css["status"], css["actions"], css["failedReason"]) == ("200", ["UPGRADING"], None)
    assert {node["status"] for node in css["instances"]} == {"303"}
    assert headline in await views.fetch_page_text(f"/tasks/{task.id}")


async def test_web_ui_offers_rollback_and_requires_confirmation(views: ClusterViews, wording) -> None:
    lab = views.lab
    task = await lab.finish_upgrade(await submit_full_restart_upgrade(lab))
    summary, task_path = (await views.fetch_status())["summary"], f"/tasks/{task.id}"
    assert summary["sentence"] == wording
    assert list_offered_actions(summary) == ["finalize", "rollback"]
    assert (await views.get(f"clusters/{lab.cluster.id}"))["kept"]["task_id"] == task.id
    assert (await views.get("status"))["clusters"][0]["needs_nothing"] is False
    assert b"shardlift_kept_since_timestamp_seconds{" in await render_metrics(lab.service, None)
    done = await views.fetch_page_text(task_path)
    assert re.search(r"It was down for \d.*finalize the upgrade.*Roll back", done)
    assert "No requests were rejected" not in done
    form = await fetch_element_text(views, f"{task_path}/rollback", "form")
    assert re.sub(r"\d+ \w{3} \d{4} [\d:]+", "<time>", form) == wording

    assert (await views.browser.submit_form(f"{task_path}/rollback", confirm="lab")).status_code == 400
    for body in ({}, {"confirm": "lab"}):
        refused = await views.call("POST", f"/api/v1{task_path}/rollback", json=body)
        assert (refused.status_code, refused.json()["field"]) == (400, "confirm")
    assert (await lab.service.list_tasks(lab.cluster.id)).total == 1
    assert (await views.browser.submit_form(f"{task_path}/rollback", confirm="lab-1")).status_code == 303
    css = await views.fetch_css_cluster()
    assert (css["actions"], list(css["actionProgress"])) == (["UPGRADING"], ["UPGRADING"])
    assert await fetch_element_text(views, task_path, "h1") == wording

    rollback = await lab.run_tasks()
    headline, _downtime = (await fetch_element_text(views, f"/tasks/{rollback.id}", "h1")).split(". ")
    assert "OpenSearch 2.19.4" in headline
    assert headline == wording
    assert headline in await views.fetch_page_text(f"/tasks/{rollback.id}/report")
    assert await fetch_element_text(views, task_path, "h1") == wording
    assert f'href="/tasks/{rollback.id}"' in (await views.browser.get(task_path)).text
    assert list_offered_actions((await views.fetch_status())["summary"]) == ["check_upgrade"]


async def test_finalize_in_web_ui_deletes_rollback_data(views: ClusterViews, wording) -> None:
    task = await views.lab.finish_upgrade(await submit_full_restart_upgrade(views.lab))
    warning = await fetch_element_text(views, f"/tasks/{task.id}/finalize", "b")
    assert "OpenSearch 2.19.4" in warning
    assert warning == wording
    assert (await views.browser.submit_form(f"/tasks/{task.id}/finalize")).status_code == 303
    assert await fetch_element_text(views, f"/tasks/{task.id}/rollback", "h1") == wording
    assert (await views.fetch_status())["summary"]["way_back"] == []


async def test_automatically_rolled_back_upgrade_is_reported_as_failed(views: ClusterViews, wording) -> None:
    lab = views.lab
    task = await submit_full_restart_upgrade(lab)
    lab.world.nodes[MASTER].fails_with = NEW.id
    await lab.run_tasks()
    failed, now = await lab.reload_task(task), lab.clock.now()
    response = await views.get(f"tasks/{task.id}?summary=true")
    assert response["summary"]["sentence"] == wording
    assert (response["summary"]["state"], list_offered_actions(response["summary"])) == ("trouble", ["check_upgrade"])
    assert (await views.get(f"tasks/{response['undone_by']}"))["undoes"] == task.id
    detail = (await views.fetch_status())["summary"]["detail"]
    assert MASTER in detail
    assert detail == wording
    assert b'kind="rolling_back",project="lab",state="returned"' in await render_metrics(lab.service, None)
    assert [kind for kind, _ in iter_task_events(failed, now, returned=True)] == ["failed"]
    assert (await summarize_task_offline(lab.service, lab.cluster, failed)).sentence == response["summary"]["sentence"]


async def test_downtime_excludes_wait_for_retry_while_nodes_are_running(views: ClusterViews) -> None:
    lab = views.lab
    task = await submit_full_restart_upgrade(lab)
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER))
    )
    assert "downtime" not in (await summarize_task_offline(lab.service, lab.cluster, failed)).detail
    lab.world.repair()
    await lab.clock.sleep(HOUR_S)
    await lab.service.retry(task.id)
    retried = lab.clock.now()
    assert 0 < measure_downtime_s(await lab.run_tasks()) < HOUR_S
    assert (await lab.service.load_cluster(lab.cluster.id)).kept.since >= retried, "a rollback keeps that hour's writes"


async def test_rollback_after_late_failure_works_with_unreachable_cluster(views: ClusterViews) -> None:
    lab = views.lab
    task = await submit_full_restart_upgrade(lab)
    lab.world.nodes[DATA].fails_with = NEW.id
    failed = await lab.run_tasks()
    assert (failed.id, failed.status) == (task.id, TaskStatus.FAILED)
    lab.world.kill_node(MASTER)
    summary = (await views.fetch_status())["summary"]
    assert (summary["state"], list_offered_actions(summary)) == ("trouble", ["retry", "rollback"])
    await lab.service.abort(task.id)
    assert list_offered_actions((await views.fetch_status())["summary"]) == ["rollback"], (
        "starting the nodes or another upgrade is not offered"
    )
    response = await views.call("POST", "/api/v1/tasks/lab-1/rollback", json={"confirm": "lab-1"})
    assert (response.status_code, response.json()["kind"]) == (202, "ROLLING_BACK")
    assert (await views.fetch_status())["summary"]["state"] == "running"
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
