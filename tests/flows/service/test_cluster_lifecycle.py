"""Tests for interrupted cluster creation and deletion, and for conflicts between deletions and tasks."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from shardlift.backends.composite import open_backend
from shardlift.config.settings import Settings
from shardlift.errors import BusyError, DriverError, UsageError
from shardlift.hosts.protocol import Provisioner
from shardlift.model import Cluster, ClusterStatus, InstanceType, Simulation
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.service.clusters.creation import ClusterLifecycle
from shardlift.service.service import Service
from shardlift.service.startup import open_service
from tests.support.child_process import run_in_child_process, wait_for_exit_code
from tests.support.databases.empty_database import copy_database

pytestmark = pytest.mark.slow

NEW = "opensearch:3.4.0"


@asynccontextmanager
async def open_short_lease_service(state_dir: Path, backend: Any = None) -> AsyncIterator[tuple[Service, str]]:
    """Yield a service that uses a short cluster lease, and its project ID."""
    settings = Settings(home=state_dir, cluster_lease_s=1, cluster_lease_renew_s=0.2)
    copy_database(settings.database_path)
    async with open_service(settings, backend=backend or open_backend(settings)) as service:
        projects = await service.list_projects()
        yield service, projects[0].id if projects else (await service.create_project("p")).project_id


def make_create_request(project_id: str, **changes: Any) -> CreateClusterRequest:
    defaults: dict[str, Any] = {
        "image": "opensearch:2.19.4",
        "groups": (NodeGroup(InstanceType.ESS, 3),),
        "zones": ("a", "b"),
        "driver": "sim",
        "simulation": Simulation(data_bytes=2**20, speed=2000),
    }
    return CreateClusterRequest(project_id, "books", **defaults | changes)


@Provisioner.register
class CrashingProxy:
    """A proxy for a backend or driver that kills the process with SIGKILL at the nth call of a given method."""

    def __init__(self, inner: Any, call: str, number: int) -> None:
        self._inner, self._call, self._left = inner, call, number

    def get_driver(self, name: str) -> CrashingProxy:
        return CrashingProxy(self._inner.get_driver(name), self._call, self._left)

    def get_cluster_driver(self, cluster: Any) -> Any:
        return self.get_driver(cluster.driver)

    def __getattr__(self, name: str) -> Any:
        if name == self._call:
            self._left -= 1
            if self._left == 0:
                os.kill(os.getpid(), signal.SIGKILL)
        return getattr(self._inner, name)


async def kill_during_creation(state_dir: Path, call: str, number: int) -> None:
    """Create a cluster in a child process that is killed just before the nth call of the given method."""
    async with open_short_lease_service(state_dir):
        pass

    async def create() -> None:
        async with open_short_lease_service(
            state_dir, CrashingProxy(open_backend(Settings(home=state_dir)), call, number)
        ) as (service, project_id):
            await service.create_cluster(make_create_request(project_id))

    assert await asyncio.to_thread(wait_for_exit_code, run_in_child_process(create)) == -signal.SIGKILL


CRASH_POINTS = [("register_cluster", 1), ("create_node", 2), ("start", 3), ("find_process", 1)]


@pytest.mark.parametrize(("call", "number"), CRASH_POINTS)
async def test_create_resumes_interrupted_cluster_creation(fast_home: Path, call: str, number: int, wording) -> None:
    await kill_during_creation(fast_home, call, number)
    async with open_short_lease_service(fast_home) as (service, project_id):
        before = await service.load_cluster("books")
        assert before.status is ClusterStatus.CREATING
        assert len(await service.fetch_node_states(before)) == 3, "also without any node"
        with pytest.raises(BusyError) as raised:
            await service.upgrade(UpgradeRequest(before.id, NEW))
        assert raised.value.message == wording
        with pytest.raises(UsageError) as raised:
            await service.create_cluster(make_create_request(project_id, groups=(NodeGroup(InstanceType.ESS, 4),)))
        assert (raised.value.field, raised.value.value) == ("name", "books")
        assert raised.value.message == wording

        cluster = await service.create_cluster(make_create_request(project_id))

        assert (cluster.id, cluster.status) == (before.id, ClusterStatus.AVAILABLE)
        assert {state.version for state in (await service.fetch_node_states(cluster)).values()} == {"2.19.4"}
        assert (await service.list_clusters()).total == 1
        await service.delete_cluster(cluster.id)
        assert list((fast_home / "sim").iterdir()) == []


@pytest.mark.parametrize(("call", "number"), [CRASH_POINTS[0], CRASH_POINTS[2]])
async def test_delete_removes_partially_created_cluster(fast_home, call: str, number: int) -> None:
    await kill_during_creation(fast_home, call, number)
    async with open_short_lease_service(fast_home) as (service, _):
        await service.delete_cluster("books")
        assert (await service.list_clusters()).total == 0
    assert not list(fast_home.glob("sim/*"))


class BlockingDeleteBackend(CrashingProxy):
    """A backend whose driver blocks in `delete` until the test releases it."""

    def __init__(self, inner: Any) -> None:
        super().__init__(inner, "", 0)
        self.entered, self.go = asyncio.Event(), asyncio.Event()

    def get_driver(self, name: str) -> Any:
        outer = self

        class BlockingDriver(CrashingProxy):
            async def delete_node(self, node: Any) -> None:
                outer.entered.set()
                await outer.go.wait()
                await self._inner.delete_node(node)

        return BlockingDriver(self._inner.get_driver(name), "", 0)


class FailingBackend(CrashingProxy):
    """A backend that cannot start nodes, and cannot delete the first node until `repaired` is set.

    Deleting the other nodes takes longer than that failure.
    """

    def __init__(self, inner: Any) -> None:
        super().__init__(inner, "", 0)
        self.repaired = False
        self.deleted: list[str] = []

    def get_driver(self, name: str) -> Any:
        outer = self

        class FailingDriver(CrashingProxy):
            async def start(self, node: Any, **_: Any) -> None:
                raise DriverError(f"{node.name} does not start")

            async def delete_node(self, node: Any) -> None:
                if not outer.repaired and "-1-" in node.name:
                    raise DriverError(f"{node.name} hangs")
                await asyncio.sleep(0.05)
                await self._inner.delete_node(node)
                outer.deleted.append(node.name)

        return FailingDriver(self._inner.get_driver(name), "", 0)


async def test_cluster_can_be_deleted_after_failed_creation_and_cleanup(fast_home: Path) -> None:
    """The cluster's row must remain so that its leftover processes, files and system user can be found."""
    broken = FailingBackend(open_backend(Settings(home=fast_home)))
    async with open_short_lease_service(fast_home, broken) as (service, project_id):
        with pytest.raises(DriverError, match="does not start"):
            await service.create_cluster(make_create_request(project_id))
        assert (await service.load_cluster("books")).status is ClusterStatus.CREATING
        broken.repaired = True
        await service.delete_cluster("books")
        assert (await service.list_clusters()).total == 0
        assert list((fast_home / "sim").iterdir()) == []


async def test_failed_deletion_holds_lease_until_all_nodes_finish(fast_home: Path) -> None:
    async with open_short_lease_service(fast_home) as (service, project_id):
        await service.create_cluster(make_create_request(project_id))
    broken = FailingBackend(open_backend(Settings(home=fast_home)))
    async with open_short_lease_service(fast_home, broken) as (service, _):
        with pytest.raises(DriverError, match="hangs"):
            await service.delete_cluster("books")
        assert len(broken.deleted) == 2, "the other two nodes"


async def test_task_cannot_start_while_cluster_is_being_deleted(fast_home: Path, wording) -> None:
    slow = BlockingDeleteBackend(open_backend(Settings(home=fast_home)))
    async with (
        open_short_lease_service(fast_home, slow) as (service, project_id),
        open_short_lease_service(fast_home) as (other, _),
    ):
        cluster = await service.create_cluster(make_create_request(project_id))
        deleting = asyncio.create_task(service.delete_cluster(cluster.id))
        await slow.entered.wait()
        with pytest.raises(BusyError) as raised:
            await other.upgrade(UpgradeRequest(cluster.id, NEW))
        assert raised.value.message == wording
        with pytest.raises(BusyError) as raised:
            await other.delete_cluster(cluster.id)
        assert raised.value.message == wording
        slow.go.set()
        await deleting
        assert (await other.list_clusters()).total == 0


async def test_interrupted_deletion_can_be_retried(fast_home: Path) -> None:
    slow = BlockingDeleteBackend(open_backend(Settings(home=fast_home)))
    async with open_short_lease_service(fast_home, slow) as (service, project_id):
        cluster = await service.create_cluster(make_create_request(project_id))
        deleting = asyncio.create_task(service.delete_cluster(cluster.id))
        await slow.entered.wait()
        deleting.cancel()
        await asyncio.gather(deleting, return_exceptions=True)
        assert (await service.load_cluster(cluster.id)).status is ClusterStatus.UNAVAILABLE
        slow.go.set()
        await service.delete_cluster(cluster.id)
        assert (await service.list_clusters()).total == 0


async def test_delete_fails_if_task_started_after_cluster_was_loaded(fast_home: Path) -> None:
    async with open_short_lease_service(fast_home) as (service, project_id):
        idle: Cluster = await service.create_cluster(make_create_request(project_id))
        task = await service.upgrade(UpgradeRequest(idle.id, NEW))
        lifecycle = ClusterLifecycle(
            service.store, service.leases, service.backend, service.settings, service.clock, site=idle.site
        )
        with pytest.raises(BusyError, match=task.id):
            await lifecycle.delete(idle)
        states = await service.fetch_node_states(idle)
        assert all(state.is_responding for state in states.values())
