"""Tests that an operator can finish a stopped node while Shardlift is down, and that it then stays running."""

import json
import socket
from collections.abc import Sequence
from copy import deepcopy

import pytest

from shardlift.model import Node, Policy, Strategy, SubStep, TaskStatus
from shardlift.model.requests import ReplaceRequest, RestartRequest
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.world import SimWorld
from tests.support.clusters.worlds import SimulationLab

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True


async def start_node_manually(lab: SimulationLab, name: str) -> None:
    lab.world.start(lab.world.nodes[name])
    await lab.clock.sleep(60)
    lab.world.advance()
    assert lab.world.nodes[name].up


async def finish_and_count_stops(lab: SimulationLab, name: str) -> int:
    """Run the task to completion and return how many times the node was stopped."""
    done = await lab.run_tasks()
    assert done.status is TaskStatus.SUCCESS, done.fail_message
    assert (lab.world.count_lost_writes(), lab.world.persistent) == ({}, {})
    return lab.list_affected_nodes("stop").count(name)


@pytest.mark.parametrize("event", [("acted", 6), ("begun", 7), ("begun", 9)], ids=str)
async def test_manually_restarted_node_is_not_stopped_again(lab: SimulationLab, event: tuple[str, int]) -> None:
    name = (await lab.service.start_move(RestartRequest(lab.cluster.id))).total[0]
    await lab.crash_at_event(event[0], name, event[1])
    await start_node_manually(lab, name)
    assert await finish_and_count_stops(lab, name) == 1


@pytest.mark.parametrize(("order", "stops"), [(7, 2), (8, 1)])
async def test_node_is_stopped_again_only_if_reboot_is_pending(lab: SimulationLab, order: int, stops: int) -> None:
    name = (await lab.service.start_move(RestartRequest(lab.cluster.id, policy=Policy(reboot=True)))).total[0]
    await lab.crash_at_event("begun", name, order)
    await start_node_manually(lab, name)
    assert await finish_and_count_stops(lab, name) == stops
    assert lab.list_affected_nodes("reboot").count(name) == 1


@pytest.mark.parametrize(("order", "stops"), [(7, 2), (9, 1)])
@pytest.mark.parametrize("replaces", [False, True], ids=["upgrade", "replacement"])
async def test_node_is_stopped_again_only_if_changes_are_incomplete(
    lab: SimulationLab, replaces: bool, order: int, stops: int
) -> None:
    request = ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id)
    name = (await (lab.service.start_move(request) if replaces else lab.submit_upgrade(Strategy.IN_PLACE))).total[0]
    await lab.crash_at_event("begun", name, order)
    await start_node_manually(lab, name)
    assert await finish_and_count_stops(lab, name) == stops


class NoteRecordingDriver(SimDriver):
    """A simulated driver that records the note left on each host, keyed by address."""

    def __init__(self, world: SimWorld) -> None:
        super().__init__(world)
        self.notes: dict[str, Sequence[str]] = {}

    async def leave_note(self, node: Node, lines: Sequence[str], *, task_id: str) -> None:
        self.notes[node.address] = lines


@pytest.fixture
def driver(lab: SimulationLab) -> NoteRecordingDriver:
    recorder = lab.service.backend._driver = NoteRecordingDriver(lab.world)  # type: ignore[attr-defined]
    return recorder


@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.DRAIN])
async def test_recovery_note_on_host_lists_requests_that_restore_cluster_settings(
    lab: SimulationLab, driver: NoteRecordingDriver, strategy: Strategy
) -> None:
    lab.world.transient["cluster.routing.rebalance.enable"] = "primaries"
    before = deepcopy(lab.settings)
    task = await lab.submit_upgrade(strategy)
    name = task.total[0]
    await lab.crash_at_event("begun", name, 7)
    assert lab.settings != before
    (lines,) = driver.notes.values()
    assert all(word in "\n".join(lines) for word in (f"task watch {task.id}", name, socket.gethostname()))
    async with lab.service.backend.open_engine(lab.cluster) as engine:
        for _, separator, body in (line.partition("PUT _cluster/settings ") for line in lines):
            for layer, settings in json.loads(body).items() if separator else ():
                await engine.put_setting(layer, *settings.popitem())
    assert lab.settings == before


async def test_host_move_writes_recovery_note_to_both_hosts(
    lab: SimulationLab, driver: NoteRecordingDriver, wording
) -> None:
    task = await lab.service.start_move(ReplaceRequest(lab.cluster.id, lab.cluster.nodes[1].id, host="spare"))
    host = task.plan.nodes[0].host
    assert host is not None
    assert "address" not in task.steps[SubStep.NODE_START].desc
    restored = (await lab.run_tasks()).steps[SubStep.CONFIGURATION_RESTORATION].desc
    assert restored.replace(host.address, "<new-host>") == wording
    assert {*driver.notes} == {host.source, host.address}
    (warning,) = (line for line in driver.notes[host.address] if host.source in line and host.address in line)
    assert warning.replace(host.address, "<new-host>") == wording
