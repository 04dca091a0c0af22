"""Test that a snapshot of a partly upgraded cluster is not offered for a rollback, and really cannot serve as one."""

import asyncio
import shutil
from pathlib import Path

import pytest

from shardlift.model import Policy, Strategy, Task, TaskStatus, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.summary.recovery_options import describe_restore_option
from tests.support.engine.cluster import log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster

OLD, NEW = "2.19.4", "3.6.0"
TARGET = f"opensearch:{NEW}"
DOCUMENTS = 20
PIN = "index.routing.allocation.require._name"


def copy_repository(source: Path, directory: Path) -> None:
    owner = directory.stat()
    shutil.copytree(source, directory, dirs_exist_ok=True)
    for path in directory.rglob("*"):
        shutil.chown(path, owner.st_uid, owner.st_gid)


async def register_repository(managed: ManagedCluster, copy_of: Path | None = None) -> Path:
    directory = Path(await managed.real.driver.ensure_snapshot_dir(managed.real.nodes[0]))
    if copy_of is not None:
        copy_repository(copy_of, directory)
    await managed.request_engine(
        "PUT", "/_snapshot/shardlift", {"type": "fs", "settings": {"location": str(directory)}}
    )
    return directory


async def take_external_snapshot(managed: ManagedCluster, name: str) -> None:
    """Take a snapshot without Shardlift, as SLM and SM do."""
    response = await managed.request_engine("PUT", f"/_snapshot/shardlift/{name}?wait_for_completion=true")
    assert (response["snapshot"]["state"], response["snapshot"]["version"]) == ("SUCCESS", OLD)


async def wait_for_task(managed: ManagedCluster, task: Task, kind: WaitKind) -> None:
    async with asyncio.timeout(900):
        while not ((task := await managed.service.load_task(task.id)).waits and task.waits.kind is kind):
            assert task.status is TaskStatus.RUNNING, task.fail_message
            await asyncio.sleep(1)


async def take_snapshots_during_aborted_upgrade(managed: ManagedCluster) -> None:
    """Take `waiting` while the canary is empty, and `mixed` once the index `fresh` is on it. Then abort."""
    service = managed.service
    task = await service.upgrade(
        UpgradeRequest(managed.cluster_id, TARGET, Strategy.IN_PLACE, policy=Policy(canary=True), snapshot=False)
    )
    running = asyncio.create_task(managed.run_tasks())
    await wait_for_task(managed, task, WaitKind.APPROVAL)
    await take_external_snapshot(managed, "waiting")
    await service.approve(task.id)
    await service.pause(task.id)
    await running
    await managed.request_engine("PUT", "/fresh", {"settings": {"number_of_replicas": 0, PIN: task.total[0]}})
    await managed.index_documents("fresh", DOCUMENTS)
    await managed.request_engine("PUT", "/fresh/_settings", {PIN: None})
    await take_external_snapshot(managed, "mixed")
    await service.abort(task.id)
    await managed.run_tasks()
    assert (await service.load_task(task.id)).status is TaskStatus.PARTIAL_FAILED


async def restore_index(managed: ManagedCluster, snapshot: str, index: str) -> int:
    """Restore an index, and return the number of failed shards."""
    body = {"indices": index, "index_settings": {"index.number_of_replicas": 0}}
    path = f"/_snapshot/shardlift/{snapshot}/_restore?wait_for_completion=true"
    return (await managed.request_engine("POST", path, body))["snapshot"]["shards"]["failed"]


@pytest.mark.timeout(1800)
async def test_only_snapshots_that_old_version_can_restore_count_for_rollback(tmp_path: Path) -> None:
    async with run_real_cluster(f"opensearch:{OLD}") as real, manage_cluster(real) as managed:
        service = managed.service
        directory = await register_repository(managed)
        await managed.request_engine("PUT", "/books", {"settings": {"number_of_shards": 3}})
        await managed.index_documents("books", DOCUMENTS)
        await managed.wait_until_green()
        await take_external_snapshot(managed, "before")
        await take_snapshots_during_aborted_upgrade(managed)

        cluster = await service.load_cluster(managed.cluster_id)
        listed = {entry.observed.name: entry.observed for entry in await service.snapshots.list(cluster)}
        required = {name: snapshot.required_version for name, snapshot in listed.items()}
        assert required == {"before": "", "waiting": "", "mixed": NEW}
        report = await service.check(UpgradeRequest(cluster.id, TARGET, backup_check=True))
        assert (report.snapshots.missing, report.snapshots.oldest_at) == (("fresh",), listed["waiting"].started_at)
        assert describe_restore_option(report.snapshots, service.clock.now()).warns
        assert "indices_backed_up" in {finding.rule for finding in report.findings if finding not in report.blocking}
        assert "indices_backed_up" not in {finding.rule for finding in report.blocking}
        unrecorded = await real.engine.observe(backups=True)  # as in a check by URL
        assert unrecorded.backups["fresh"].snapshot == "mixed"
        assert {name: backup.snapshot for name, backup in unrecorded.rollback_backups.backups.items()} == {
            "books": "before"
        }
        shutil.copytree(directory, tmp_path / "repository")

    async with run_real_cluster(f"opensearch:{OLD}", count=1) as real, manage_cluster(real) as managed:
        await register_repository(managed, tmp_path / "repository")
        assert await restore_index(managed, "waiting", "books") == 0
        assert (await managed.request_engine("GET", "/books/_count"))["count"] == DOCUMENTS
        assert await restore_index(managed, "mixed", "fresh") == 1
        shard = {"index": "fresh", "shard": 0, "primary": True}
        cause = (await managed.request_engine("POST", "/_cluster/allocation/explain", shard))["unassigned_info"]
        log_progress(cause["details"])
        assert "Could not load codec" in cause["details"]

    async with run_real_cluster(TARGET, count=1) as real, manage_cluster(real) as managed:
        await register_repository(managed, tmp_path / "repository")
        assert await restore_index(managed, "mixed", "fresh") == 0
        assert (await managed.request_engine("GET", "/fresh/_count"))["count"] == DOCUMENTS
