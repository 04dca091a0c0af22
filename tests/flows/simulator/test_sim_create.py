"""Tests that a new simulated cluster of any topology either turns green or is rejected with a one-line error."""

import asyncio
from collections.abc import Iterator

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
from shardlift.emulator.state_dirs import create_temp_state_dir
from shardlift.errors import UsageError
from shardlift.model import Cluster, Health, InstanceType, Observation, Simulation
from shardlift.model.requests import CreateClusterRequest, NodeGroup
from shardlift.service.service import Service
from shardlift.service.startup import open_service

pytestmark = pytest.mark.slow

Counts = dict[InstanceType, int]
IMAGES = ("elasticsearch:6.8.23", "elasticsearch:7.10.2", "opensearch:1.3.20", "opensearch:2.19.4", "opensearch:3.4.0")

counts = st.dictionaries(st.sampled_from(InstanceType), st.integers(1, 12), min_size=1).filter(
    lambda by_type: sum(by_type.values()) <= 12
)


class SimClusterFactory:
    """A synchronous helper that creates clusters through an in-memory service."""

    def __init__(self, runner: asyncio.Runner, service: Service, project_id: str) -> None:
        self._runner, self._service, self._project_id = runner, service, project_id

    def create(self, image: str, roles: Counts, zones: tuple[str, ...]) -> tuple[Cluster, Observation]:
        """Create a cluster, and return it with an observation of its state."""
        return self._runner.run(self._create_and_observe(image, roles, zones))

    async def _create_and_observe(
        self, image: str, roles: Counts, zones: tuple[str, ...]
    ) -> tuple[Cluster, Observation]:
        service = self._service
        groups = tuple(NodeGroup(kind, count) for kind, count in roles.items())
        fast = Simulation(speed=10_000)
        request = CreateClusterRequest(self._project_id, "books", image, groups, zones, driver="sim", simulation=fast)
        try:
            cluster = await service.create_cluster(request)
        except UsageError:
            assert (await service.list_clusters()).total == 0
            raise
        engine = service.backend.open_engine(cluster)
        try:
            observation = await engine.observe()
        finally:
            await engine.close()
        await service.delete_cluster(cluster.id)
        return cluster, observation


@pytest.fixture(scope="module")
def factory() -> Iterator[SimClusterFactory]:
    with create_temp_state_dir() as state_dir, asyncio.Runner() as runner:
        given_settings = Settings(home=state_dir)
        opened = open_service(given_settings, backend=open_backend(given_settings, in_memory=True), in_memory=True)
        service = runner.run(opened.__aenter__())
        try:
            yield SimClusterFactory(runner, service, runner.run(service.create_project("p")).project_id)
        finally:
            runner.run(opened.__aexit__(None, None, None))


@settings(max_examples=15)
@given(st.sampled_from(IMAGES), counts, st.integers(1, 4))
@example("opensearch:2.19.4", {InstanceType.ESS: 5}, 1)
@example("opensearch:2.19.4", {InstanceType.ESS: 12}, 3)
@example("elasticsearch:7.10.2", {InstanceType.CLIENT: 2, InstanceType.COLD: 3, InstanceType.MASTER: 7}, 3)
def test_any_cluster_topology_turns_green_or_is_rejected(
    factory: SimClusterFactory, image: str, roles: Counts, zones: int
) -> None:
    zone_names = tuple(f"zone-{number}" for number in range(1, zones + 1))
    may_be_master = InstanceType.ESS in roles or InstanceType.MASTER in roles
    holds_data = InstanceType.ESS in roles or InstanceType.COLD in roles
    if not (may_be_master and holds_data):
        with pytest.raises(UsageError) as error:
            factory.create(image, roles, zone_names)
        assert error.value.field == "roles"
        assert error.value.remedy
        assert "\n" not in error.value.message
        return
    cluster, observation = factory.create(image, roles, zone_names)
    assert {member.name for member in observation.nodes} == {node.name for node in cluster.nodes}
    assert observation.health.status is Health.GREEN
    assert observation.elected_master is not None
