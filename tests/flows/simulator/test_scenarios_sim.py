"""Simulator runs of the scenarios in `scenarios.py`.

tests/long/engines/test_scenarios.py runs the same scenarios on real nodes.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from shardlift.execution.executor import StepEvent
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import IndexSpec
from tests.support.clusters import scenarios
from tests.support.clusters.scenario_cluster import ScenarioCluster
from tests.support.clusters.worlds import OLD, SimulationLab, open_lab

VIRTUAL_TIME = True
_COPY_BYTES = 150 * 1024
_TARGETS = ("2.19.5", "3.4.0", "3.6.0")


class SimulatedOperator:
    """The operator actions that the scenarios need, implemented for a simulated cluster."""

    def __init__(self, lab: SimulationLab) -> None:
        self._lab, self._world = lab, lab.world

    async def create_index(self, name: str, node: str) -> None:
        bound = {"index.routing.allocation.include._name": node}
        self._world.create_index(IndexSpec(name, replicas=0, copy_bytes=_COPY_BYTES, settings=bound))

    async def update_index_settings(self, name: str, settings: Mapping[str, str | None]) -> None:
        for key, value in settings.items():
            self._world.put_index_setting(name, key, value)

    async def delete_index(self, name: str) -> None:
        self._world.delete_index(name)

    async def break_startup(self, node: str) -> None:
        self._world.nodes[node].starts = False

    async def repair_startup(self, node: str) -> None:
        self._world.nodes[node].starts = True

    async def run_tasks(self, observer: Callable[[StepEvent], None]) -> None:
        await self._lab.run_tasks(observer)


@asynccontextmanager
async def open_simulated_cluster(state_dir: Path) -> AsyncIterator[ScenarioCluster]:
    images = (OLD, *(make_sim_image(version) for version in _TARGETS))
    async with open_lab(
        state_dir, indices=0, zones=("a", "b", "c"), images=images, drain_stalled_s=2, moves_max=1
    ) as lab:
        backend = lab.service.backend
        engine = backend.open_engine(lab.cluster)
        yield ScenarioCluster(lab.service, engine, backend.get_driver("sim"), lab.cluster.id, SimulatedOperator(lab))


@pytest.mark.slow
async def test_in_place_upgrade_scenario(fast_home: Path) -> None:
    async with open_simulated_cluster(fast_home) as cluster:
        assert await scenarios.run_in_place_scenario(cluster, "opensearch:2.19.5") == scenarios.IN_PLACE


@pytest.mark.slow
async def test_drain_upgrade_scenario(fast_home: Path) -> None:
    async with open_simulated_cluster(fast_home) as cluster:
        assert await scenarios.run_drain_scenario(cluster, "opensearch:3.4.0") == scenarios.DRAIN


async def test_version_deadlock_scenario(fast_home: Path) -> None:
    async with open_simulated_cluster(fast_home) as cluster:
        assert await scenarios.run_version_deadlock_scenario(cluster, "opensearch:3.6.0") == scenarios.DEADLOCK
