"""The way back that `task show --verbose` prints brings back a lost, secured cluster when it is pasted."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster_contents import read_contents
from tests.support.engine.pasted_way_back import SNAPSHOT, LostCluster, lose_cluster_during_upgrade, paste_way_back
from tests.support.engine.secured import ADMIN, SecuredNode, run_secured_cluster

ELASTICSEARCH = pytest.param(("elasticsearch:8.19.0", "elasticsearch:9.2.4"), id="elasticsearch")
OPENSEARCH = pytest.param(("opensearch:2.19.4", "opensearch:3.4.0"), id="opensearch", marks=pytest.mark.long)


@pytest.fixture(scope="module", params=[ELASTICSEARCH, OPENSEARCH])
def lost(request: pytest.FixtureRequest) -> Iterator[LostCluster]:
    with lose_cluster_during_upgrade(*request.param) as cluster:
        yield cluster


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("state", ["kept", pytest.param("lost", marks=pytest.mark.long)])
def test_pasted_way_back_restores_the_original(lost: LostCluster, state: str, tmp_path: Path) -> None:
    assert SNAPSHOT in lost.commands[-1]
    assert lost.contents["user"] == [200, 403], "the role allows only one of the two indices"
    with paste_way_back(lost, tmp_path / "home", has_state=state == "kept") as (client, result):
        assert read_contents(client, lost.logins) == lost.contents
        assert not lost.task_result or client.get(lost.task_result).json()["found"]
        assert client.get("/_snapshot/shardlift").json()["shardlift"]["settings"] == {
            "location": "books",
            "chunk_size": "1mb",
            "readonly": "true",
        }
        assert "✓" in result


@pytest.mark.long
@pytest.mark.timeout(600)
def test_opensearch_users_need_the_admin_certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def allow_repository(node: SecuredNode) -> None:
        with (node.home / "config/opensearch.yml").open("a") as file:
            file.write(f"path.repo: {node.home}/backups\n")

    with run_secured_cluster("opensearch:2.19.4", count=1, before_start=allow_repository) as cluster:
        cluster.request("PUT", "/_snapshot/own", {"type": "fs", "settings": {"location": "own"}}).raise_for_status()
        cluster.request("PUT", "/_snapshot/own/all?wait_for_completion=true").raise_for_status()
        monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
        access = (cluster.nodes[0].url, "--user", ADMIN[0], "--ca", str(cluster.ca.file))
        run_cli_command(tmp_path / "home", "cluster", "adopt", "books", *access)
        restore = ("snapshot", "restore", "books", "all", "--feature-states", "security", "--yes", "--json")
        assert "--client-cert" in json.loads(run_cli_command(tmp_path / "home", *restore, code=3))["remedy"]
