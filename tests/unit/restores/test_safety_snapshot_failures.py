"""Tests that a restore replaces nothing if its safety snapshot lacks a shard that may be intact."""

from dataclasses import dataclass, replace
from typing import Any

import pytest

from shardlift.errors import RefusedError
from shardlift.model.restore import RestoreOptions, SnapshotContents
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator.engine import SimEngine
from tests.support.clusters.worlds import SimulationLab

VIRTUAL_TIME = True

FAILURE = "AccessDeniedException"


@dataclass
class InterruptedSnapshots:
    """The simulated restore API, except that a shard has failed in each snapshot after "saved"."""

    real: Any

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    async def fetch_contents(self, repository: str, snapshot: str) -> SnapshotContents:
        contents = await self.real.fetch_contents(repository, snapshot)
        if snapshot == "saved":
            return contents
        return replace(contents, incomplete=frozenset(contents.indices), failures=(FAILURE,))


@pytest.mark.lab(indices=1)
async def test_nothing_is_replaced_if_safety_snapshot_lacks_readable_shard(
    lab: SimulationLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    def open_engine(_cluster: object) -> SimEngine:
        engine = SimEngine(lab.world)
        engine.restores = InterruptedSnapshots(engine.restores)
        return engine

    await lab.service.snapshots.create(lab.cluster, "saved")
    await lab.clock.sleep(600)
    monkeypatch.setattr(lab.service.backend, "open_engine", open_engine)
    (index,) = lab.world.indices.values()
    options = RestoreOptions(replace=True, confirm=lab.cluster.name)
    with pytest.raises(RefusedError, match=FAILURE):
        await lab.service.restores.start_restore(lab.cluster, "saved", renaming=RenamePattern(), options=options)
    assert (lab.world.indices[index.name] is index, index.closed) == (True, False)
