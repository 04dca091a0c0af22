"""Tests that an operator can finish a stopped node while Shardlift is down, and that it then stays running."""

from __future__ import annotations

import json
import socket
from collections.abc import Sequence
from copy import deepcopy

import pytest

from shardlift.model import Node, Policy, Strategy, SubStep, TaskStatus
from shardlift.model.requests import ReplaceRequest, RestartRequest
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.world import World
from tests.support.clusters.worlds import Lab

VIRTUAL_TIME = True


async def started_by_hand(lab: Lab, name: str) -> None:
    lab.world.start(lab.world.nodes[name])
    await lab.clock.sleep(60)
    lab.world.advance()
    assert lab.world.nodes[name].up


async def stops_of(lab: Lab, name: str) -> int:
    """Run the task to completion and return how many times the node was stopped."""
    done = await lab.drive()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (lab.world.lost(), lab.world.persistent) == ({}, {})
    return lab.effects_of("stop").count(name)


@pytest.mark.parametrize("event", [("acted", 6), ("begun", 7), ("begun", 9)], ids=str)
async def test_a_restarted_node_stays_up(lab: Lab, event: tuple[str, int]) -> None:
    name = (await lab.service.move(RestartRequest(lab.cluster.id))).total[0]
    await lab.crash_at(event[0], name, event[1])
    await started_by_hand(lab, name)
    assert await stops_of(lab, name) == 1


@pytest.mark.parametrize(("order", "stops"), [(7, 2), (8, 1)])
async def test_a_node_stops_again_only_if_its_host_has_not_rebooted(lab: Lab, order: int, stops: int) -> None:
    name = (await lab.service.move(RestartRequest(lab.cluster.id, policy=Policy(reboot=True)))).total[0]
    await lab.crash_at("begun", name, order)
    await started_by_hand(lab, name)
    assert await stops_of(lab, name) == stops
    assert lab.effects_of("reboot").count(name) == 1


@pytest.mark.parametrize(("order", "stops"), [(7, 2), (9, 1)])
@pytest.mark.parametrize("replaces", [False, True], ids=["upgrade", "replacement"])
async def test_a_node_stops_again_only_if_it_lacks_something(lab: Lab, replaces: bool, order: int, stops: int) -> None:
    request = ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id)
    name = (await (lab.service.move(request) if replaces else lab.submit(Strategy.IN_PLACE))).total[0]
    await lab.crash_at("begun", name, order)
    await started_by_hand(lab, name)
    assert await stops_of(lab, name) == stops


class NotingDriver(SimDriver):
    """A simulated driver that records the note left on each host, keyed by address."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.notes: dict[str, Sequence[str]] = {}

    async def leave_note(self, node: Node, lines: Sequence[str], *, key: str) -> None:
        self.notes[node.address] = lines


@pytest.fixture
def driver(lab: Lab) -> NotingDriver:
    made = lab.service.backend._driver = NotingDriver(lab.world)  # type: ignore[attr-defined]
    return made


@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.DRAIN])
async def test_the_note_has_the_requests_that_restore_the_cluster(
    lab: Lab, driver: NotingDriver, strategy: Strategy
) -> None:
    lab.world.transient["cluster.routing.rebalance.enable"] = "primaries"
    before = deepcopy(lab.settings)
    task = await lab.submit(strategy)
    name = task.total[0]
    await lab.crash_at("begun", name, 7)
    assert lab.settings != before
    (lines,) = driver.notes.values()
    assert all(word in "\n".join(lines) for word in (f"task watch {task.id}", name, socket.gethostname()))
    async with lab.service.backend.engine(lab.cluster) as engine:
        for _, found, body in (line.partition("PUT _cluster/settings ") for line in lines):
            for layer, settings in json.loads(body).items() if found else ():
                await engine.put_setting(layer, *settings.popitem())
    assert lab.settings == before


async def test_a_move_speaks_of_both_hosts(lab: Lab, driver: NotingDriver) -> None:
    task = await lab.service.move(ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id, host="spare"))
    host = task.plan.nodes[0].host
    assert host is not None
    assert "address" not in task.steps[SubStep.NODE_START].desc
    restored = (await lab.drive()).steps[SubStep.CONFIGURATION_RESTORATION].desc
    assert f"its address is {host.address}" in restored
    assert "no settings" not in restored
    assert {*driver.notes} == {host.source, host.address}
    assert "only one of these hosts" in "\n".join(driver.notes[host.address])
