"""Trials of upgrades whose snapshot is large, and whose repository has a size and a place."""

import random
from dataclasses import replace
from pathlib import Path

from shardlift.model import Strategy, Task
from shardlift.service.service import Service
from shardlift.simulator import snapshots
from shardlift.simulator.entities import MIB, SimRepository
from trials.scenario import Rest, ScenarioIndex, ScenarioNode, flip_coin, generate_scenario
from trials.trial import Trial

FIRST_REPOSITORY_SEED = 9_000_000
_GIB = 1024 * MIB
_DISK_BYTES = 1000 * _GIB
_PLACES = ("shared", "shared", "disk", "disk", "disk", "container")
_ROOM_SHARES = (0.5, 0.9, 1.2, 2.0)  # of the snapshot's size
_DOWN_S = 60.0


class RepositoryTrial(Trial):
    """The snapshot takes more than ten minutes, may not fit, and may follow a smaller one. A node may be down."""

    def __init__(self, seed: int, home: Path, template: Path) -> None:
        self._choice = rng = random.Random(seed ^ 0x4E90)  # noqa: S311  (seeded for reproducibility)
        scenario = generate_scenario(seed)
        data_nodes = sum("data" in node.roles for node in scenario.nodes)
        large = ScenarioIndex("large", data_nodes, 1, MIB)
        scenario = replace(
            scenario,
            nodes=(*scenario.nodes, ScenarioNode(("ingest",), "zone-a", 10)),
            indices=(large, ScenarioIndex("small", 1, 1, MIB)),
            strategy=Strategy.IN_PLACE,
            canary=False,
            writes_every_s=0,
            rest=Rest(),
            faults=(),
            pause_at_s=rng.uniform(1, 600) if flip_coin(rng, 0.2) else None,
            abort_at_s=rng.uniform(1, 900) if flip_coin(rng, 0.1) else None,
            batch_size=1,
            move=None,
        )
        super().__init__(scenario, home, template)
        for node in self.world.nodes.values():
            node.disk_bytes = _DISK_BYTES
        index = self.world.indices[large.name]
        index.copy_bytes = rng.randint(26, 32) * _GIB  # only now do the disks have room for it
        self._place_repository(index.primaries * index.copy_bytes)

    def _place_repository(self, size_bytes: int) -> None:
        world, rng = self.world, self._choice
        place, room_bytes = rng.choice(_PLACES), int(rng.choice(_ROOM_SHARES) * size_bytes)
        owner = rng.choice([node for node in world.nodes.values() if node.is_data_node])
        # Without host access, an operator recreates the containers.
        is_visible = place == "container" or flip_coin(rng, 0.5)
        world.repository = SimRepository("" if place == "shared" else owner.name, place == "container", is_visible)
        if place == "shared":
            world.repository.disk_bytes = room_bytes
        elif place == "disk":
            below_watermark = int(_DISK_BYTES * world.effective_settings.high_percent / 100)
            owner.filler_bytes += max(below_watermark - room_bytes - world.get_used_bytes(owner), 0)
        self.invariants.log_event(f"the repository has {room_bytes // _GIB} GiB: {world.repository}")

    async def _create_task(self, service: Service) -> Task:
        world, rng = self.world, self._choice
        if flip_coin(rng, 0.4):
            snapshots.start_snapshot(world, "earlier", "small")
            await self._wait_for_snapshot()
        if flip_coin(rng, 0.3):
            node = rng.choice([node for node in world.nodes.values() if node.name != world.elected])
            node = list(world.nodes.values())[-1] if flip_coin(rng, 0.7) else node
            world.stop(node)
            self.invariants.faulted.add(node.name)
            self.invariants.log_fault(f"{node.name} is down")
            await self.clock.sleep(_DOWN_S)
        self._run_in_background(self._watch_disk())
        return await super()._create_task(service)

    async def _wait_for_snapshot(self) -> None:
        while self.world.snapshotting:
            await self.clock.sleep(_DOWN_S)
            self.world.advance()

    async def _watch_disk(self) -> None:
        while True:  # canceled when the trial ends
            await self.clock.sleep(1)
            self.world.advance()
            self.invariants.repository.check()
