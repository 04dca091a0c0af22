"""Simulator runs of the scenarios in `scenarios.py`.

tests/long/engines/test_scenarios.py runs the same scenarios on real nodes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from shardlift.execution.executor import Event
from shardlift.simulator.build import sim_image
from shardlift.simulator.parts import IndexSpec
from tests.support.clusters import scenarios
from tests.support.clusters.scenario_cluster import ScenarioCluster
from tests.support.clusters.worlds import OLD, Lab, open_lab

VIRTUAL_TIME = True
_COPY_BYTES = 150 * 1024
_TARGETS = ("2.19.5", "3.4.0", "3.6.0")


class SimulatedOperator:
    """The operator actions that the scenarios need, implemented for a simulated cluster."""

    def __init__(self, lab: Lab) -> None:
        self._lab, self._world = lab, lab.world

    async def create_index(self, name: str, node: str) -> None:
        bound = {"index.routing.allocation.include._name": node}
        self._world.create_index(IndexSpec(name, replicas=0, copy_bytes=_COPY_BYTES, settings=bound))

    async def put_index(self, name: str, settings: Mapping[str, str | None]) -> None:
        for key, value in settings.items():
            self._world.put_index_setting(name, key, value)

    async def delete_index(self, name: str) -> None:
        self._world.delete_index(name)

    async def break_start(self, node: str) -> None:
        self._world.nodes[node].starts = False

    async def repair_start(self, node: str) -> None:
        self._world.nodes[node].starts = True

    async def drive(self, observer: Callable[[Event], None]) -> None:
        await self._lab.drive(observer)


@asynccontextmanager
async def simulated_cluster(home: Path) -> AsyncIterator[ScenarioCluster]:
    images = (OLD, *(sim_image(version) for version in _TARGETS))
    async with open_lab(home, indices=0, zones=("a", "b", "c"), images=images, drain_stalled_s=2, moves_max=1) as lab:
        backend = lab.service.backend
        engine = backend.engine(lab.cluster)
        yield ScenarioCluster(lab.service, engine, backend.driver("sim"), lab.cluster.id, SimulatedOperator(lab))


async def test_in_place(fast_home: Path) -> None:
    async with simulated_cluster(fast_home) as cluster:
        assert await scenarios.in_place(cluster, "opensearch:2.19.5") == scenarios.IN_PLACE


async def test_drain(fast_home: Path) -> None:
    async with simulated_cluster(fast_home) as cluster:
        assert await scenarios.drain(cluster, "opensearch:3.4.0") == scenarios.DRAIN


async def test_version_deadlock(fast_home: Path) -> None:
    async with simulated_cluster(fast_home) as cluster:
        assert await scenarios.version_deadlock(cluster, "opensearch:3.6.0") == scenarios.DEADLOCK
