"""Tests of the checks before a rollback is promised, started or given up.

They belong to `make test` even if they are expensive.
"""

from collections.abc import Callable
from dataclasses import replace

import pytest

from shardlift.errors import RefusedError
from shardlift.model import Strategy, SubStep, Task, TaskKind, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.recovery_method import RecoveryMethod
from shardlift.simulator.builder import build_extra_node
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import NEW, OLD, SimulationLab
from tests.support.tasks.full_restarts import (
    DATA,
    DOWNTIME,
    MASTER,
    list_nodes_with_rollback_data,
    submit_full_restart_upgrade,
)
from tests.support.tasks.manual_upgrades import ManualOperator

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(nodes=2, data_only=1)


@pytest.fixture
async def upgrade(lab: SimulationLab) -> Task:
    return await lab.finish_upgrade(await submit_full_restart_upgrade(lab))


async def test_check_promises_rollback_only_if_each_host_can_save_rollback_data(lab: SimulationLab) -> None:
    request = UpgradeRequest(lab.cluster.id, NEW.id, strategy=Strategy.IN_PLACE, policy=DOWNTIME)
    assert (await lab.service.check(request)).recovery_method is RecoveryMethod.ROLLBACK
    lab.world.nodes[DATA].keep_problem = "its file system has no hard links"
    assert (await lab.service.check(request)).recovery_method is not RecoveryMethod.ROLLBACK


async def test_rollback_stops_no_node_if_rollback_data_changes_after_request(lab: SimulationLab, upgrade: Task) -> None:
    await lab.service.rollbacks.rollback(upgrade)
    lab.world.nodes[DATA].kept[upgrade.id].damaged = True
    stops = lab.list_affected_nodes("stop")
    failed = await lab.run_tasks()
    assert (failed.kind, failed.status) == (TaskKind.ROLLING_BACK, TaskStatus.FAILED)
    assert lab.list_affected_nodes("stop") == stops


async def test_rollback_is_refused_if_unknown_node_has_joined(lab: SimulationLab, upgrade: Task) -> None:
    added = replace(lab.cluster.get_node(DATA), name="added", address="127.77.0.3")
    lab.world.nodes[added.name] = build_extra_node(lab.world, added, NEW)
    lab.world.start(lab.world.nodes[added.name])
    await lab.clock.sleep(120)
    with pytest.raises(RefusedError, match=added.name):
        await lab.service.rollbacks.rollback(upgrade)


@pytest.mark.lab(nodes=3)
async def test_no_automatic_rollback_if_shard_opens_while_nodes_stop(lab: SimulationLab) -> None:
    survivor, *others = lab.world.nodes.values()
    for node in others:
        node.fails_with = NEW.id

    def open_shard_before_stop(*point: str) -> None:
        if point == ("before", "host.stop", survivor.name) and survivor.image_id == NEW.id:
            survivor.mark_data_modified()

    lab.fault = open_shard_before_stop
    task = await submit_full_restart_upgrade(lab)
    latest = await lab.run_tasks()
    assert (latest.id, latest.status) == (task.id, TaskStatus.FAILED)
    assert survivor.kept[task.id].touched
    assert survivor.pid is not None, "it was running before the attempt"


async def test_automatic_rollback_fails_if_nodes_took_writes_and_stopped_again(lab: SimulationLab) -> None:
    lab.world.nodes[MASTER].fails_with = NEW.id
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("journaled", MASTER, SubStep.NODE_REPLACEMENT)
    await lab.crash_at_event("begun", DATA, SubStep.DATA_MIGRATION)  # of the rollback
    lab.world.repair()
    for name in task.total:
        await ManualOperator(lab).start(name)
    await lab.clock.sleep(120)
    lab.world.advance()
    failed_writes = lab.world.failed_writes
    lab.world.write()
    assert lab.world.failed_writes == failed_writes
    for name in task.total:
        await ManualOperator(lab).stop(name)
    failed = await lab.run_tasks()
    assert (failed.kind, failed.status, lab.world.undone_writes) == (TaskKind.ROLLING_BACK, TaskStatus.FAILED, 0)


def turn_cluster_red(lab: SimulationLab) -> None:
    lab.world.create_index(IndexSpec("unassigned", settings={"index.routing.allocation.require._name": "nowhere"}))


def mix_versions(lab: SimulationLab) -> None:
    lab.world.nodes[DATA].version = OLD.version


@pytest.mark.parametrize("damage", [turn_cluster_red, mix_versions])
async def test_finalize_keeps_rollback_data_that_may_be_needed(
    lab: SimulationLab, upgrade: Task, damage: Callable[[SimulationLab], None]
) -> None:
    damage(lab)
    with pytest.raises(RefusedError):
        await lab.service.rollbacks.finalize(upgrade)
    assert list_nodes_with_rollback_data(lab) == {MASTER, DATA}
