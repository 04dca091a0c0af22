"""Tests that run the scenarios of `scenarios.py` on real nodes.

`tests/flows/simulator/test_scenarios_sim.py` expects the same results from the simulator.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from shardlift.execution.executor import Event
from tests.support.clusters import scenarios
from tests.support.clusters.scenario_cluster import ScenarioCluster
from tests.support.engine.blocking_states import index_settings, new_index
from tests.support.engine.cluster import real_cluster, say
from tests.support.engine.managed_cluster import ManagedCluster, managed_cluster

pytestmark = pytest.mark.timeout(600)

_DOCUMENTS = 150


class RealOperator:
    """A scenario operator that acts on a real cluster through its REST API and configuration files."""

    def __init__(self, managed: ManagedCluster) -> None:
        self._managed = managed

    async def create_index(self, name: str, node: str) -> None:
        await self._managed.rest(*new_index(name, index__routing__allocation__include___name=node))
        await self._managed.fill(name, _DOCUMENTS)

    async def put_index(self, name: str, settings: Mapping[str, str | None]) -> None:
        await self._managed.rest(*index_settings(name, dict(settings)))

    async def delete_index(self, name: str) -> None:
        await self._managed.rest("DELETE", f"/{name}")

    async def break_start(self, node: str) -> None:
        def write(path: Path) -> None:
            path.parent.mkdir(exist_ok=True)
            path.write_text("-XX:+Nonsense\n")
            path.chmod(0o644)

        await asyncio.to_thread(write, self._options(node))

    async def repair_start(self, node: str) -> None:
        await asyncio.to_thread(self._options(node).unlink)

    async def drive(self, observer: Callable[[Event], None]) -> None:
        def log(event: Event) -> None:
            say(f"{event.node} {event.order} {event.what}")
            observer(event)

        await self._managed.drive(log)

    def _options(self, node: str) -> Path:
        real = self._managed.real
        return real.home / "nodes" / self._managed.cluster_id / node / "config" / "jvm.options.d" / "bad.options"


@asynccontextmanager
async def scenario_cluster() -> AsyncIterator[ScenarioCluster]:
    async with (
        real_cluster("opensearch:2.19.4") as real,
        managed_cluster(real, drain_stalled_s=2, moves_max=1) as managed,
    ):
        yield ScenarioCluster(managed.service, real.engine, real.driver, managed.cluster_id, RealOperator(managed))


async def test_real_nodes_behave_like_the_simulator() -> None:
    async with scenario_cluster() as cluster:
        assert await scenarios.in_place(cluster, "opensearch:2.19.5") == scenarios.IN_PLACE
        assert await scenarios.drain(cluster, "opensearch:3.4.0") == scenarios.DRAIN
        assert await scenarios.version_deadlock(cluster, "opensearch:3.6.0") == scenarios.DEADLOCK
