"""Workers that share one PostgreSQL database, and that a test can kill, freeze or disconnect.

Database triggers log which worker started each sub-step and which worker held each cluster lease.
"""

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
from sqlalchemy import select

import shardlift
from shardlift.config.state_dir import create_file_lock
from shardlift.model import InstanceType, Simulation, Strategy, Task, TaskStatus
from shardlift.model.requests import CreateClusterRequest, NodeGroup, UpgradeRequest
from shardlift.service.service import Service
from shardlift.store import schema
from shardlift.store.database import StoreError
from shardlift.store.tables import task
from tests.support.cli_process import ShardliftProcess
from tests.support.databases.postgresql import PostgresServer

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"
_TIMEOUT_S = 120
_ACTIVITY_LOG_DDL = """
CREATE TABLE seen (
    id bigserial PRIMARY KEY, at timestamptz DEFAULT clock_timestamp(),
    cluster_id text, owner text, epoch int, step text, status text, attempts int
);
CREATE FUNCTION see_step() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO seen (cluster_id, owner, epoch, step, status, attempts)
    SELECT cluster.id, lease_owner, epoch, NEW.task_id || ' ' || NEW.position, NEW.status, NEW.attempts
    FROM task JOIN cluster ON cluster.id = task.cluster_id WHERE task.id = NEW.task_id;
    RETURN NULL; END $$;
CREATE FUNCTION see_lease() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO seen (cluster_id, owner, epoch) VALUES (NEW.id, NEW.lease_owner, NEW.epoch);
    RETURN NULL; END $$;
CREATE TRIGGER see_step AFTER UPDATE ON step FOR EACH ROW
    WHEN (OLD.status <> NEW.status OR OLD.attempts <> NEW.attempts) EXECUTE FUNCTION see_step();
CREATE TRIGGER see_lease AFTER UPDATE ON cluster FOR EACH ROW
    WHEN (OLD.epoch <> NEW.epoch OR OLD.lease_owner IS DISTINCT FROM NEW.lease_owner) EXECUTE FUNCTION see_lease();
"""


NEXT_VERSION = "9.9.9"
_NEXT_SCHEMA = """
import sqlalchemy as sa
from alembic import op

revision = "9999"
down_revision = "{newest}"


def upgrade() -> None:
    for table in ("cluster", "task", "step"):
        op.add_column(table, sa.Column("later", sa.Text(), nullable=False, server_default=""))
"""


@dataclass(frozen=True, slots=True)
class WorkerFault:
    """A fault injected into a worker, and the clusters that the worker was upgrading at the time."""

    what: str
    worker: str
    at_s: float
    clusters: frozenset[str]


@dataclass(frozen=True, slots=True)
class WorkerLogEntry:
    """A record that a worker started or ended a sub-step or, if `step` is None, acquired or released a lease."""

    at_s: float
    cluster_id: str
    owner: str | None
    epoch: int
    step: str | None
    status: str | None
    attempts: int | None


class DatabaseProxy:
    """A TCP proxy between a worker and the database. It can stall all traffic without closing connections."""

    def __init__(self, url: str) -> None:
        target = urlsplit(url)
        assert target.hostname is not None
        self._target = (target.hostname, target.port or 5432)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._open = threading.Event()
        self._open.set()
        self._sockets: list[socket.socket] = []
        self.url = url.replace(f":{target.port}/", f":{self._listener.getsockname()[1]}/")
        threading.Thread(target=self._accept_connections, daemon=True).start()

    def block_traffic(self) -> None:
        self._open.clear()

    def resume_traffic(self) -> None:
        self._open.set()

    def close(self) -> None:
        self.resume_traffic()
        for sock in (self._listener, *self._sockets):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            sock.close()

    def _accept_connections(self) -> None:
        with suppress(OSError):  # the listener is closed
            while True:
                client = self._listener.accept()[0]
                try:
                    upstream = socket.create_connection(self._target)
                except OSError:  # the server is down
                    client.close()
                    continue
                self._sockets += [client, upstream]
                for source, sink in ((client, upstream), (upstream, client)):
                    threading.Thread(target=self._forward_data, args=(source, sink), daemon=True).start()

    def _forward_data(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                self._open.wait()
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


class Worker:
    """A `shardlift worker` or `shardlift serve` process that connects to the database through a proxy."""

    def __init__(self, home: Path, relay: DatabaseProxy, command: str = "worker", **settings: str) -> None:
        self.home = home
        self.relay = relay
        self.command = command
        self.log = home / f"worker-{time.monotonic_ns()}.log"
        self.log.touch()
        settings = {"SHARDLIFT_DATABASE_URL": relay.url, "SHARDLIFT_PORT": "0", **settings}
        self.process = _start_process(home, command, self.log, settings)
        self.name = f"{command}:{socket.gethostname()}:{self.process.pid}"

    def wait_until_ready(self) -> None:
        deadline_s = time.monotonic() + _TIMEOUT_S
        ready = {"worker": '"working"', "serve": '"serving"'}[self.command]
        while ready not in self.log.read_text():
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < deadline_s, "the worker did not become ready"
            time.sleep(0.3)

    def send_signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def freeze(self) -> None:
        """Suspend the worker, but not while it holds a simulated cluster's lock, which would freeze the cluster too."""
        with ExitStack() as stack:
            for path in sorted(self.home.glob("sim/*.lock")):
                stack.enter_context(create_file_lock(path).acquire(timeout=_TIMEOUT_S, poll_interval=0.001))
            self.send_signal(signal.SIGSTOP)

    def shut_down(self) -> None:
        """Stop the worker with SIGTERM and wait for it to exit."""
        self.relay.resume_traffic()
        if self.process.poll() is None:
            self.send_signal(signal.SIGCONT)
            self.send_signal(signal.SIGTERM)
        try:
            self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise
        finally:
            self.relay.close()


def _start_process(
    state_dir: Path, command: str, log: Path, settings: dict[str, str]
) -> subprocess.Popen[bytes] | ShardliftProcess:
    if "PYTHONPATH" not in settings:
        return ShardliftProcess(state_dir, command, output=log, settings=settings)
    environment = {**os.environ, "SHARDLIFT_HOME": str(state_dir), **settings}  # a fork cannot run a different release
    with log.open("w") as sink:
        return subprocess.Popen((sys.executable, "-m", "shardlift", command), env=environment, stdout=sink, stderr=sink)


@dataclass(frozen=True, slots=True)
class Fleet:
    """Workers that share a state directory and a database. Each connects through its own proxy."""

    server: PostgresServer
    url: str
    workers: list[Worker]

    def wait_for_busiest_worker(self) -> Worker:
        """Wait until a live worker is busy, and return the one that is upgrading the most nodes.

        A real node weighs as much as 1,000 simulated ones.
        """
        alive = {worker.name: worker for worker in self.workers if worker.process.poll() is None}
        deadline_s = time.monotonic() + _TIMEOUT_S
        while time.monotonic() < deadline_s:
            busy = Counter[str]()
            for owner, driver in self._load_active_leases().values():
                busy[owner] += 1000 if driver == "local" else 1
            busy = Counter({owner: count for owner, count in busy.items() if owner in alive})
            if busy:
                return alive[busy.most_common(1)[0][0]]
            time.sleep(0.3)
        raise AssertionError("no worker is active")

    def load_active_clusters(self, worker: Worker) -> frozenset[str]:
        """Return the IDs of the clusters in which the worker is upgrading a node."""
        return frozenset(cluster for cluster, (owner, _) in self._load_active_leases().items() if owner == worker.name)

    def wait_for_takeover(self, worker: Worker) -> None:
        """Wait until other workers have taken over all clusters that this worker was upgrading."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while self.load_active_clusters(worker):
            assert time.monotonic() < deadline_s, f"{worker.name} still has clusters\n{self._read_logs()}"
            time.sleep(0.3)

    def _read_logs(self) -> str:
        return "\n".join(
            f"{worker.name} ({worker.process.poll()}):\n{worker.log.read_text()[-20_000:]}" for worker in self.workers
        )

    def _load_active_leases(self) -> dict[str, tuple[str, str]]:
        """Return the lease owner and the driver of each cluster in which a node is being upgraded."""
        query = """
            SELECT cluster.id, lease_owner, driver FROM cluster JOIN task ON task.cluster_id = cluster.id
            WHERE lease_until > 0 AND task.status = 'RUNNING' AND NOT task.at_rest
        """
        with psycopg.connect(self.url, autocommit=True) as connection:
            return {row[0]: (row[1], row[2]) for row in connection.execute(query)}


def create_instrumented_database(server: PostgresServer) -> str:
    """Create a database with triggers that log worker activity, and return its URL."""
    url = server.create_database()
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(_ACTIVITY_LOG_DDL)
    return url


@contextmanager
def run_fleet(
    state_dir: Path, server: PostgresServer, url: str, commands: Sequence[str] = ("worker",) * 3, **settings: str
) -> Iterator[Fleet]:
    """Run one worker per command, three by default, on a database created by `create_instrumented_database`."""
    workers = [Worker(state_dir, DatabaseProxy(url), command, **settings) for command in commands]
    try:
        for worker in workers:
            worker.wait_until_ready()
        yield Fleet(server, url, workers)
    finally:
        for worker in workers:
            worker.shut_down()


def load_worker_log(url: str) -> list[WorkerLogEntry]:
    columns = "extract(epoch FROM at)::float, cluster_id, owner, epoch, step, status, attempts"
    with psycopg.connect(url, autocommit=True) as connection:
        return [WorkerLogEntry(*row) for row in connection.execute(f"SELECT {columns} FROM seen ORDER BY id")]


def find_repeated_steps(entries: list[WorkerLogEntry]) -> list[str]:
    """Return the sub-steps that were restarted after they had succeeded."""
    done: set[str] = set()
    steps = []
    for entry in entries:
        if entry.step is None:
            continue
        if entry.status == "SUCCESS":
            done.add(entry.step)
        elif entry.status == "RUNNING" and entry.step in done:
            steps.append(entry.step)
    return steps


def compute_takeover_times(entries: list[WorkerLogEntry], fault: WorkerFault) -> list[float]:
    """Return the seconds between a fault and the takeover of each affected cluster by another worker."""
    delays: dict[str, float] = {}
    for entry in entries:
        if entry.at_s > fault.at_s and entry.cluster_id in fault.clusters and entry.owner not in {fault.worker, None}:
            delays.setdefault(entry.cluster_id, entry.at_s - fault.at_s)
    return sorted(delays.values())


def count_clusters_per_worker(entries: list[WorkerLogEntry]) -> Counter[str]:
    """Return the number of distinct clusters whose lease each worker has held."""
    by_owner: dict[str, set[str]] = defaultdict(set)
    for entry in entries:
        if entry.owner is not None:
            by_owner[entry.owner].add(entry.cluster_id)
    return Counter({owner: len(clusters) for owner, clusters in by_owner.items()})


def build_next_release(directory: Path) -> str:
    """Create a fake newer Shardlift release with additional database columns, and return its PYTHONPATH."""
    shutil.copytree(Path(shardlift.__file__).parent, directory / "shardlift")
    (directory / "shardlift" / "version.txt").write_text(NEXT_VERSION)
    (directory / "shardlift" / "store" / "migrations" / "versions" / "9999_next.py").write_text(
        _NEXT_SCHEMA.format(newest=schema.get_latest_revision())
    )
    return str(directory)


def replace_workers(fleet: Fleet, home: Path, release: str) -> None:
    """Replace the workers one at a time with workers of the given release, while tasks are running."""
    before = list(fleet.workers)
    for old in before:
        if old.command == "serve":
            old.shut_down()  # only one server can run per state directory
        fleet.workers.append(Worker(home, DatabaseProxy(fleet.url), old.command, PYTHONPATH=release))
        fleet.workers[-1].wait_until_ready()
        if old is before[0]:
            _wait_for_progress(
                fleet, fleet.wait_for_busiest_worker()
            )  # old workers must keep working with the newer schema
        old.shut_down()
        assert old.process.returncode == 0, old.log.read_text()


def _wait_for_progress(fleet: Fleet, worker: Worker) -> None:
    """Wait until the worker starts or ends another sub-step."""
    known = len(load_worker_log(fleet.url))
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not any(entry.owner == worker.name and entry.step for entry in load_worker_log(fleet.url)[known:]):
        assert time.monotonic() < deadline_s, worker.log.read_text()
        time.sleep(0.2)


async def submit_upgrades(service: Service, count: int, speed: float) -> list[Task]:
    """Create simulated clusters and submit an upgrade of each, for the workers to run."""
    project = (await service.create_project("many")).project_id
    nodes, simulation = (NodeGroup(InstanceType.ESS, 3),), Simulation(speed=speed)
    semaphore = asyncio.Semaphore(20)  # a process has 10 database connections, with a 15 s wait limit

    async def submit_upgrade(number: int) -> Task:
        request = CreateClusterRequest(project, f"many-{number}", OLD, nodes, ("a",), "sim", simulation=simulation)
        async with semaphore:
            cluster = await service.create_cluster(request)
            return await service.upgrade(UpgradeRequest(cluster.id, NEW, Strategy.DRAIN))

    return await asyncio.gather(*map(submit_upgrade, range(count)))


async def wait_for_tasks(service: Service, tasks: list[Task]) -> list[Task]:
    ids = [entry.id for entry in tasks]
    running = select(task.c.id).where(task.c.id.in_(ids), task.c.status == str(TaskStatus.RUNNING)).limit(1)
    while True:
        with suppress(StoreError):  # the database is briefly down
            async with service.store.database.read() as connection:
                remaining = await connection.scalar(running)
            if remaining is None:
                return list(await service.store.load_tasks_by_id(ids))
        await asyncio.sleep(1)


def inject_worker_faults(fleet: Fleet, frozen_s: float = 0) -> list[WorkerFault]:
    """Kill, freeze and disconnect the busiest worker in turn, then restart the database."""

    def record_fault(what: str, worker: Worker) -> WorkerFault:
        return WorkerFault(what, worker.name, time.time(), fleet.load_active_clusters(worker))

    killed = fleet.wait_for_busiest_worker()
    faults = [record_fault("kill -9", killed)]
    killed.send_signal(signal.SIGKILL)
    fleet.wait_for_takeover(killed)

    frozen = fleet.wait_for_busiest_worker()
    faults.append(record_fault("frozen", frozen))
    frozen.freeze()
    fleet.wait_for_takeover(frozen)
    time.sleep(max(0, faults[-1].at_s + frozen_s - time.time()))
    frozen.send_signal(signal.SIGCONT)

    isolated = fleet.wait_for_busiest_worker()
    faults.append(record_fault("network cut", isolated))
    isolated.relay.block_traffic()
    fleet.wait_for_takeover(isolated)
    isolated.relay.resume_traffic()

    fleet.server.stop()
    fleet.server.start()
    return faults


def assert_fleet_recovered(fleet: Fleet, ended: list[Task], hits: Sequence[WorkerFault] = ()) -> None:
    """Assert that all upgrades succeeded, no finished sub-step ran again, and every fault led to a takeover."""
    entries = load_worker_log(fleet.url)
    assert [entry.fail_message for entry in ended if entry.status is not TaskStatus.SUCCESS] == []
    assert find_repeated_steps(entries) == []
    for hit in hits:
        took_s = compute_takeover_times(entries, hit)
        assert took_s, f"no worker took over a cluster: {hit}"
        print(f"{hit.what}: {len(took_s)} clusters taken over after {took_s[0]:.1f} to {took_s[-1]:.1f} s")
    print(f"clusters of each process: {sorted(count_clusters_per_worker(entries).values())}")
