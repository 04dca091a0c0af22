"""Tests that the old version restores a snapshot from the canary's wait, and that a new master prevents one."""

import asyncio

import pytest

from shardlift.errors import BusyError
from shardlift.model import ObservedSnapshot, Policy, SnapshotState, Strategy, TaskStatus, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.restores.service import RestoreStatus, parse_rename_template
from tests.support.engine.cluster import log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster

DOCUMENTS = 200


async def move_master(managed: ManagedCluster, *, to: set[str]) -> None:
    """Exclude the other nodes from voting until one of the given nodes is elected."""
    engine = managed.real.engine
    while (elected := await engine.fetch_elected_master()) not in to:
        if elected is not None:
            await engine.exclude_from_voting(elected)
        await managed.poll_until(engine.fetch_elected_master, lambda name, old=elected: name not in {None, old})
    await engine.clear_voting_exclusions()
    await managed.wait_until_stable()


async def take_snapshot(managed: ManagedCluster, name: str) -> ObservedSnapshot:
    snapshots = managed.service.snapshots
    cluster = await managed.service.load_cluster(managed.cluster_id)
    await snapshots.create(cluster, name)
    ended = await managed.poll_until(
        lambda: snapshots.load(cluster, name), lambda found: found.observed.state is not SnapshotState.RUNNING
    )
    return ended.observed


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("old", "new"), [("opensearch:2.19.4", "opensearch:3.6.0"), ("elasticsearch:7.17.29", "elasticsearch:8.19.21")]
)
async def test_old_version_restores_snapshot_from_wait_for_approval(old: str, new: str) -> None:
    async with run_real_cluster(old) as real, manage_cluster(real) as managed:
        service = managed.service
        await managed.request_engine("PUT", "/books", {"settings": {"number_of_shards": 3}})
        await managed.wait_until_green()
        task = await service.upgrade(
            UpgradeRequest(managed.cluster_id, new, Strategy.IN_PLACE, policy=Policy(canary=True))
        )
        canary, *others = task.total
        running = asyncio.create_task(managed.run_tasks())
        await managed.poll_until(
            lambda: service.load_task(task.id),
            lambda now: running.done() or (now.waits and now.waits.kind is WaitKind.APPROVAL),
            timeout_s=900,
        )
        assert not running.done(), (await service.load_task(task.id)).fail_message
        await managed.index_documents("books", DOCUMENTS)

        await move_master(managed, to={canary})
        with pytest.raises(BusyError, match=f"the elected master {canary} runs") as refused:
            await take_snapshot(managed, "refused")
        log_progress(refused.value.explanation)

        await move_master(managed, to=set(others))
        snapshot = await take_snapshot(managed, "waiting")
        log_progress(str(snapshot))
        assert snapshot.can_restore_into(real.image.version)

        await service.reject(task.id)
        await running
        assert (await service.load_task(task.rejection_id)).status is TaskStatus.SUCCESS
        assert {node.version for node in await real.engine.fetch_nodes()} == {real.image.version}
        cluster = await service.load_cluster(managed.cluster_id)
        listed = await service.snapshots.list(cluster)  # with the task's own
        assert [entry.observed.can_restore_into(real.image.version) for entry in listed] == [True, True]

        await managed.request_engine("DELETE", "/books")
        await service.restores.start_restore(cluster, "waiting", indices="books", renaming=parse_rename_template(""))
        await managed.poll_until(
            lambda: service.restores.list_restores(cluster),
            lambda page: [restore.status for restore in page.restores] == [RestoreStatus.SUCCESS],
        )
        await managed.wait_until_green()
        assert (await managed.request_engine("GET", "/books/_count"))["count"] == DOCUMENTS
