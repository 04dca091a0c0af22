"""Tests that injected faults are limited in number and allowed only on simulated clusters."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.emulator.fault_requests import FaultRequest, Faults
from shardlift.errors import BusyError, UsageError
from shardlift.model import FaultKind
from tests.support.api.api_world import World
from tests.support.clusters.samples import make_cluster

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_the_number_of_faults_is_limited(world: World) -> None:
    faults, asked = Faults(world.service), FaultRequest(kind=FaultKind.STEP, order=0)
    for _ in range(100):
        await faults.add(world.cluster.id, asked)
    with pytest.raises(BusyError):
        await faults.add(world.cluster.id, asked)


async def test_real_clusters_have_no_faults(world: World) -> None:
    cluster = replace(
        make_cluster(world.mine.project_id, world.service.backend.image("opensearch:2.19.4")), name="real"
    )
    await world.service.store.add_cluster(cluster)
    with pytest.raises(UsageError, match="real nodes") as error:
        await Faults(world.service).add(cluster.id, FaultRequest(kind=FaultKind.DIES, node="1"))
    assert error.value.field == "cluster"
