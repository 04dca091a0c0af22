"""Tests that the runbook lists the same requests, in the same order, as Shardlift sends during an upgrade."""

import json

import pytest

from shardlift.model import Policy, Strategy, WaitKind
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.advice.runbook import RunbookAction
from tests.support.clusters.worlds import NEW, SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


def extract_requests(actions: tuple[RunbookAction, ...]) -> list[tuple[str, str]]:
    """Return the runbook's setting changes, upgrade mode changes, voting exclusions, flushes and host work."""
    calls = []
    for action in actions:
        method, _, path = action.command.partition(" ")
        if "/settings " in path:
            ((key, value),) = json.loads(path.partition(" ")[2])["persistent"].items()
            calls.append(("put_setting", f"persistent {key}={value}"))
        elif "set_upgrade_mode" in path:
            feature, _, on = path.removeprefix("_").partition("/set_upgrade_mode?enabled=")
            calls.append(("set_upgrade_mode", f"{feature}={on.title()}"))
        elif "voting" in path:
            calls.append(("clear_voting_exclusions", "") if method == "DELETE" else ("exclude", path.partition("=")[2]))
        elif path == "_flush":
            calls.append(("flush", ""))
        elif action.where == action.node:
            calls.append(("host.start", action.where))
    return calls


@pytest.mark.parametrize(
    ("strategy", "canary"), [(Strategy.IN_PLACE, False), (Strategy.IN_PLACE, True), (Strategy.DRAIN, True)]
)
async def test_runbook_matches_automated_upgrade(lab: SimulationLab, strategy: Strategy, canary: bool) -> None:
    lab.world.jobs |= {"ml", "transform"}
    policy = Policy(canary=canary)
    request = UpgradeRequest(cluster_id=lab.cluster.id, image=NEW.id, strategy=strategy, policy=policy)
    actions = await lab.service.upgrades.build_runbook(request)
    assert ["approves" in action.until for action in actions].count(True) == canary
    planned = extract_requests(actions)
    sent: list[tuple[str, str]] = []

    def record_request(when: str, what: str, where: str) -> None:
        names = {"exclude_from_voting": "exclude"}
        if when == "before" and what in {
            "put_setting",
            "set_upgrade_mode",
            "exclude_from_voting",
            "flush",
            "host.start",
        }:
            sent.append((names.get(what, what), where))
        elif when == "before" and what == "clear_voting_exclusions":
            sent.append((what, ""))

    lab.fault = record_request
    task = await lab.submit_upgrade(strategy, policy=policy)
    async with lab.run_tasks_in_background() as driving:
        if canary:
            await lab.wait_until_blocked(task, WaitKind.APPROVAL)
            await lab.service.approve(task.id)
        await driving
    assert planned == [(what, where) for what, where in sent if CLAIM_PREFIX not in where]
    assert lab.world.upgrade_modes == set()
