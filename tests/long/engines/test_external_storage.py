"""Tests that real nodes report the settings that indicate data stored outside their data paths."""

import pytest

from shardlift.planning.rules.rollback_data import find_storage_problems
from tests.support.engine.cluster import LocalEngineCluster, run_real_cluster

_REMOTE_STORE = """
node.attr.remote_store:
  segment.repository: remote
  translog.repository: remote
  state.repository: remote
  repository.remote.type: fs
  repository.remote.settings.location: {directory}/remote
"""
_SHARED_DATA = "\npath.shared_data: {directory}/shared\n"


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("release", "settings", "cause"),
    [
        pytest.param("opensearch:2.19.4", _REMOTE_STORE, "uses a remote store", id="remote-store"),
        pytest.param("elasticsearch:8.19.21", _SHARED_DATA, "path.shared_data is set", id="shared-data"),
    ],
)
async def test_external_storage_is_detected_through_rest_api(release: str, settings: str, cause: str) -> None:
    async def boot(cluster: LocalEngineCluster) -> None:
        await cluster.create_nodes()
        directory = await cluster.driver.ensure_snapshot_dir(cluster.nodes[0])
        with cluster.get_config_path(cluster.nodes[0]).open("a") as file:
            file.write(settings.format(directory=directory))
        await cluster.bootstrap_nodes(*cluster.nodes)

    async with run_real_cluster(release, count=1, boot=boot) as real:
        observation = await real.engine.observe(readiness=True)
        assert not observation.readiness.unknown_settings
        assert cause in find_storage_problems(observation)[real.nodes[0].name]
