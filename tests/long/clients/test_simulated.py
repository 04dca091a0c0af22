"""Tests of four unmodified API clients against a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from shardlift.config.settings import Settings
from shardlift.emulator.fault_requests import FaultRequest, Faults
from shardlift.emulator.server import Ready, Shape, emulating
from shardlift.model import Health, Simulation
from shardlift.service.service import Service
from shardlift.simulator.engine import SimEngine
from tests.support.clients.scenario import Member, scenario


class Simulated:
    """A scenario backend that reads the simulator's state on the server's event loop."""

    secured, pause_s, lag_s = False, 0.05, 0.0

    def __init__(self, service: Service, ready: Ready) -> None:
        self.environment, self._service, self._id = ready.environment(), service, ready.cluster_id
        self._world, self._loop = service.backend.simulated.get(self._id).world, asyncio.get_running_loop()

    def _do(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    def members(self) -> dict[str, Member] | None:
        async def read() -> dict[str, Member] | None:
            self._world.advance()
            nodes = {
                name: Member(
                    str(one.version), one.zone, one.address, one.disk_bytes >> 30, one.ephemeral_id, one.node_id
                )
                for name, one in self._world.nodes.items()
                if one.up and one.pid is not None
            }
            return nodes if self._world.elected else None

        return self._do(read())

    def is_calm(self) -> bool:
        health = self._do(SimEngine(self._world).health())
        return health.stable and health.status is Health.GREEN

    def snapshots(self) -> dict[str, tuple[str, frozenset[str]]]:
        return {one.name: (one.state, frozenset(one.indices)) for one in self._do(SimEngine(self._world).snapshots(""))}

    def offer_zone(self, zone: str) -> None:
        """Do nothing, because simulated nodes need no spare host."""

    @contextmanager
    def broken(self, node: str, times: int) -> Iterator[None]:
        self._do(Faults(self._service).add(self._id, FaultRequest(kind="step", node=node, order=5, times=times)))
        yield


async def test_all_clients_do_all_work_and_read_the_truth(programs: dict[str, list[str]], fast_home: Path) -> None:
    shape = Shape(zones=("a", "b", "c"), simulation=Simulation(speed=10))
    async with emulating(Settings(home=fast_home, port=0, zones="d"), shape) as (service, ready):
        with scenario(Simulated(service, ready), programs) as made:
            await asyncio.to_thread(made.run)
