"""Tests that a task report includes the failures and waits that a retry or resume overwrites."""

import re
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.model import SubStep, Wait, WaitKind, make_pause_wait
from shardlift.store.journal import Journal
from shardlift.summary.interruptions import overlay_segments
from shardlift.summary.node_timing import TimelineSegment
from tests.support.api.api_project import NEW, ApiProject
from tests.support.api.web_ui_client import sign_in_with_token


def extract_history(html: str) -> list[str]:
    past = html.partition('class="list past"')[2].partition("</ol>")[0]
    return [re.sub("<[^>]*>", "", line).replace("&nbsp;", " ") for line in re.findall("</svg>(.*)</li>", past)]


@pytest.mark.slow
@pytest.mark.long
def test_cli_report_lists_each_failed_attempt_with_cause(shardlift, tmp_path: Path, wording) -> None:
    shape = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--speed", "5000")
    assert shardlift("cluster", "create", "books", *shape)[0] == 0
    assert shardlift("fault", "add", "books", "no-start", "--node", "1", "--times", "2")[0] == 0
    assert shardlift("upgrade", "books", "--to", "opensearch:3.4.0", "--watch")[0] == 1
    assert [shardlift("task", "retry", "books", "--watch")[0] for _ in range(2)] == [1, 0]

    code, report, _ = shardlift("task", "report", "books", str(tmp_path / "report.html"), "--json")
    failures = [
        (interruption["kind"], interruption["node"], interruption["order"], interruption["at"] < interruption["until"])
        for interruption in report["interruptions"]
    ]
    assert (code, failures) == (0, [("failure", "books-ess-esn-1-1", SubStep.NODE_START, True)] * 2)
    html = (tmp_path / "report.html").read_text()
    first, second = (line for line in extract_history(html) if "Unrecognized VM option" in line)
    assert first.partition(": ")[0] == second.partition(": ")[0] == wording
    assert [html.count(f'<rect class="{phase}" x=') for phase in ("fail", "hold")] == [2, 0], "the node was down"

    unwritable = str(tmp_path / "missing" / "report.html")
    code, error, _ = shardlift("task", "report", "books", unwritable, "--json")
    assert (code, error["value"]) == (2, unwritable)


@pytest.mark.asyncio(loop_scope="session")
async def test_report_lists_each_wait_once(world: ApiProject, wording) -> None:
    task, service = await world.start_upgrade(), world.service
    first = task.total[0]
    async with service.leases.hold(world.cluster.id) as lease:
        journal = Journal(service.store.database, lease)
        await journal.start_step(task.id, first, 0, service.clock.now() - timedelta(minutes=1))
        for reason in ("its gates (heap 91 %)", "its gates (heap 93 %)"):
            await journal.record_wait(task.id, Wait(WaitKind.GATES, reason, {"task_id": task.id}))
        await journal.mark_idle(task.id, make_pause_wait(task.id), pause=True)
        await journal.mark_active(task.id)
        await journal.mark_idle(
            task.id, Wait(WaitKind.WINDOW, "its maintenance window", {"task_id": task.id}), pause=False
        )

    report = (await world.call("GET", f"/api/v1/tasks/{task.id}/report", token=True)).json()
    kinds = [(interruption["kind"], interruption["until"] is None) for interruption in report["interruptions"]]
    assert kinds == [("gates", False), ("pause", False), ("window", True)]
    page = await (await sign_in_with_token(world.api, world.credentials.token)).get(f"/tasks/{task.id}/report")
    assert extract_history(page.text) == extract_history(report["html"])
    waits = extract_history(page.text)[2:]  # after the start of the task and of its first node
    assert [line.partition(" after ")[0] for line in waits] == wording


@pytest.mark.asyncio(loop_scope="session")
async def test_plan_report_includes_versions_canary_window_and_gates(world: ApiProject) -> None:
    browser = await sign_in_with_token(world.api, world.credentials.token)
    params = {"image": NEW, "chosen": "yes", "canary": "yes", "window": "sat 01:00-05:00", "heap_percent": "85"}
    html = (await browser.get(f"/clusters/{world.cluster.id}/upgrade/report", params=params)).text
    change = re.sub("<[^>]*>", " ", html.partition('id="h-change"')[2].partition("</dl>")[0].replace("&nbsp;", " "))
    for expected in ("OpenSearch 2.19.4", "OpenSearch 3.4.0", "-1 goes first", "sat 01:00-05:00", "85 %"):
        assert expected in " ".join(change.split())


def test_failed_attempt_and_wait_are_overlaid_on_node_timeline() -> None:
    bar, over = (
        [TimelineSegment("ready", 0, 2), TimelineSegment("away", 2, 9)],
        [TimelineSegment("fail", 0, 4), TimelineSegment("hold", 4, 7)],
    )
    assert overlay_segments(bar, over) == (*over, TimelineSegment("away", 7, 9))
