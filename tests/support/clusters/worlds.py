"""A simulated cluster with a real service and database, and helpers to run, crash and verify its tasks."""

import asyncio
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from shardlift.background.loops import Loops, run_loops
from shardlift.config.settings import Settings
from shardlift.execution.executor import StepEvent
from shardlift.model import (
    Cluster,
    ClusterStatus,
    EngineKind,
    Image,
    InstanceType,
    Node,
    StepStatus,
    Strategy,
    SubStep,
    Task,
    TaskStatus,
    Wait,
    WaitKind,
)
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.requests import UpgradeRequest
from shardlift.runner.runner import Runner
from shardlift.service.service import Service
from shardlift.service.startup import open_service
from shardlift.simulator.backend import SimBackend
from shardlift.simulator.builder import build_world, make_sim_image
from shardlift.simulator.entities import MIB, IndexSpec
from shardlift.simulator.world import SimWorld
from shardlift.store import postgresql
from shardlift.store.database import Database
from shardlift.store.sqlite import SqliteDatabase, connect
from shardlift.store.sync_connection import SynchronousConnection
from shardlift.timing.clock import Clock
from tests.support.clusters.fast_clock import FastClock
from tests.support.databases.empty_database import copy_database
from tests.support.databases.postgresql import BlockingConnection, get_test_database_url
from trials.virtual_time import VirtualClock, VirtualLoop


class Crash(BaseException):
    """A simulated `kill -9`: an exception that no application code catches."""


OLD, NEW = make_sim_image("2.19.4"), make_sim_image("3.4.0")
Observer = Callable[[StepEvent], None]
FaultHook = Callable[[str, str, str], None]


class LabInterceptor:
    """An interceptor that calls the `fault` hook before and after each call that has side effects.

    Before any other call, it calls `read_fault`.
    """

    def __init__(self) -> None:
        self.fault: FaultHook = lambda _when, _what, _where: None
        self.read_fault = self.fault

    async def before_call(self, call: str, where: str, *, effect: bool) -> None:
        (self.fault if effect else self.read_fault)("before", call, where)

    async def after_call(self, call: str, where: str, *, effect: bool) -> None:
        if effect:
            self.fault("after", call, where)


class _NullGate:
    def before_statement(self) -> None: ...

    def before_write_lock(self) -> None: ...

    def after_commit(self) -> None: ...


def trigger_once(event: StepEvent, action: Callable[[], object] | BaseException) -> Observer:
    """Return an observer that calls or raises `action` the first time that the event occurs."""
    pending = [action]

    def observe(seen: StepEvent) -> None:
        if seen == event and pending:
            current = pending.pop()
            if isinstance(current, BaseException):
                raise current
            current()

    return observe


@dataclass
class SimulationLab:
    """A test harness with one simulated cluster that is managed by a real service.

    `fault(when, what, where)` is called before and after each change to the cluster or a host, and can raise an
    exception.
    """

    service: Service
    world: SimWorld
    cluster: Cluster
    clock: Clock
    interceptor: LabInterceptor

    @property
    def fault(self) -> FaultHook:
        return self.interceptor.fault

    @fault.setter
    def fault(self, fault: FaultHook) -> None:
        self.interceptor.fault = fault

    @asynccontextmanager
    async def use_state_dir(self, home: Path) -> AsyncIterator[SimulationLab]:
        """Yield a harness for the same cluster whose service uses a different state directory."""
        settings = self.service.settings.model_copy(update={"home": home})
        virtual = isinstance(self.clock, VirtualClock)
        async with _open_test_service(settings, self.service.backend, self.clock, virtual=virtual) as service:  # type: ignore[arg-type]  # always a `SimBackend`
            yield replace(self, service=service)

    def make_upgrade_request(self, strategy: Strategy = Strategy.DRAIN, **more: object) -> UpgradeRequest:
        return UpgradeRequest(cluster_id=self.cluster.id, image=NEW.id, strategy=strategy, **more)  # type: ignore[arg-type]

    async def submit_upgrade(self, strategy: Strategy = Strategy.DRAIN, **more: object) -> Task:
        return await self.service.upgrade(self.make_upgrade_request(strategy, **more))

    async def crash_at_every_step(self, task_id: str, *, not_at: Collection[str] = ()) -> tuple[set[object], int]:
        """Run one task to completion, crashing once at each event and once before and after each side effect.

        Return the crash points and the number of crashes. `not_at` lists nodes to skip because equivalent nodes are
        covered.
        """
        visited: set[object] = set()

        def crash_once(point: object) -> None:
            if point not in visited and not any(name in str(point) for name in not_at):
                visited.add(point)
                raise Crash

        self.fault = lambda *point: crash_once(point)
        crashes = 0
        while (await self.service.load_task(task_id)).status is TaskStatus.RUNNING:
            try:
                await self.run_tasks(crash_once)
            except Crash:
                crashes += 1
            assert crashes < 1000, "the task must terminate"
        self.fault = lambda *_point: None
        return visited, crashes

    async def run_tasks(self, observer: Observer = lambda _event: None) -> Task:
        """Run the cluster's tasks until they finish or `observer` raises an exception. Return the latest task.

        Simulated clients write documents throughout.
        """

        def observe(event: StepEvent) -> None:
            self.world.write()
            observer(event)

        try:
            await self.make_runner(observe).finish_pending_work()
        except Crash:
            # The next process would do this, once the state directory's lock shows that this process is dead.
            await self.service.leases.release_stale_leases("test:")
            raise
        return (await self.service.list_tasks(self.cluster.id)).items[0]

    async def advance_jobs(self) -> None:
        """Run each due job until it has to wait or has started its next upgrade."""
        await self.service.create_runner().finish_pending_work()

    def run_background_worker(self) -> AbstractAsyncContextManager[None]:
        """Return a context manager that runs tasks and jobs in the background, as a server does."""
        return run_loops(self.service, self.service.create_runner(), Loops.RUNNER)

    def make_runner(self, observer: Observer = lambda _event: None) -> Runner:
        service = self.service
        return Runner(
            service.store,
            service.leases,
            backend=service.backend,
            settings=service.settings,
            clock=self.clock,
            observer=observer,
        )

    def simulate_bulk_load(self, index: str, *, renewed_after_s: float = 30.0) -> None:
        """Simulate a bulk load: retention leases do not reflect the new documents until the engine renews them."""
        self.world.advance()
        self.world.indices[index].leases_renewed_s = self.world.now_s + renewed_after_s

    async def finish_upgrade(self, task: Task, observer: Observer = lambda _event: None) -> Task:
        """Run the upgrade to completion, assert that it succeeded, and return the task."""
        await self.run_tasks(observer)
        return await self.assert_upgraded(task.id)

    async def crash_at_event(self, *event: object) -> Task:
        """Run tasks until the given event (kind, node, order), simulate a crash, and return the latest task.

        Tests also use this to stop early when the rest of the task would only cost time.
        """
        with pytest.raises(Crash):
            await self.run_tasks(trigger_once(StepEvent(*event), Crash()))  # type: ignore[arg-type]
        return (await self.service.list_tasks(self.cluster.id)).items[0]

    @asynccontextmanager
    async def run_tasks_in_background(
        self, observer: Observer = lambda _event: None
    ) -> AsyncIterator[asyncio.Task[Task]]:
        """Run the cluster's tasks in the background until the context exits."""
        background = asyncio.create_task(self.run_tasks(observer))
        try:
            yield background
        finally:
            background.cancel()
            with suppress(asyncio.CancelledError, Crash):
                await background

    async def reload_cluster(self) -> Cluster:
        return await self.service.load_cluster(self.cluster.id)

    async def reload_task(self, task: Task) -> Task:
        return await self.service.load_task(task.id)

    async def wait_until_blocked(
        self,
        task: Task,
        kind: WaitKind,
        *,
        step: SubStep | None = None,
        where: Callable[[Wait], object] = lambda _wait: True,
    ) -> Task:
        """Wait until the task reports a wait of the given kind, and return the task. Fail if it ends first.

        `step`: the sub-step that must report the wait.
        `where`: a further condition on the wait's details.
        """
        async with asyncio.timeout(20_000):
            while True:
                current = await self.reload_task(task)
                assert current.status is TaskStatus.RUNNING, current.fail_message
                wait = current.waits
                if wait is not None and wait.kind == kind and where(wait):
                    reporting = {row.order for row in current.steps if row.waits and row.waits.reason == wait.reason}
                    if step is None or step in reporting:
                        return current
                await self.clock.sleep(1)

    async def wait_for_completed_nodes(self, task: Task, nodes: int) -> Task:
        """Wait until the given number of nodes has been upgraded, and return the task."""
        async with asyncio.timeout(20_000):
            while len((current := await self.reload_task(task)).completed) < nodes:
                await self.clock.sleep(1)
        return current

    def get_versions(self) -> set[str]:
        return {str(node.version) for node in self.world.nodes.values()}

    def list_affected_nodes(self, kind: str) -> list[str]:
        return [node for effect, node in self.world.effects if effect == kind]

    @property
    def copied_bytes(self) -> Counter[str]:
        """The number of bytes copied by shard recoveries, per index."""
        copied: Counter[str] = Counter()
        for move in self.world.recovered:
            copied[move.copy.index] += move.total_bytes
        return copied

    @property
    def spares(self) -> list[str]:
        """The names of the spare nodes."""
        return [name for name in self.world.nodes if "-spare-" in name]

    @property
    def settings(self) -> tuple[dict[str, str], dict[str, str], set[str]]:
        """The cluster's persistent and transient settings, and its voting exclusions."""
        return self.world.persistent, self.world.transient, self.world.voting_excluded

    @property
    def unclaimed_settings(self) -> dict[str, str]:
        """The persistent settings, without the claim of an unfinished task."""
        return {key: value for key, value in self.world.persistent.items() if key != CLAIM_PREFIX + self.cluster.id}

    def remove_claim(self) -> None:
        del self.world.persistent[CLAIM_PREFIX + self.cluster.id]

    async def assert_success(self, task_id: str, persistent: Mapping[str, str] | None = None) -> Task:
        """Assert that the task succeeded without data loss and left only the given persistent settings. Return it."""
        task = await self.service.load_task(task_id)
        assert task.status is TaskStatus.SUCCESS, task.fail_message
        assert task.completed == task.total
        assert all(row.status is StepStatus.SUCCESS for row in task.steps)
        assert self.world.count_lost_writes() == {}
        assert self.settings == (persistent or {}, {}, set())
        assert (await self.service.load_cluster(self.cluster.id)).busy_with is None
        return task

    def assert_no_repeated_work(self) -> None:
        repeated = {pair: count for pair, count in Counter(self.world.effects).items() if count > 1}
        assert repeated == {}, "Shardlift did the same work on a host twice"

    async def assert_upgraded(self, task_id: str) -> Task:
        """Assert the postconditions of a successful upgrade, which must hold regardless of crashes."""
        task = await self.assert_success(task_id)
        self.assert_no_repeated_work()
        assert self.get_versions() == {"3.4.0"}
        cluster = await self.service.load_cluster(self.cluster.id)
        assert (cluster.image_id, str(cluster.version)) == (NEW.id, "3.4.0")
        assert {node.image_id for node in cluster.nodes} == {NEW.id}
        return task


def make_cluster(
    project_id: str,
    nodes: int,
    zones: tuple[str, ...],
    name: str = "lab-1",
    image: Image = OLD,
    *,
    data_only: int = 0,
    masters: Sequence[str] = (),
    clients: int = 0,
) -> Cluster:
    """Return a cluster with `nodes` data nodes.

    `data_only`: how many of the last data nodes are not master-eligible.
    `masters`: the zones of additional dedicated master nodes. If there are any, no data node is master-eligible.
    `clients`: the number of additional nodes that hold no data and are not master-eligible.
    """
    cluster_id = str(uuid.uuid4())
    now = datetime.now(UTC)
    data_only = nodes if masters else data_only

    def make_node(number: int, name: str, kind: InstanceType, roles: tuple[str, ...], zone: str) -> Node:
        return Node(
            id=str(uuid.uuid4()),
            cluster_id=cluster_id,
            name=name,
            instance_type=kind,
            roles=roles,
            zone=zone,
            address=f"127.77.0.{number}",
            http_port=9200,
            transport_port=9300,
            image_id=image.id,
        )

    return Cluster(
        id=cluster_id,
        project_id=project_id,
        name=name,
        engine=image.engine,
        version=image.version,
        image_id=image.id,
        driver="sim",
        strategy=Strategy.DRAIN,
        status=ClusterStatus.AVAILABLE,
        created_at=now,
        updated_at=now,
        heap_mib=512,
        nodes=tuple(
            make_node(
                number,
                f"{name}-ess-esn-{number}-1",
                InstanceType.ESS,
                ("data", "ingest") if number > nodes - data_only else (),
                zones[number % len(zones)],
            )
            for number in range(1, nodes + 1)
        )
        + tuple(
            make_node(nodes + at, f"{name}-ess-master-{at}-1", InstanceType.MASTER, (get_master_role(image),), zone)
            for at, zone in enumerate(masters, 1)
        )
        + tuple(
            make_node(100 + at, f"{name}-ess-client-{at}-1", InstanceType.CLIENT, ("ingest",), zones[0])
            for at in range(1, clients + 1)
        ),
    )


def get_master_role(image: Image) -> str:
    return "cluster_manager" if image.engine is EngineKind.OPENSEARCH else "master"


@asynccontextmanager
async def open_lab(
    home: Path,
    *,
    nodes: int = 3,
    zones: tuple[str, ...] = ("zone-a",),
    indices: int = 2,
    shards: int = 2,
    replicas: int = 1,
    images: tuple[Image, ...] = (OLD, NEW),
    runs: Image = OLD,
    data_only: int = 0,
    masters: Sequence[str] = (),
    clients: int = 0,
    backend_type: type[SimBackend] = SimBackend,
    **settings: object,
) -> AsyncIterator[SimulationLab]:
    """Yield a test harness with a simulated cluster and a real service.

    Sleeps take no time in a `VirtualLoop`, and a hundredth of their duration otherwise.
    """
    virtual = isinstance(asyncio.get_running_loop(), VirtualLoop)
    clock: Clock = VirtualClock() if virtual else FastClock(100)
    # Hours of virtual time pass in a test, and the cluster lease must not expire.
    defaults: dict[str, object] = {"cluster_lease_s": 100_000, "cluster_lease_renew_s": 20_000, "drain_timeout_s": 6000}
    defaults["zones"] = "zone-a,zone-b,zone-c,zone-d"
    defaults |= dict.fromkeys(("handover_timeout_s", "boot_timeout_s", "rejoin_timeout_s"), 300)
    config = Settings(home=home, **{**defaults, **settings})  # type: ignore[arg-type]
    cluster = make_cluster("p" * 32, nodes, zones, image=runs, data_only=data_only, masters=masters, clients=clients)
    specs = [IndexSpec(f"index-{at}", shards, replicas, 100 * MIB) for at in range(indices)]
    world = build_world(cluster, clock, indices=specs)
    interceptor = LabInterceptor()
    backend = backend_type(world, images, interceptor)
    async with _open_test_service(config, backend, clock, virtual=virtual) as service:
        await service.store.add_project("p" * 32, "lab", clock.now())
        await service.store.add_cluster(cluster)
        yield SimulationLab(service, world, cluster, clock, interceptor)


@asynccontextmanager
async def _open_test_service(
    settings: Settings, backend: SimBackend, clock: Clock, *, virtual: bool
) -> AsyncIterator[Service]:
    settings = settings.model_copy(update={"database_url": get_test_database_url(settings.home)})
    if not virtual:
        if not settings.database_url:
            copy_database(settings.database_path)
        async with open_service(settings, backend=backend, clock=clock, role="test") as service:
            yield service
        return
    if settings.database_url:
        info = postgresql.build_conninfo(settings.database_url)
        database: Database = postgresql.connect(settings.database_url, lambda: BlockingConnection.connect(info))
        engine = None
    else:
        copy_database(settings.database_path)
        engine = _free_engines.pop() if _free_engines else _ReusableEngine()
        database = engine.connect(settings.database_path)
    try:
        yield Service(database, backend, settings, clock, "test:1")
    finally:
        await database.close()
        if engine is not None:
            _free_engines.append(engine)


class _ReusableEngine:
    """A SQLAlchemy engine that is reused across databases, because a new one would recompile all statements."""

    def __init__(self) -> None:
        self._path = Path()
        self._first: SqliteDatabase | None = None

    def connect(self, path: Path) -> SqliteDatabase:
        self._path = path
        if self._first is None:
            self._first = connect(path, lambda: SynchronousConnection(self._path, _NullGate()))
            return self._first
        # The previous test can leave a task behind that has reconnected to its database.
        self._first._engine.sync_engine.dispose(close=False)
        return SqliteDatabase(self._first._engine, path)


_free_engines: list[_ReusableEngine] = []
