"""Tests that the services which stop together with an engine run again, however the task ends."""

import pytest

from shardlift.model import Policy, Strategy, SubStep, TaskStatus
from shardlift.model.requests import RestartRequest
from shardlift.simulator.reverting_driver import RevertingDriver
from shardlift.summary.data import SummaryState
from shardlift.summary.state_loader import load_cluster_state
from tests.support.clusters.worlds import NEW, OLD

VIRTUAL_TIME = True

UNIT = "shop.service"


class ShopDriver(RevertingDriver):
    """Simulated hosts that each run a unit which requires the engine. `starts` has how many engines ran at each."""

    def __init__(self, lab):
        super().__init__(lab.world, (OLD, NEW), lab.interceptor)
        self.stopped, self.starts, self.is_broken = set(), [], False

    async def stop(self, node, *, timeout_s):
        result = await super().stop(node, timeout_s=timeout_s)
        self.stopped.add(node.name)
        return result

    async def list_dependent_units(self, node):
        return () if node.name in self.stopped else (UNIT,)

    async def start_dependent_units(self, node, units):
        assert self._world.nodes[node.name].pid is not None, "the unit would start the engine"
        self.starts.append(sum(other.pid is not None for other in self._world.nodes.values()))
        if self.is_broken:
            return tuple(units)
        self.stopped.discard(node.name)
        return ()


@pytest.fixture
def hosts(lab, monkeypatch):
    driver = ShopDriver(lab)
    monkeypatch.setattr(lab.service.backend, "get_cluster_driver", lambda _cluster: driver)
    return driver


async def restart(lab, *, downtime=False):
    nodes = {} if downtime else {"by": "node", "value": lab.cluster.nodes[0].name}
    return await lab.service.start_move(RestartRequest(lab.cluster.id, policy=Policy(downtime=downtime), **nodes))


async def test_units_start_after_a_crash_while_their_node_was_down(lab, hosts):
    task = await restart(lab)
    await lab.crash_at_event("begun", task.total[0], SubStep.NODE_START)
    assert hosts.stopped == {task.total[0]}
    await lab.run_tasks()
    assert (hosts.stopped, len(hosts.starts)) == (set(), 1)


@pytest.mark.slow
async def test_units_wait_for_all_nodes_of_a_full_cluster_restart(lab, hosts):
    await restart(lab, downtime=True)
    await lab.run_tasks()
    assert hosts.starts == [3, 3, 3]


@pytest.mark.slow
async def test_units_of_a_node_that_stays_down_are_named_and_start_after_the_retry(lab, hosts):
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    node = lab.world.nodes[task.total[0]]
    node.fails_with = NEW.id
    failed = await lab.run_tasks()
    assert f"starts {UNIT} on {node.name} again when the node has rejoined" in failed.fail_message
    assert hosts.stopped == {node.name}
    await lab.clock.sleep(600)
    lab.world.repair()
    await lab.service.retry(task.id)
    await lab.crash_at_event("begun", node.name, SubStep.TASK_STATUS_UPDATE)
    assert hosts.stopped == set()


@pytest.mark.slow
async def test_unit_that_fails_to_start_is_named(lab, hosts):
    hosts.is_broken = True
    await restart(lab)
    ended = await lab.run_tasks()
    assert ended.status is TaskStatus.SUCCESS
    assert f"{UNIT} on {ended.total[0]} failed to start again" in ended.fail_message


@pytest.mark.slow
async def test_unit_that_fails_to_start_needs_an_operator_until_it_runs(lab, hosts):
    async def load_state():
        await lab.clock.sleep(60)
        return (await load_cluster_state(lab.service, await lab.reload_cluster())).state

    hosts.is_broken = True
    await restart(lab)
    ended = await lab.run_tasks()
    assert ended.broken == (f"{UNIT} on {ended.total[0]} failed to start again",)
    assert await load_state() is SummaryState.NEEDS_OPERATOR
    hosts.stopped.clear()
    assert await load_state() is not SummaryState.NEEDS_OPERATOR
