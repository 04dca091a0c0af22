"""Tests for the reminder about untested authentication methods before approval and finalization."""

import pytest
from rich.console import Console

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.summary import add_next_steps, add_summary
from shardlift.engine.authentication import build_security_config_call
from shardlift.model import Policy, Readiness, Strategy, WaitKind
from shardlift.model.authentication import AuthenticationMethod
from shardlift.model.requests import RestartRequest
from shardlift.server.app import create_app
from tests.support.api.api_client import ApiClient
from tests.support.api.web_ui_client import sign_in_with_token
from tests.support.clusters.readiness import patch_readiness
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
INTERNAL = AuthenticationMethod("local", "internal", internal=True)
# Each case has the readiness that the engine reports and the expected reminder text.
CASES = {
    "external": (Readiness(authentication=(INTERNAL, AuthenticationMethod("office", "ldap"))), "office (ldap)"),
    "unreadable": (
        Readiness(read_errors={build_security_config_call("_plugins").path: "403"}),
        "authentication methods",
    ),
}


async def render_views(lab: SimulationLab, *paths: str) -> list[str]:
    """Return the cluster's summary in the terminal, its page in the web UI, and the pages at `paths`."""
    api = ApiClient(lab.service, create_app(lab.service, clock=lab.clock), lab.clock)
    token = (await lab.service.keys.create(lab.cluster.project_id, administrator=True)).token
    browser = await sign_in_with_token(api, token)
    response = await browser.get(f"/api/v1/clusters/{lab.cluster.id}/status", headers={"X-Auth-Token": token})
    status, console = response.raise_for_status().json(), Console(width=80, record=True)
    add_next_steps(add_summary(OutputBuffer(console), status["summary"]), status["summary"], status).print()
    pages = [(await browser.get(path)).raise_for_status().text for path in (f"/clusters/{lab.cluster.id}", *paths)]
    return [" ".join(view.split()) for view in (console.export_text(), *pages)]


@pytest.mark.parametrize("case", CASES)
async def test_authentication_reminder_is_shown_before_approval(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    readiness, expected = CASES[case]
    patch_readiness(lab, monkeypatch, readiness)
    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.run_tasks_in_background() as driving:
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        assert [expected in view for view in await render_views(lab, f"/tasks/{task.id}")] == [True] * 3
        await lab.service.approve(task.id)
        await driving


async def test_authentication_reminder_is_shown_until_upgrade_is_finalized(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    readiness, expected = CASES["external"]
    patch_readiness(lab, monkeypatch, readiness)
    task = await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=True)))
    task_path = f"/tasks/{task.id}"
    assert [expected in view for view in await render_views(lab, task_path, f"{task_path}/finalize")] == [True] * 4
    await lab.service.start_move(RestartRequest(lab.cluster.id, policy=Policy(downtime=True)))
    restart = await lab.run_tasks()
    assert [expected in view for view in await render_views(lab, f"/tasks/{restart.id}/finalize")] == [True] * 3
    await lab.service.rollbacks.finalize(restart)
    assert [expected in view for view in await render_views(lab)] == [False] * 2
