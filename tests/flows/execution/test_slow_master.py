"""Tests that late changes and slow reads only delay the work on a simulated cluster."""

import pytest

from shardlift.background.notifications import iter_task_events
from shardlift.errors import EngineError
from shardlift.model import ALLOCATION_ENABLE, IndexBody, Policy, Rebuild, Strategy, WaitKind
from shardlift.model.restore import RestoreOptions
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator.delays import DELAY_MAX_S, Delay
from shardlift.simulator.reindexing import count_documents
from tests.support.clusters.rebuilds import create_rebuilder
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True
pytestmark = pytest.mark.slow

ON_ITS_WAY = Delay(transit_s=25, patience_s=10)
ON_THE_MASTER = Delay(publication_s=25, patience_s=10)
every_delay = pytest.mark.parametrize("delay", [ON_ITS_WAY, ON_THE_MASTER], ids=["on its way", "on the master"])


def delay_changes(lab: SimulationLab, delay: Delay) -> list[str]:
    """Let the first request for each change lose its response and arrive late. Returns the requests, as they come."""
    sent: list[str] = []

    def choose(call: str, where: str) -> Delay | None:
        sent.append(f"{call} {where}")
        return delay if sent.count(sent[-1]) == 1 else None

    lab.world.ailments.delays.choose = choose
    return sent


@every_delay
@pytest.mark.parametrize("strategy", [Strategy.IN_PLACE, Strategy.DRAIN])
async def test_upgrade_leaves_no_setting_behind(lab: SimulationLab, delay: Delay, strategy: Strategy) -> None:
    delay_changes(lab, delay)
    lab.world.ailments.delays.read_s = 7
    task = await lab.submit_upgrade(strategy)
    await lab.run_tasks()
    await lab.clock.sleep(DELAY_MAX_S)
    await lab.assert_upgraded(task.id)


async def test_next_process_undoes_a_setting_only_after_it_has_arrived(lab: SimulationLab) -> None:
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    delays = lab.world.ailments.delays
    delays.choose = lambda _call, where: Delay(transit_s=50) if where.endswith("=primaries") else None
    async with lab.run_tasks_in_background():
        while not delays.unapplied:
            await lab.clock.sleep(1)
    await lab.service.abort(task.id)
    await lab.run_tasks()
    await lab.clock.sleep(DELAY_MAX_S)
    assert lab.settings == ({}, {}, set())


async def test_task_reports_a_setting_that_may_still_arrive(lab: SimulationLab) -> None:
    lost = [Delay(transit_s=86_400, patience_s=10)]
    task = await lab.submit_upgrade(Strategy.IN_PLACE)
    lab.world.ailments.delays.choose = lambda _call, where: lost.pop() if lost and "=primaries" in where else None
    await lab.run_tasks()
    assert ALLOCATION_ENABLE in (await lab.assert_upgraded(task.id)).fail_message


@every_delay
@pytest.mark.parametrize("data_stream", [None, "logs"])
async def test_rebuild_keeps_all_documents(lab: SimulationLab, delay: Delay, data_stream: str | None) -> None:
    old, new = ".ds-logs-000001", ".rebuilt-2-ds-logs-000001"
    await lab.service.backend.open_engine(lab.cluster).indices.create(IndexBody(old))
    lab.world.indices[old].data_stream, lab.world.indices[old].used = data_stream, True
    lab.world.write()
    delay_changes(lab, delay)
    await create_rebuilder(lab).rebuild_index(Rebuild(old, new))
    await lab.clock.sleep(DELAY_MAX_S)
    assert (old in lab.world.indices, count_documents(lab.world, new)) == (False, 1)
    assert lab.world.indices[new].data_stream == data_stream


@every_delay
async def test_snapshot_and_restore_are_each_requested_once(lab: SimulationLab, delay: Delay) -> None:
    lab.world.write()
    documents = count_documents(lab.world, "index-0")
    sent = delay_changes(lab, delay)
    await lab.service.snapshots.create(lab.cluster, "saved")
    await lab.clock.sleep(600)
    lab.world.write()
    options = RestoreOptions(replace=True, confirm=lab.cluster.name)
    await lab.service.restores.start_restore(
        lab.cluster, "saved", indices="index-0", renaming=RenamePattern(), options=options
    )
    await lab.clock.sleep(600)
    lab.world.advance()
    assert (count_documents(lab.world, "index-0"), lab.world.indices["index-0"].closed) == (documents, False)
    assert [sum(call.startswith(kind) for call in sent) for kind in ("take_snapshot", "begin_restore")] == [2, 1]


@pytest.mark.parametrize("routing", ["slow", "failing"])
async def test_death_of_canary_is_reported_without_the_routing_table(lab: SimulationLab, routing: str) -> None:
    def fail_routing_read(_when: str, call: str, _where: str) -> None:
        if call == "shards":
            raise EngineError("no node responded")

    task = await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(canary=True))
    async with lab.run_tasks_in_background():
        await lab.wait_until_blocked(task, WaitKind.APPROVAL)
        if routing == "slow":
            lab.world.ailments.delays.read_s = 600
        else:
            lab.interceptor.read_fault = fail_routing_read
        await lab.clock.sleep(20)
        lab.world.stop(lab.world.nodes[task.total[0]])
        await lab.clock.sleep(59)
        waiting = await lab.reload_task(task)
    assert (waiting.waits.canary_problem, waiting.waits.evidence["copies_held"]) == ("down", 0)
    assert ("waits", "waits-canary-1-1") in iter_task_events(waiting, lab.clock.now())
