"""The plain upgrade of a single node leaves a way back that outlives its rollback data and its volume."""

import os

from tests.support.compose.examples import NEW, OLD, start_opensearch
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine import way_back
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT


def test_way_back_is_restored_into_the_old_version(project: SampleProject, monkeypatch) -> None:
    (project.directory / "backups").mkdir()
    os.chown(project.directory / "backups", 1000, 1000)
    start_opensearch(project, "data", "      - ./backups:/backups")
    project.run_compose("down")
    project.write({"opensearch.yml": project.read("opensearch.yml") + "path.repo: /backups\n"})
    project.start_services()
    way_back.register_slow_repository(project.request, "/backups", 25_000)
    way_back.create_index(project.request, shards=1, replicas=0)
    with project.open_client() as client:
        way_back.add_documents(client)
    project.adopt("--user", UPGRADE_ACCOUNT[0])
    way_back.start_scheduled_snapshot(project.request)

    printed = project.run("upgrade", NAME, "--to", NEW, "--downtime", "--watch")
    assert "the snapshot nightly-1 of the policy nightly to finish" in printed
    name = way_back.assert_own_snapshot_followed(project.request, project.run_json("task", "show", NAME), OLD)
    project.run("task", "finalize", NAME)
    project.run("cluster", "forget", NAME)

    project.run_compose("down", "--volumes")
    project.replace(f"VERSION={NEW}", f"VERSION={OLD}", ".env")
    project.start_services()
    way_back.register_for_restore(project.request, "/backups")
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    project.adopt("--user", ADMIN[0])
    project.run("snapshot", "restore", NAME, name)
    assert project.list_versions() == [OLD]
    way_back.assert_documents_restored(project.request)
