"""Tests that injected faults are limited in number and allowed only on simulated clusters."""

from dataclasses import replace

import pytest

from shardlift.emulator.fault_requests import FaultRequest, FaultService
from shardlift.errors import BusyError, UsageError
from shardlift.model import FaultKind
from tests.support.api.api_project import ApiProject
from tests.support.clusters.samples import make_cluster

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest.mark.slow
async def test_number_of_injected_faults_is_limited(world: ApiProject) -> None:
    faults, request = FaultService(world.service), FaultRequest(kind=FaultKind.STEP, order=0)
    for _ in range(100):
        await faults.add(world.cluster.id, request)
    with pytest.raises(BusyError):
        await faults.add(world.cluster.id, request)


async def test_fault_injection_is_rejected_for_real_clusters(world: ApiProject) -> None:
    cluster = replace(
        make_cluster(world.credentials.project_id, world.service.backend.get_image("opensearch:2.19.4")), name="real"
    )
    await world.service.store.add_cluster(cluster)
    with pytest.raises(UsageError, match="real nodes") as error:
        await FaultService(world.service).add(cluster.id, FaultRequest(kind=FaultKind.DIES, node="1"))
    assert error.value.field == "cluster"
