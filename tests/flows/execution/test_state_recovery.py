"""Tests for delayed cluster state recovery after a full-cluster restart.

Settings and shards cannot be read until the state is recovered.
"""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.engine.protocol import Engine
from shardlift.engine.state_recovery import ClusterStateGuard
from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import Cluster, SubStep, Task, TaskStatus
from shardlift.model.observation import Members
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.engine import _BaseSimEngine
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters.worlds import NEW, SimulationLab, open_lab, trigger_once
from tests.support.tasks.full_restarts import DATA, MASTER, assert_original_state, submit_full_restart_upgrade

pytestmark = pytest.mark.slow

VIRTUAL_TIME = True
DELAY = "gateway.recover_after_time"


@pytest.fixture
async def lab(fast_home: Path) -> AsyncIterator[SimulationLab]:
    async with open_lab(fast_home, nodes=2, data_only=1) as lab:
        lab.world.configured[DELAY] = "200s"
        yield lab


async def test_upgrade_restores_settings_after_delayed_state_recovery(lab: SimulationLab) -> None:
    task = await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("begun", DATA, SubStep.CLUSTER_REJOIN)
    assert (await lab.finish_upgrade(task)).fail_message is None


async def test_automatic_rollback_restores_settings_after_delayed_recovery(lab: SimulationLab) -> None:
    lab.world.nodes[MASTER].fails_with = NEW.id
    await submit_full_restart_upgrade(lab)
    assert (await lab.run_tasks()).status is TaskStatus.SUCCESS
    await assert_original_state(lab)


async def test_runner_restores_settings_that_failed_task_could_not_read(lab: SimulationLab, wording) -> None:
    lab.world.configured[DELAY] = "1h"
    await submit_full_restart_upgrade(lab)
    failed = await lab.run_tasks(
        trigger_once(StepEvent("begun", MASTER, SubStep.NODE_SHUTDOWN), lambda: lab.world.fill_disk(MASTER))
    )
    assert failed.fail_message == wording
    await lab.run_tasks()
    await lab.clock.sleep(3600)
    await lab.run_tasks()
    await assert_original_state(lab)


@pytest.mark.parametrize("then", ["retry", "abort", "rollback"])
async def test_state_recovery_timeout_is_reported_and_settings_are_reverted(lab: SimulationLab, then: str) -> None:
    lab.world.configured[DELAY] = "1h"
    task = await submit_full_restart_upgrade(lab)
    assert DELAY in (await lab.run_tasks()).get_node_steps(DATA)[SubStep.CLUSTER_REJOIN].evidence["remedy"]
    async with lab.service.backend.open_engine(lab.cluster) as engine:
        for read in (engine.fetch_settings, engine.fetch_shards, engine.observe, engine.list_repositories):
            with pytest.raises(EngineError, match="not recovered"):
                await read()
    del lab.world.configured[DELAY]
    if then == "rollback":
        await lab.service.rollbacks.rollback(task)
    else:
        await lab.clock.sleep(3600)
        await getattr(lab.service, then)(task.id)
    assert ((await lab.run_tasks()).status is TaskStatus.SUCCESS) == (then != "abort")
    assert lab.settings == ({}, {}, set())


class _BlockingEngine(_BaseSimEngine):
    """Refuses to list the nodes until the state is recovered, as Elasticsearch 9.5 does."""

    async def fetch_members(self) -> Members:
        if not (await self.fetch_health()).is_state_recovered:
            reason = "blocked by: [SERVICE_UNAVAILABLE/1/state not recovered / initialized];"
            raise EngineError(reason, status=503, types=frozenset({"cluster_block_exception"}))
        return await super().fetch_members()


class GuardedBlockingEngine(ClusterStateGuard, _BlockingEngine):
    pass


class BlockingBackend(SimBackend):
    def open_engine(self, cluster: Cluster) -> Engine:
        return GuardedBlockingEngine(self.world, self._interceptor, {}, logins=self._logins.get(cluster))


async def upgrade_with_blocked_node_list(home: Path, delay: str) -> Task:
    async with open_lab(home, nodes=2, data_only=1, backend_type=BlockingBackend) as lab:
        lab.world.configured[DELAY] = delay
        await submit_full_restart_upgrade(lab)
        return await lab.run_tasks()


async def test_upgrade_waits_for_engine_that_lists_no_nodes_before_state_recovery(fast_home: Path) -> None:
    assert (await upgrade_with_blocked_node_list(fast_home, "400s")).fail_message is None


async def test_engine_that_lists_no_nodes_before_state_recovery_is_not_called_masterless(fast_home: Path) -> None:
    failed = await upgrade_with_blocked_node_list(fast_home, "1h")
    assert DELAY in failed.get_node_steps(DATA)[SubStep.CLUSTER_REJOIN].evidence["remedy"]


async def test_new_indices_do_not_extend_wait_for_lost_primary(lab: SimulationLab) -> None:
    del lab.world.configured[DELAY]
    await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("begun", DATA, SubStep.CLUSTER_REJOIN)
    await lab.clock.sleep(120)
    lab.world.lose_shard("index-0", 0)

    def roll_over() -> str:
        lab.world.create_index(IndexSpec(f"logs-{len(lab.world.indices)}", 1, 0))
        lab.world.schedule_callback(60, roll_over)
        return "a policy has rolled over"

    roll_over()
    async with asyncio.timeout(3000):
        assert "some primaries have not started" in str((await lab.run_tasks()).fail_message)


async def test_failed_allocations_are_retried_and_their_index_is_named(lab: SimulationLab) -> None:
    del lab.world.configured[DELAY]
    await submit_full_restart_upgrade(lab)
    await lab.crash_at_event("begun", DATA, SubStep.CLUSTER_REJOIN)
    await lab.clock.sleep(120)
    lab.world.lose_shard("index-0", 0)
    calls = set()
    lab.fault = lambda _when, call, _where: calls.add(call)
    assert "index-0[0]" in str((await lab.run_tasks()).fail_message)
    assert "retry_failed" in calls
