"""Tests that a rehearsal which did not pass is reported with its cause, and stays in the task."""

import asyncio
import html
import re
from collections.abc import Collection, Mapping

import pytest

from shardlift.admission.admission import RequestDeadline
from shardlift.hosts.activity import track_activity
from shardlift.model import HostReport, InstalledPackage, Node, Rehearsal, TaskStatus
from shardlift.model.host_report import PasswordSource
from shardlift.model.requests import RestartRequest
from shardlift.simulator.driver import SimDriver
from tests.support.api.lab_views import ClusterViews, views

pytestmark = [pytest.mark.slow, pytest.mark.lab(nodes=3)]

__all__ = ["views"]

VIRTUAL_TIME = True
_REHEARSAL_S = 60
_FORM = "/clusters/lab-1/nodes/restart"
_FAILED = Rehearsal(starts=False, cause="unknown setting [path.dta]")
_INCONCLUSIVE = Rehearsal(starts=True, unchecked_reason="no room for the metadata")


class RehearsingDriver(SimDriver):
    """A simulated driver whose rehearsals of a restart run one after the other, and return `result`."""

    inspects = True
    result: Rehearsal

    async def inspect_startup(self, nodes: Collection[Node]) -> Mapping[str, HostReport]:
        installed = InstalledPackage("deb", "opensearch", "2.19.4", "installed")
        report = HostReport(installed, enabled=True, password=PasswordSource(has_vendor_command=True))
        return {node.name: report for node in nodes}

    async def rehearse_restart(
        self, nodes: Collection[Node], reports: Mapping[str, HostReport]
    ) -> Mapping[str, Rehearsal]:
        for node in nodes:
            with track_activity(node.name, "rehearsing the restart") as activity:
                await asyncio.sleep(_REHEARSAL_S)
                activity.report_rehearsal(self.result)
        return dict.fromkeys(reports, self.result)


def set_rehearsal_result(views: ClusterViews, result: Rehearsal) -> None:
    driver = views.lab.service.backend._driver = RehearsingDriver(views.lab.world)
    driver.result = result


async def start_in_web_ui(views: ClusterViews, **form: str) -> tuple[str, str]:
    """Show the plan of a restart and start it. Return the URLs of the plan and of the progress page."""
    plan = (await views.browser.submit_form(f"{_FORM}/checks", **form)).headers["location"]
    (planned,) = re.findall(r'name="planned" value="([^"]*)"', (await views.browser.get(plan)).text)
    return plan, (await views.browser.submit_form(_FORM, planned=html.unescape(planned), **form)).headers["location"]


@pytest.mark.databases
@pytest.mark.parametrize("deadline_s", [3600, 1], ids=["prepared by the request", "prepared by the task"])
@pytest.mark.long_cases("postgresql-*")
async def test_inconclusive_rehearsal_stays_in_the_task(views: ClusterViews, deadline_s: float) -> None:
    set_rehearsal_result(views, _INCONCLUSIVE)
    request = RestartRequest(views.lab.cluster.id, rehearse=True)
    task = await views.lab.service.start_move(request, deadline=RequestDeadline(deadline_s))
    assert (await views.lab.run_tasks()).status is TaskStatus.SUCCESS
    document = await views.get(f"tasks/{task.id}")
    assert re.match(rf"Rehearsal: inconclusive on .* \({_INCONCLUSIVE.problem}\)", document["stages"][0])
    assert [finding["evidence"] for finding in document["findings"]] == [_INCONCLUSIVE.problem]
    assert document["stage_results"][0]["result"] == "inconclusive"
    assert document["stages"][0] in await views.fetch_page_text(f"/tasks/{task.id}")


async def test_retry_replaces_the_failed_rehearsal_in_the_task(views: ClusterViews) -> None:
    set_rehearsal_result(views, _FAILED)
    request = RestartRequest(views.lab.cluster.id, rehearse=True)
    task = await views.lab.service.start_move(request, deadline=RequestDeadline(1))
    assert _FAILED.cause in (await views.lab.run_tasks()).plan.stages[0].text
    set_rehearsal_result(views, Rehearsal(starts=True))
    await views.lab.service.retry(task.id)
    (stage,) = (await views.lab.run_tasks()).plan.stages
    assert str(stage).startswith("Rehearsal: passed on ")


async def test_check_reports_the_progress_of_its_rehearsal(views: ClusterViews) -> None:
    set_rehearsal_result(views, _FAILED)
    check = asyncio.create_task(views.lab.service.check_move(RestartRequest(views.lab.cluster.id, rehearse=True)))
    await asyncio.sleep(_REHEARSAL_S / 2)
    activities = (await views.get("clusters/lab-1/activities"))["activities"]
    await check
    assert [activity["what"] for activity in activities] == ["rehearsing the restart"]


async def test_progress_page_has_no_tick_for_a_failed_rehearsal(views: ClusterViews) -> None:
    set_rehearsal_result(views, _FAILED)
    _, progress = await start_in_web_ui(views)
    await asyncio.sleep(_REHEARSAL_S + 1)
    (row,) = re.findall(r"<li>.*restart \(failed\)", (await views.browser.get(progress)).text)
    assert not re.search(r"\bok\b", row)


async def test_back_after_a_failed_rehearsal_leads_to_the_same_plan(views: ClusterViews) -> None:
    set_rehearsal_result(views, _FAILED)
    plan, progress = await start_in_web_ui(views, node=views.lab.cluster.nodes[-1].name, window="Sat 02:00-05:00")
    await asyncio.sleep(_REHEARSAL_S + 10)
    assert _FAILED.cause in await views.fetch_page_text(progress)
    (back,) = re.findall(r'href="([^"]*)">Back<', (await views.browser.get(progress)).text)
    assert html.unescape(back) == plan


async def test_native_api_rehearses_a_restart_by_default(views: ClusterViews) -> None:
    set_rehearsal_result(views, _FAILED)
    response = await views.call("POST", "/api/v1/clusters/lab-1/restart", json={})
    assert (response.status_code, "path.dta" in response.text) == (412, True)


async def test_css_api_rehearses_a_restart_in_its_task(views: ClusterViews) -> None:
    set_rehearsal_result(views, _FAILED)
    cluster = views.lab.cluster
    path = f"/v2.0/{cluster.project_id}/clusters/{cluster.id}/rolling_restart"
    (await views.call("POST", path, json={"type": "role", "value": "all"})).raise_for_status()
    assert "the hosts are not ready" in (await views.lab.run_tasks()).fail_message
