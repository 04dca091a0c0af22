"""Tests that run the scenarios of `scenarios.py` on real nodes.

`tests/flows/simulator/test_scenarios_sim.py` expects the same results from the simulator.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from shardlift.execution.executor import StepEvent
from tests.support.clusters import scenarios
from tests.support.clusters.scenario_cluster import ScenarioCluster
from tests.support.engine.blocking_states import build_create_index_request, build_index_settings_request
from tests.support.engine.cluster import log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster

pytestmark = pytest.mark.timeout(600)

_DOCUMENTS = 150


class RealOperator:
    """A scenario operator that acts on a real cluster through its REST API and configuration files."""

    def __init__(self, managed: ManagedCluster) -> None:
        self._managed = managed

    async def create_index(self, name: str, node: str) -> None:
        await self._managed.request_engine(
            *build_create_index_request(name, index__routing__allocation__include___name=node)
        )
        await self._managed.index_documents(name, _DOCUMENTS)

    async def update_index_settings(self, name: str, settings: Mapping[str, str | None]) -> None:
        await self._managed.request_engine(*build_index_settings_request(name, dict(settings)))

    async def delete_index(self, name: str) -> None:
        await self._managed.request_engine("DELETE", f"/{name}")

    async def break_startup(self, node: str) -> None:
        def write(path: Path) -> None:
            path.parent.mkdir(exist_ok=True)
            path.write_text("-XX:+Nonsense\n")
            path.chmod(0o644)

        await asyncio.to_thread(write, self._get_options_path(node))

    async def repair_startup(self, node: str) -> None:
        await asyncio.to_thread(self._get_options_path(node).unlink)

    async def run_tasks(self, observer: Callable[[StepEvent], None]) -> None:
        def log_event(event: StepEvent) -> None:
            log_progress(f"{event.node} {event.order} {event.kind}")
            observer(event)

        await self._managed.run_tasks(log_event)

    def _get_options_path(self, node: str) -> Path:
        real = self._managed.real
        return real.home / "nodes" / self._managed.cluster_id / node / "config" / "jvm.options.d" / "bad.options"


@asynccontextmanager
async def open_scenario_cluster() -> AsyncIterator[ScenarioCluster]:
    async with (
        run_real_cluster("opensearch:2.19.4") as real,
        manage_cluster(real, drain_stalled_s=2, moves_max=1) as managed,
    ):
        yield ScenarioCluster(managed.service, real.engine, real.driver, managed.cluster_id, RealOperator(managed))


async def test_real_nodes_behave_like_simulator() -> None:
    async with open_scenario_cluster() as cluster:
        assert await scenarios.run_in_place_scenario(cluster, "opensearch:2.19.5") == scenarios.IN_PLACE
        assert await scenarios.run_drain_scenario(cluster, "opensearch:3.4.0") == scenarios.DRAIN
        assert await scenarios.run_version_deadlock_scenario(cluster, "opensearch:3.6.0") == scenarios.DEADLOCK
