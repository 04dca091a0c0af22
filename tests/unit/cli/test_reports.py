"""Tests that a task report includes the failures and waits that a retry or resume overwrites."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.model import StepStatus, SubStep, Wait, WaitKind, paused
from shardlift.store.journal import Journal
from shardlift.summary.interruptions import interruptions_of, overlaid
from shardlift.summary.pace import Part
from tests.support.api.api_world import NEW, World
from tests.support.api.page_client import with_token


def history(html: str) -> list[str]:
    past = html.partition('class="list past"')[2].partition("</ol>")[0]
    return [re.sub("<[^>]*>", "", line).replace("&nbsp;", " ") for line in re.findall("</svg>(.*)</li>", past)]


def test_the_report_of_a_command_has_each_failed_attempt_with_its_cause(shardlift, tmp_path: Path) -> None:
    shape = ("--image", "opensearch:2.19.4", "--driver", "sim", "--data", "1MiB", "--speed", "5000")
    assert shardlift("cluster", "create", "books", *shape)[0] == 0
    assert shardlift("fault", "add", "books", "no-start", "--node", "1", "--times", "2")[0] == 0
    assert shardlift("upgrade", "books", "--to", "opensearch:3.4.0", "--watch")[0] == 1
    assert [shardlift("task", "retry", "books", "--watch")[0] for _ in range(2)] == [1, 0]

    code, found, _ = shardlift("task", "report", "books", str(tmp_path / "report.html"), "--json")
    failures = [(one["kind"], one["node"], one["order"], one["at"] < one["until"]) for one in found["interruptions"]]
    assert (code, failures) == (0, [("failure", "books-ess-esn-1-1", SubStep.NODE_START, True)] * 2)
    html = (tmp_path / "report.html").read_text()
    failed = [line for line in history(html) if line.startswith("books-ess-esn-1-1 failed during node start: ")]
    assert ["Unrecognized VM option" in line for line in failed] == [True, True]
    assert [html.count(f'<rect class="{phase}" x=') for phase in ("fail", "hold")] == [2, 2]

    code, _, err = shardlift("task", "report", "books", str(tmp_path / "missing" / "report.html"))
    assert (code, "cannot be written" in err) == (2, True)


@pytest.mark.asyncio(loop_scope="session")
async def test_page_and_api_tell_of_each_wait_once_and_of_an_earlier_releases_failure(world: World) -> None:
    task, service = await world.upgrade(), world.service
    first, second, *_ = task.total
    async with service.leases.held(world.cluster.id) as lease:
        journal = Journal(service.store.database, lease)
        await journal.begin_step(task.id, first, 0, service.clock.now() - timedelta(minutes=1))
        for reason in ("its gates (heap 91 %)", "its gates (heap 93 %)"):
            await journal.waiting(task.id, Wait(WaitKind.GATES, reason, {"task_id": task.id}))
        await journal.rest(task.id, paused(task.id), pause=True)
        await journal.mark_active(task.id)
        await journal.rest(task.id, Wait(WaitKind.WINDOW, "its maintenance window", {"task_id": task.id}), pause=False)

    found = (await world.call("GET", f"/api/v1/tasks/{task.id}/report", token=True)).json()
    kinds = [(one["kind"], one["until"] is None) for one in found["interruptions"]]
    assert kinds == [("gates", False), ("pause", False), ("window", True)]
    page = await (await with_token(world.api, world.mine.token)).get(f"/tasks/{task.id}/report")
    assert history(page.text) == history(found["html"])
    assert [
        re.sub(r"[\d.]+ m?s ", "", line) for line in history(page.text) if "aited " in line or "aiting " in line
    ] == [
        "Waited for its gates (heap 91 %)",
        "Paused, and waited for an operator to resume it",
        "Waiting for its maintenance window.",
    ]

    row = replace(task.steps_of(second)[1], status=StepStatus.FAILED, desc="no room", end=service.clock.now())
    *_, failure = await interruptions_of(service, replace(task, steps=(row,)))
    assert (failure.node, failure.reason, failure.until) == (second, "no room", None)


@pytest.mark.asyncio(loop_scope="session")
async def test_the_report_on_a_plan_has_what_a_change_request_asks_for(world: World) -> None:
    browser = await with_token(world.api, world.mine.token)
    chosen = {"image": NEW, "chosen": "yes", "canary": "yes", "window": "sat 01:00-05:00", "heap_percent": "85"}
    html = (await browser.get(f"/clusters/{world.cluster.id}/upgrade/report", params=chosen)).text
    change = re.sub("<[^>]*>", " ", html.partition('id="h-change"')[2].partition("</dl>")[0].replace("&nbsp;", " "))
    for words in ("OpenSearch 2.19.4", "OpenSearch 3.4.0", "-1 goes first", "sat 01:00-05:00", "85 %"):
        assert words in " ".join(change.split())


def test_a_failed_attempt_and_its_wait_cut_the_bar_of_the_node() -> None:
    bar, over = [Part("ready", 0, 2), Part("away", 2, 9)], [Part("fail", 0, 4), Part("hold", 4, 7)]
    assert overlaid(bar, over) == (*over, Part("away", 7, 9))
