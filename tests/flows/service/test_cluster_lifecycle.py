"""Tests for interrupted cluster creation and deletion, and for conflicts between deletions and tasks."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from shardlift.config.settings import Settings
from shardlift.errors import BusyError, DriverError, UsageError
from shardlift.hosts.protocol import Provisioner
from shardlift.model import Cluster, ClusterStatus, InstanceType, Simulation
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.server.backends import open_backend
from shardlift.service.clusters.creation import ClusterMaker
from shardlift.service.opening import open_service
from shardlift.service.service import Service
from tests.support.databases.empty_database import copy_database
from tests.support.forked import exit_code, fork

NEW = "opensearch:3.4.0"


@asynccontextmanager
async def opened(home: Path, backend: Any = None) -> AsyncIterator[tuple[Service, str]]:
    """Yield a service that uses a short cluster lease, and its project ID."""
    settings = Settings(home=home, cluster_lease_s=1, cluster_lease_renew_s=0.2)
    copy_database(settings.database_path)
    async with open_service(settings, backend=backend or open_backend(settings)) as service:
        projects = await service.projects()
        yield service, projects[0].id if projects else (await service.create_project("p")).project_id


def request(project_id: str, **changes: Any) -> CreateCluster:
    asked: dict[str, Any] = {
        "image": "opensearch:2.19.4",
        "groups": (NodeGroup(InstanceType.ESS, 3),),
        "zones": ("a", "b"),
        "driver": "sim",
        "simulation": Simulation(data_bytes=2**20, speed=2000),
    }
    return CreateCluster(project_id, "books", **asked | changes)


@Provisioner.register
class Deadly:
    """A proxy for a backend or driver that kills the process with SIGKILL at the nth call of a given method."""

    def __init__(self, inner: Any, call: str, number: int) -> None:
        self._inner, self._call, self._left = inner, call, number

    def driver(self, name: str) -> Deadly:
        return Deadly(self._inner.driver(name), self._call, self._left)

    def hosts(self, cluster: Any) -> Any:
        return self.driver(cluster.driver)

    def __getattr__(self, name: str) -> Any:
        if name == self._call:
            self._left -= 1
            if self._left == 0:
                os.kill(os.getpid(), signal.SIGKILL)
        return getattr(self._inner, name)


async def killed(home: Path, call: str, number: int) -> None:
    """Create a cluster in a child process that is killed just before the nth call of the given method."""
    async with opened(home):
        pass

    async def create() -> None:
        async with opened(home, Deadly(open_backend(Settings(home=home)), call, number)) as (service, project_id):
            await service.create_cluster(request(project_id))

    assert await asyncio.to_thread(exit_code, fork(create)) == -signal.SIGKILL


POINTS = [("register_cluster", 1), ("create", 2), ("start", 3), ("process", 1)]


@pytest.mark.parametrize(("call", "number"), POINTS)
async def test_the_next_create_continues_one_that_was_killed(fast_home: Path, call: str, number: int) -> None:
    await killed(fast_home, call, number)
    async with opened(fast_home) as (service, project_id):
        before = await service.cluster("books")
        assert before.status is ClusterStatus.CREATING
        assert len(await service.node_states(before)) == 3, "also without any node"
        with pytest.raises(BusyError, match="still being created"):
            await service.upgrade(UpgradeRequest(before.id, NEW))
        with pytest.raises(UsageError, match="used different options"):
            await service.create_cluster(request(project_id, groups=(NodeGroup(InstanceType.ESS, 4),)))

        made = await service.create_cluster(request(project_id))

        assert (made.id, made.status) == (before.id, ClusterStatus.AVAILABLE)
        assert {state.version for state in (await service.node_states(made)).values()} == {"2.19.4"}
        assert (await service.clusters()).total == 1
        await service.delete_cluster(made.id)
        assert list((fast_home / "sim").iterdir()) == []


@pytest.mark.parametrize(("call", "number"), [POINTS[0], POINTS[2]])
async def test_delete_removes_a_cluster_whose_creation_was_killed(fast_home, call: str, number: int) -> None:
    await killed(fast_home, call, number)
    async with opened(fast_home) as (service, _):
        await service.delete_cluster("books")
        assert (await service.clusters()).total == 0
    assert not list(fast_home.glob("sim/*"))


class Slow(Deadly):
    """A backend whose driver blocks in `delete` until the test releases it."""

    def __init__(self, inner: Any) -> None:
        super().__init__(inner, "", 0)
        self.entered, self.go = asyncio.Event(), asyncio.Event()

    def driver(self, name: str) -> Any:
        outer = self

        class Driver(Deadly):
            async def delete(self, node: Any) -> None:
                outer.entered.set()
                await outer.go.wait()
                await self._inner.delete(node)

        return Driver(self._inner.driver(name), "", 0)


class Broken(Deadly):
    """A backend that cannot start nodes, and cannot delete the first node until `repaired` is set.

    Deleting the other nodes takes longer than that failure.
    """

    def __init__(self, inner: Any) -> None:
        super().__init__(inner, "", 0)
        self.repaired = False
        self.deleted: list[str] = []

    def driver(self, name: str) -> Any:
        outer = self

        class Driver(Deadly):
            async def start(self, node: Any, **_: Any) -> None:
                raise DriverError(f"{node.name} does not start")

            async def delete(self, node: Any) -> None:
                if not outer.repaired and "-1-" in node.name:
                    raise DriverError(f"{node.name} hangs")
                await asyncio.sleep(0.05)
                await self._inner.delete(node)
                outer.deleted.append(node.name)

        return Driver(self._inner.driver(name), "", 0)


async def test_a_failed_creation_that_cannot_be_undone_can_still_be_deleted(fast_home: Path) -> None:
    """The cluster's row must remain so that its leftover processes, files and system user can be found."""
    broken = Broken(open_backend(Settings(home=fast_home)))
    async with opened(fast_home, broken) as (service, project_id):
        with pytest.raises(DriverError, match="does not start"):
            await service.create_cluster(request(project_id))
        assert (await service.cluster("books")).status is ClusterStatus.CREATING
        broken.repaired = True
        await service.delete_cluster("books")
        assert (await service.clusters()).total == 0
        assert list((fast_home / "sim").iterdir()) == []


async def test_a_failed_deletion_holds_the_lease_until_all_nodes_are_done(fast_home: Path) -> None:
    async with opened(fast_home) as (service, project_id):
        await service.create_cluster(request(project_id))
    broken = Broken(open_backend(Settings(home=fast_home)))
    async with opened(fast_home, broken) as (service, _):
        with pytest.raises(DriverError, match="hangs"):
            await service.delete_cluster("books")
        assert len(broken.deleted) == 2, "the other two nodes"


async def test_no_task_begins_on_a_cluster_that_is_being_deleted(fast_home: Path) -> None:
    slow = Slow(open_backend(Settings(home=fast_home)))
    async with opened(fast_home, slow) as (service, project_id), opened(fast_home) as (other, _):
        made = await service.create_cluster(request(project_id))
        deleting = asyncio.create_task(service.delete_cluster(made.id))
        await slow.entered.wait()
        with pytest.raises(BusyError, match="is being deleted"):
            await other.upgrade(UpgradeRequest(made.id, NEW))
        with pytest.raises(BusyError, match="another process is working on this cluster"):
            await other.delete_cluster(made.id)
        slow.go.set()
        await deleting
        assert (await other.clusters()).total == 0


async def test_a_deletion_that_was_cut_short_can_be_repeated(fast_home: Path) -> None:
    slow = Slow(open_backend(Settings(home=fast_home)))
    async with opened(fast_home, slow) as (service, project_id):
        made = await service.create_cluster(request(project_id))
        deleting = asyncio.create_task(service.delete_cluster(made.id))
        await slow.entered.wait()
        deleting.cancel()
        await asyncio.gather(deleting, return_exceptions=True)
        assert (await service.cluster(made.id)).status is ClusterStatus.UNAVAILABLE
        slow.go.set()
        await service.delete_cluster(made.id)
        assert (await service.clusters()).total == 0


async def test_a_task_that_began_after_the_last_look_keeps_its_cluster(fast_home: Path) -> None:
    async with opened(fast_home) as (service, project_id):
        idle: Cluster = await service.create_cluster(request(project_id))
        task = await service.upgrade(UpgradeRequest(idle.id, NEW))
        maker = ClusterMaker(
            service.store, service.leases, service.backend, service.settings, service.clock, site=idle.site
        )
        with pytest.raises(BusyError, match=task.id):
            await maker.delete(idle)
        states = await service.node_states(idle)
        assert all(state.answers for state in states.values())
