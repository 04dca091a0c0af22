"""Tests for the reminder about untested authentication methods before approval and finalization."""

from __future__ import annotations

import pytest
from rich.console import Console

from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.summary import add_next_steps, add_summary
from shardlift.engine.authentication import security_config_call
from shardlift.model import Policy, Readiness, Strategy
from shardlift.model.authentication import AuthenticationMethod
from shardlift.model.requests import RestartRequest
from shardlift.server.app import create_app
from tests.support.api.api_client import ApiClient
from tests.support.api.page_client import with_token
from tests.support.clusters.readiness import report_readiness
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True
INTERNAL = AuthenticationMethod("local", "internal", internal=True)
# Each case has the readiness that the engine reports and the expected reminder text.
CASES = {
    "external": (Readiness(authentication=(INTERNAL, AuthenticationMethod("office", "ldap"))), "office (ldap)"),
    "unreadable": (Readiness(unread={security_config_call("_plugins").path: "403"}), "authentication methods"),
}


async def render_views(lab: Lab, *paths: str) -> list[str]:
    """Return the cluster's summary in the terminal, its page in the web UI, and the pages at `paths`."""
    api = ApiClient(lab.service, create_app(lab.service, clock=lab.clock), lab.clock)
    token = (await lab.service.keys.create(lab.cluster.project_id, administrator=True)).token
    browser = await with_token(api, token)
    response = await browser.get(f"/api/v1/clusters/{lab.cluster.id}/status", headers={"X-Auth-Token": token})
    status, console = response.raise_for_status().json(), Console(width=80, record=True)
    add_next_steps(add_summary(Sheet(console), status["summary"]), status["summary"], status).print()
    pages = [(await browser.get(path)).raise_for_status().text for path in (f"/clusters/{lab.cluster.id}", *paths)]
    return [" ".join(view.split()) for view in (console.export_text(), *pages)]


@pytest.mark.parametrize("case", CASES)
async def test_the_reminder_before_approval(lab: Lab, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    ready, words = CASES[case]
    report_readiness(lab, monkeypatch, ready)
    task = await lab.submit(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.driven() as driving:
        await lab.until_blocked(task, "approval")
        assert [words in view for view in await render_views(lab, f"/tasks/{task.id}")] == [True] * 3
        await lab.service.approve(task.id)
        await driving


async def test_the_reminder_before_finalization_survives_a_restart(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    ready, words = CASES["external"]
    report_readiness(lab, monkeypatch, ready)
    task = await lab.finish(await lab.submit(Strategy.IN_PLACE, policy=Policy(downtime=True)))
    here = f"/tasks/{task.id}"
    assert [words in view for view in await render_views(lab, here, f"{here}/finalize")] == [True] * 4
    await lab.service.move(RestartRequest(lab.cluster.id, policy=Policy(downtime=True)))
    restart = await lab.drive()
    assert [words in view for view in await render_views(lab, f"/tasks/{restart.id}/finalize")] == [True] * 3
    await lab.service.way_back.finalize(restart)
    assert [words in view for view in await render_views(lab)] == [False] * 2
