"""Tests that the runbook lists the same requests, in the same order, as Shardlift sends during an upgrade."""

from __future__ import annotations

import json

import pytest

from shardlift.model import Policy, Strategy
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.advice.runbook import Action
from tests.support.clusters.worlds import NEW, Lab

VIRTUAL_TIME = True


def requests(actions: tuple[Action, ...]) -> list[tuple[str, str]]:
    """Return the runbook's setting changes, upgrade mode changes, voting exclusions, flushes and host work."""
    found = []
    for action in actions:
        method, _, path = action.command.partition(" ")
        if "/settings " in path:
            ((key, value),) = json.loads(path.partition(" ")[2])["persistent"].items()
            found.append(("put_setting", f"persistent {key}={value}"))
        elif "set_upgrade_mode" in path:
            feature, _, on = path.removeprefix("_").partition("/set_upgrade_mode?enabled=")
            found.append(("set_upgrade_mode", f"{feature}={on.title()}"))
        elif "voting" in path:
            found.append(("clear_voting_exclusions", "") if method == "DELETE" else ("exclude", path.partition("=")[2]))
        elif path == "_flush":
            found.append(("flush", ""))
        elif action.where == action.node:
            found.append(("host.start", action.where))
    return found


@pytest.mark.parametrize(
    ("strategy", "canary"), [(Strategy.IN_PLACE, False), (Strategy.IN_PLACE, True), (Strategy.DRAIN, True)]
)
async def test_a_person_would_do_what_shardlift_does(lab: Lab, strategy: Strategy, canary: bool) -> None:
    lab.world.jobs |= {"ml", "transform"}
    policy = Policy(canary=canary)
    asked = UpgradeRequest(cluster_id=lab.cluster.id, image=NEW.id, strategy=strategy, policy=policy)
    actions = await lab.service.upgrades.runbook(asked)
    assert ["approves" in one.until for one in actions].count(True) == canary
    planned = requests(actions)
    done: list[tuple[str, str]] = []

    def note(when: str, what: str, where: str) -> None:
        names = {"exclude_from_voting": "exclude"}
        if when == "before" and what in {
            "put_setting",
            "set_upgrade_mode",
            "exclude_from_voting",
            "flush",
            "host.start",
        }:
            done.append((names.get(what, what), where))
        elif when == "before" and what == "clear_voting_exclusions":
            done.append((what, ""))

    lab.fault = note
    task = await lab.submit(strategy, policy=policy)
    async with lab.driven() as driving:
        if canary:
            await lab.until_blocked(task, "approval")
            await lab.service.approve(task.id)
        await driving
    assert planned == done
    assert lab.world.upgrade_modes == set()
