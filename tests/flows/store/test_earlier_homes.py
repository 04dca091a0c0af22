"""Tests that state directories of earlier releases can be opened, and that their unfinished work completes.

`tools/make_old_home.py COMMIT` records the directories, and names each cluster after its state.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from shardlift.background.loops import working
from shardlift.config.settings import Settings
from shardlift.errors import NotFoundError
from shardlift.model import (
    ALLOCATION_ENABLE,
    EXCLUDE_NAME,
    NewHost,
    SnapshotState,
    Task,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    WaitKind,
)
from shardlift.model.values.renaming import Renaming
from shardlift.server.backends import open_home_service
from shardlift.service.home.profile import read_credentials
from shardlift.service.service import Service
from shardlift.store.jobs import JobStore
from tests.support.databases.old_homes import HOMES, unpack

STRATEGIES = ("auto", "in-place", "drain", "surge")
OS_2, OS_3 = "opensearch:2.19.4", "opensearch:3.4.0"
RUNNING, SUCCESS, FAILED = TaskStatus.RUNNING, TaskStatus.SUCCESS, TaskStatus.FAILED
DOCUMENTS = 3 * (2**30 // 3 // 1024)  # in the partially rebuilt index: 1 GiB in three shards
SCHEMAS = {"3e474f9c": "0017", "1f3a1b29": "0022", "46806acb": "0023"}
WITH_PATHS = pytest.mark.parametrize("commit", SCHEMAS)
WITH_RECOVERIES = pytest.mark.parametrize("commit", ["1f3a1b29", "46806acb"])
RECOVERIES = {"rollback-data": [SUCCESS], "failed-rollback": [SUCCESS, FAILED], "waiting-canary": [RUNNING]}


@asynccontextmanager
async def opened(commit: str, home: Path) -> AsyncIterator[Service]:
    unpack(commit, home)
    async with open_home_service(Settings(home=home), role="serve") as service:
        await service.leases.reap("")  # all processes that used the directory were killed
        yield service
        assert (await service.audit.verify()).problem == ""


@asynccontextmanager
async def continued(service: Service, *names: str) -> AsyncIterator[None]:
    """Run the server's background work on the named clusters only.

    The others are removed, because nothing is listening at the adopted cluster's address.
    """
    for cluster in (await service.clusters()).items:
        if cluster.name not in names:
            await service.store.remove_cluster(cluster.id)
    try:
        async with working(service), asyncio.timeout(240):
            yield
    except TimeoutError as error:  # the log omits waits and failed sub-steps
        for name in names:
            cluster = await service.cluster(name)
            for task in (await service.tasks(cluster.id)).items:
                error.add_note(f"{name}: {task.status} task, {task.fail_message or task.waiting_for}")
            with suppress(NotFoundError):
                error.add_note(f"{name}: its path waits for {(await _path(service, name)).waiting_for}")
        raise


async def _runs(service: Service, name: str, image: str) -> None:
    cluster = await service.cluster(name)
    assert [node.image_id for node in cluster.nodes] == [service.backend.image(image).id] * 3


async def _tasks(service: Service, name: str) -> list[TaskStatus]:
    """Return the statuses of the cluster's tasks, oldest first."""
    return [task.status for task in reversed((await service.tasks((await service.cluster(name)).id)).items)]


async def _path(service: Service, name: str) -> UpgradePath:
    return await service.upgrade_paths.newest(await service.cluster(name))


async def _finished(service: Service, name: str) -> None:
    (task,) = (await service.tasks((await service.cluster(name)).id)).items
    while task.status is RUNNING:
        task = await service.wait_task(task.id, task.revision, 60)
    assert task.status is SUCCESS, task.fail_message
    await _runs(service, name, OS_3)


async def _arrived(service: Service, name: str, image: str) -> UpgradePath:
    """Wait for the upgrade path to succeed, and assert that it ran one task per hop."""
    mark = None
    while (path := await _path(service, name)).status is UpgradePathStatus.RUNNING:
        mark = await service.store.database.wait_change(mark, 1)
    assert path.status is UpgradePathStatus.SUCCESS
    assert await _tasks(service, name) == [SUCCESS] * len(path.hops)
    await _runs(service, name, image)
    return path


async def _has_index(service: Service, name: str, index: str) -> bool:
    async with service.backend.engine(await service.cluster(name)) as engine:
        return await engine.indices.read(index) is not None


async def _indices(service: Service, name: str) -> list[tuple[bool, int]]:
    """Return a sorted list with each index's write block status and document count."""
    async with service.backend.engine(await service.cluster(name)) as engine:
        bodies = [await engine.indices.read(index.name) for index in (await engine.observe()).indices]
        return sorted([(body.blocked, await engine.indices.count(body.name)) for body in bodies if body is not None])


@pytest.mark.parametrize("commit", HOMES)
async def test_upgrades_of_an_earlier_release_continue(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service:
        credentials = read_credentials(fast_home / "credentials.toml")
        key = await service.keys.find(credentials.ak)
        assert key is not None
        assert key.sk == credentials.sk
        for name in STRATEGIES:
            assert str((await service.cluster(name)).strategy) == name.replace("-", "_")
            assert await _tasks(service, name) == [RUNNING], "the killed server has left it so"
        async with continued(service, *STRATEGIES):
            await asyncio.gather(*(_finished(service, name) for name in STRATEGIES))


@WITH_PATHS
def test_the_home_with_paths_has_its_own_schema(commit: str, fast_home: Path) -> None:
    unpack(commit, fast_home)
    with closing(sqlite3.connect(fast_home / "shardlift.db")) as database:
        assert database.execute("SELECT version_num FROM alembic_version").fetchall() == [(SCHEMAS[commit],)]


@WITH_PATHS
async def test_all_clusters_tasks_and_paths_are_there(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service:
        paths = await service.upgrade_paths.running()
        found = {}
        for cluster in (await service.clusters()).items:
            path = paths.get(cluster.id)
            about = path and (len(path.hops), path.waits and path.waits.kind, path.reindex, path.snapshot)
            found[cluster.name] = await _tasks(service, cluster.name), about
    assert found == {
        **dict.fromkeys(STRATEGIES, ([RUNNING], None)),
        "second-hop": ([SUCCESS, RUNNING], (2, None, False, False)),
        "failed-hop": ([FAILED], (2, WaitKind.HOP_FAILED, False, False)),
        "blocked-hop": ([SUCCESS], (2, WaitKind.HOP_BLOCKED, False, False)),
        "group-1": ([RUNNING], (1, None, False, True)),
        "group-2": ([], (1, WaitKind.QUEUE, False, True)),
        "half-built": ([SUCCESS], None),
        "half-built-hop": ([SUCCESS], (2, WaitKind.OTHER if commit == "3e474f9c" else None, True, False)),
        "spare-hosts": ([], None),
        **{name: (tasks, None) for name, tasks in RECOVERIES.items() if commit != "3e474f9c"},
        **({"unsafe-repository": ([SUCCESS, SUCCESS], None)} if commit == "46806acb" else {}),
    }


@WITH_PATHS
async def test_a_path_in_its_second_hop_ends(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "second-hop"):
        await _arrived(service, "second-hop", OS_2)


@WITH_PATHS
async def test_a_failed_hop_goes_on_after_a_retry(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "failed-hop"):
        await service.retry((await _path(service, "failed-hop")).task_id or "")
        await _arrived(service, "failed-hop", OS_2)


@WITH_PATHS
async def test_a_blocked_hop_begins_after_its_remedy(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "blocked-hop"):
        assert "index_compatible" in ((await _path(service, "blocked-hop")).waiting_for or "")
        await service.upgrade_paths.allow_rebuilds(await service.cluster("blocked-hop"))
        await _arrived(service, "blocked-hop", OS_3)


@WITH_PATHS
async def test_a_group_goes_on_in_its_order_and_with_its_options(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "group-1", "group-2"):
        first, second = [await _arrived(service, name, OS_3) for name in ("group-1", "group-2")]
        assert first.ended_at is not None
        assert first.ended_at <= (await service.task(second.task_id or "")).created_at
        assert (await JobStore(service.store.database).get(second.id)).request.batch_size == 2
        for path in (first, second):
            taken = await service.snapshots.list(await service.cluster(path.cluster_id))
            assert [(one.seen.name, one.seen.state) for one in taken] == [
                (f"before-{path.id[:8]}", SnapshotState.SUCCESS)
            ]


@WITH_PATHS
async def test_a_half_built_index_is_finished(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service:
        _, old = await _indices(service, "half-built")
        assert old == (True, DOCUMENTS)
        async with continued(service, "half-built"):
            while await _has_index(service, "half-built", "index-1"):
                await service.clock.sleep(0.05)
        assert await _indices(service, "half-built") == [(False, DOCUMENTS)]
        plan = await service.rebuilder.plan(await service.cluster("half-built"), service.backend.image(OS_3))
        assert (plan.rebuilds, plan.findings) == ((), ())


@WITH_PATHS
async def test_a_path_finishes_its_half_built_index(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service:
        _, old = await _indices(service, "half-built-hop")
        assert old == (True, DOCUMENTS)
        async with continued(service, "half-built-hop"):
            await _arrived(service, "half-built-hop", OS_3)
        assert await _indices(service, "half-built-hop") == [(False, DOCUMENTS)]


@WITH_PATHS
async def test_spare_hosts_can_take_a_node_and_be_removed(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service:
        cluster = await service.cluster("spare-hosts")
        assert service.spare_hosts.of(cluster) == {"spare-1.invalid": "z1", "spare-2.invalid": "z2"}
        host = NewHost("spare-1.invalid", cluster.node("data-0").address, "198.18.0.1")
        moved = service.backend.relocated(cluster, "data-0", host.address, host)
        assert service.spare_hosts.of(moved) == {"spare-2.invalid": "z2"}
        assert await service.spare_hosts.remove(cluster, "spare-2.invalid") == {"spare-1.invalid": "z1"}


async def _get_latest_task(service: Service, name: str) -> Task:
    return (await service.tasks((await service.cluster(name)).id)).items[0]


async def _assert_recovered(service: Service, name: str, tasks: list[TaskStatus]) -> None:
    """Wait until no task is running. The cluster must then be on its old version, with no leftover settings."""
    mark = None
    while RUNNING in (found := await _tasks(service, name)):
        mark = await service.store.database.wait_change(mark, 1)
    assert found == tasks, (await _get_latest_task(service, name)).fail_message
    await _runs(service, name, OS_2)
    async with service.backend.engine(await service.cluster(name)) as engine:
        settings = (await engine.observe()).settings
    assert {*settings.persistent, *settings.transient}.isdisjoint({ALLOCATION_ENABLE, EXCLUDE_NAME})


@WITH_RECOVERIES
async def test_rollback_data_can_be_restored(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "rollback-data"):
        await service.way_back.rollback(await _get_latest_task(service, "rollback-data"))
        await _assert_recovered(service, "rollback-data", [SUCCESS, SUCCESS])


@WITH_RECOVERIES
async def test_rollback_data_can_be_finalized(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service:
        assert (await service.cluster("rollback-data")).kept is not None
        await service.way_back.finalize(await _get_latest_task(service, "rollback-data"))
        assert (await service.cluster("rollback-data")).kept is None


@WITH_RECOVERIES
async def test_a_failed_rollback_succeeds_after_a_retry(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "failed-rollback"):
        await service.retry((await _get_latest_task(service, "failed-rollback")).id)
        await _assert_recovered(service, "failed-rollback", [SUCCESS, SUCCESS])


@WITH_RECOVERIES
async def test_a_waiting_canary_can_be_approved(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "waiting-canary"):
        await service.approve((await _get_latest_task(service, "waiting-canary")).id)
        await _finished(service, "waiting-canary")


@WITH_RECOVERIES
async def test_a_waiting_canary_can_be_rejected(commit: str, fast_home: Path) -> None:
    async with opened(commit, fast_home) as service, continued(service, "waiting-canary"):
        await service.reject((await _get_latest_task(service, "waiting-canary")).id)
        await _assert_recovered(service, "waiting-canary", [FAILED, SUCCESS])


async def test_a_repository_stays_unsafe_after_a_rollback_until_it_is_rotated(fast_home: Path) -> None:
    async with opened("46806acb", fast_home) as service:
        cluster = await service.cluster("unsafe-repository")
        await service.snapshots.create(cluster, "latest")
        listed = await service.snapshots.list(cluster)
        assert {one.seen.name: one.seen.unsafe for one in listed} == {"older": False, "newer": True, "latest": True}
        assert len(await service.snapshots.rotate(cluster)) == 1


async def test_the_objects_saved_with_a_snapshot_can_be_decrypted(fast_home: Path) -> None:
    async with opened("46806acb", fast_home) as service:
        cluster = await service.cluster("unsafe-repository")
        begun = await service.restores.begin(cluster, "older", renaming=Renaming.of_template("restored-*"))
        assert (len(begun.plan.indices), begun.report.warnings) == (1, ())
