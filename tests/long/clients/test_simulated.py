"""Tests of four unmodified API clients against a simulated cluster."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from shardlift.config.settings import Settings
from shardlift.emulator.fault_requests import FaultRequest, FaultService
from shardlift.emulator.server import ConnectionDetails, EmulatorOptions, run_emulator
from shardlift.model import Health, Simulation
from shardlift.service.service import Service
from shardlift.simulator.engine import SimEngine
from tests.support.clients.scenario import ActualNodeState, open_client_scenario


class SimulatedClusterSite:
    """A scenario backend that reads the simulator's state on the server's event loop."""

    secured, pause_s, lag_s = False, 0.05, 0.0

    def __init__(self, service: Service, ready: ConnectionDetails) -> None:
        self.environment, self._service, self._id = ready.to_environment(), service, ready.cluster_id
        self._world, self._loop = service.backend.simulated.get(self._id).world, asyncio.get_running_loop()

    def _run_on_server_loop(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(60)

    def fetch_members(self) -> dict[str, ActualNodeState] | None:
        async def read_members() -> dict[str, ActualNodeState] | None:
            self._world.advance()
            nodes = {
                name: ActualNodeState(
                    str(node.version), node.zone, node.address, node.disk_bytes >> 30, node.ephemeral_id, node.node_id
                )
                for name, node in self._world.nodes.items()
                if node.up and node.pid is not None
            }
            return nodes if self._world.elected else None

        return self._run_on_server_loop(read_members())

    def is_stable(self) -> bool:
        health = self._run_on_server_loop(SimEngine(self._world).fetch_health())
        return health.is_stable and health.status is Health.GREEN

    def fetch_snapshots(self) -> dict[str, tuple[str, frozenset[str]]]:
        engine = SimEngine(self._world)
        listed = self._run_on_server_loop(engine.list_snapshots(""))
        return {
            snapshot.name: (snapshot.state, frozenset(snapshot.indices))
            for snapshot in self._run_on_server_loop(engine.add_snapshot_indices(listed))
        }

    def prepare_zone(self, zone: str) -> None:
        """Do nothing, because simulated nodes need no spare host."""

    @contextmanager
    def inject_upgrade_failure(self, node: str, times: int) -> Iterator[None]:
        self._run_on_server_loop(
            FaultService(self._service).add(self._id, FaultRequest(kind="step", node=node, order=5, times=times))
        )
        yield


async def test_all_clients_complete_scenario_on_simulated_cluster(
    programs: dict[str, list[str]], fast_home: Path
) -> None:
    options = EmulatorOptions(zones=("a", "b", "c"), simulation=Simulation(speed=10))
    async with run_emulator(Settings(home=fast_home, port=0, zones="d"), options) as (service, ready):
        with open_client_scenario(SimulatedClusterSite(service, ready), programs) as client_scenario:
            await asyncio.to_thread(client_scenario.run)
