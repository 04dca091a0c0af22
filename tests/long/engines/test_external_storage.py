"""Tests that real nodes report the settings that indicate data stored outside their data paths."""

from __future__ import annotations

import pytest

from shardlift.planning.rules.kept_files import find_storage_problems
from tests.support.engine.cluster import RealCluster, real_cluster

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
async def test_the_rest_api_shows_external_storage(release: str, settings: str, cause: str) -> None:
    async def boot(cluster: RealCluster) -> None:
        await cluster.create()
        directory = await cluster.driver.snapshot_folder(cluster.nodes[0])
        with cluster.yml(cluster.nodes[0]).open("a") as file:
            file.write(settings.format(directory=directory))
        await cluster.start_first(*cluster.nodes)

    async with real_cluster(release, count=1, boot=boot) as real:
        seen = await real.engine.observe(readiness=True)
        assert not seen.readiness.unknown_settings
        assert cause in find_storage_problems(seen)[real.nodes[0].name]
