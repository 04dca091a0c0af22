"""Workers that share one PostgreSQL database, and that a test can kill, freeze or disconnect.

Database triggers log which worker started each sub-step and which worker held each cluster lease.
"""

from __future__ import annotations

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
from shardlift.config.home import file_lock
from shardlift.model import InstanceType, Simulation, Strategy, Task, TaskStatus
from shardlift.model.requests import CreateCluster, NodeGroup, UpgradeRequest
from shardlift.service.service import Service
from shardlift.store import schema
from shardlift.store.database import StoreError
from shardlift.store.tables import task
from tests.support.databases.postgresql import Server
from tests.support.quick_start import Shardlift

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"
_START_S = 120
_WITNESS = """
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
class Hit:
    """A fault injected into a worker, and the clusters that the worker was upgrading at the time."""

    what: str
    worker: str
    at_s: float
    clusters: frozenset[str]


@dataclass(frozen=True, slots=True)
class Seen:
    """A record that a worker started or ended a sub-step or, if `step` is None, acquired or released a lease."""

    at_s: float
    cluster_id: str
    owner: str | None
    epoch: int
    step: str | None
    status: str | None
    attempts: int | None


class Relay:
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
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        self._open.clear()

    def repair(self) -> None:
        self._open.set()

    def close(self) -> None:
        self.repair()
        for one in (self._listener, *self._sockets):
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    def _accept(self) -> None:
        with suppress(OSError):  # the listener is closed
            while True:
                near = self._listener.accept()[0]
                try:
                    far = socket.create_connection(self._target)
                except OSError:  # the server is down
                    near.close()
                    continue
                self._sockets += [near, far]
                for source, sink in ((near, far), (far, near)):
                    threading.Thread(target=self._copy, args=(source, sink), daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                self._open.wait()
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


class Worker:
    """A `shardlift worker` or `shardlift serve` process that connects to the database through a proxy."""

    def __init__(self, home: Path, relay: Relay, command: str = "worker", **settings: str) -> None:
        self.home = home
        self.relay = relay
        self.command = command
        self.log = home / f"worker-{time.monotonic_ns()}.log"
        self.log.touch()
        settings = {"SHARDLIFT_DATABASE_URL": relay.url, "SHARDLIFT_PORT": "0", **settings}
        self.process = _start(home, command, self.log, settings)
        self.name = f"{command}:{socket.gethostname()}:{self.process.pid}"

    def wait_ready(self) -> None:
        end_s = time.monotonic() + _START_S
        ready = {"worker": '"working"', "serve": '"serving"'}[self.command]
        while ready not in self.log.read_text():
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < end_s, "the worker does not work"
            time.sleep(0.3)

    def send(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def freeze(self) -> None:
        """Suspend the worker, but not while it holds a simulated cluster's lock, which would freeze the cluster too."""
        with ExitStack() as stack:
            for path in sorted(self.home.glob("sim/*.lock")):
                stack.enter_context(file_lock(path).acquire(timeout=_START_S, poll_interval=0.001))
            self.send(signal.SIGSTOP)

    def end(self) -> None:
        """Stop the worker with SIGTERM and wait for it to exit."""
        self.relay.repair()
        if self.process.poll() is None:
            self.send(signal.SIGCONT)
            self.send(signal.SIGTERM)
        try:
            self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise
        finally:
            self.relay.close()


def _start(home: Path, command: str, log: Path, settings: dict[str, str]) -> subprocess.Popen[bytes] | Shardlift:
    if "PYTHONPATH" not in settings:
        return Shardlift(home, command, output=log, settings=settings)
    environment = {**os.environ, "SHARDLIFT_HOME": str(home), **settings}  # a fork cannot run a different release
    with log.open("w") as sink:
        return subprocess.Popen((sys.executable, "-m", "shardlift", command), env=environment, stdout=sink, stderr=sink)


@dataclass(frozen=True, slots=True)
class Fleet:
    """Workers that share a state directory and a database. Each connects through its own proxy."""

    server: Server
    url: str
    workers: list[Worker]

    def busiest(self) -> Worker:
        """Wait until a live worker is busy, and return the one that is upgrading the most nodes.

        A real node weighs as much as 1,000 simulated ones.
        """
        alive = {one.name: one for one in self.workers if one.process.poll() is None}
        end_s = time.monotonic() + _START_S
        while time.monotonic() < end_s:
            busy = Counter[str]()
            for owner, driver in self._at_work().values():
                busy[owner] += 1000 if driver == "local" else 1
            busy = Counter({owner: count for owner, count in busy.items() if owner in alive})
            if busy:
                return alive[busy.most_common(1)[0][0]]
            time.sleep(0.3)
        raise AssertionError("no worker works")

    def clusters_of(self, worker: Worker) -> frozenset[str]:
        """Return the IDs of the clusters in which the worker is upgrading a node."""
        return frozenset(cluster for cluster, (owner, _) in self._at_work().items() if owner == worker.name)

    def until_taken_over(self, worker: Worker) -> None:
        """Wait until other workers have taken over all clusters that this worker was upgrading."""
        end_s = time.monotonic() + _START_S
        while self.clusters_of(worker):
            assert time.monotonic() < end_s, f"{worker.name} still has clusters\n{self._logs()}"
            time.sleep(0.3)

    def _logs(self) -> str:
        return "\n".join(f"{one.name} ({one.process.poll()}):\n{one.log.read_text()[-20_000:]}" for one in self.workers)

    def _at_work(self) -> dict[str, tuple[str, str]]:
        """Return the lease owner and the driver of each cluster in which a node is being upgraded."""
        query = """
            SELECT cluster.id, lease_owner, driver FROM cluster JOIN task ON task.cluster_id = cluster.id
            WHERE lease_until > 0 AND task.status = 'RUNNING' AND NOT task.at_rest
        """
        with psycopg.connect(self.url, autocommit=True) as connection:
            return {row[0]: (row[1], row[2]) for row in connection.execute(query)}


def witnessed(server: Server) -> str:
    """Create a database with triggers that log worker activity, and return its URL."""
    url = server.create()
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(_WITNESS)
    return url


@contextmanager
def fleet(
    home: Path, server: Server, url: str, commands: Sequence[str] = ("worker",) * 3, **settings: str
) -> Iterator[Fleet]:
    """Run one worker per command, three by default, on a database created by `witnessed`."""
    workers = [Worker(home, Relay(url), command, **settings) for command in commands]
    try:
        for worker in workers:
            worker.wait_ready()
        yield Fleet(server, url, workers)
    finally:
        for worker in workers:
            worker.end()


def seen(url: str) -> list[Seen]:
    columns = "extract(epoch FROM at)::float, cluster_id, owner, epoch, step, status, attempts"
    with psycopg.connect(url, autocommit=True) as connection:
        return [Seen(*row) for row in connection.execute(f"SELECT {columns} FROM seen ORDER BY id")]


def repeated(entries: list[Seen]) -> list[str]:
    """Return the sub-steps that were restarted after they had succeeded."""
    done: set[str] = set()
    found = []
    for one in entries:
        if one.step is None:
            continue
        if one.status == "SUCCESS":
            done.add(one.step)
        elif one.status == "RUNNING" and one.step in done:
            found.append(one.step)
    return found


def takeovers(entries: list[Seen], hit: Hit) -> list[float]:
    """Return the seconds between a fault and the takeover of each affected cluster by another worker."""
    waited: dict[str, float] = {}
    for one in entries:
        if one.at_s > hit.at_s and one.cluster_id in hit.clusters and one.owner not in {hit.worker, None}:
            waited.setdefault(one.cluster_id, one.at_s - hit.at_s)
    return sorted(waited.values())


def shares(entries: list[Seen]) -> Counter[str]:
    """Return the number of distinct clusters whose lease each worker has held."""
    had: dict[str, set[str]] = defaultdict(set)
    for one in entries:
        if one.owner is not None:
            had[one.owner].add(one.cluster_id)
    return Counter({owner: len(clusters) for owner, clusters in had.items()})


def next_release(folder: Path) -> str:
    """Create a fake newer Shardlift release with additional database columns, and return its PYTHONPATH."""
    shutil.copytree(Path(shardlift.__file__).parent, folder / "shardlift")
    (folder / "shardlift" / "version.txt").write_text(NEXT_VERSION)
    (folder / "shardlift" / "store" / "migrations" / "versions" / "9999_next.py").write_text(
        _NEXT_SCHEMA.format(newest=schema.newest())
    )
    return str(folder)


def replace_all(fleet: Fleet, home: Path, release: str) -> None:
    """Replace the workers one at a time with workers of the given release, while tasks are running."""
    before = list(fleet.workers)
    for old in before:
        if old.command == "serve":
            old.end()  # only one server can run per state directory
        fleet.workers.append(Worker(home, Relay(fleet.url), old.command, PYTHONPATH=release))
        fleet.workers[-1].wait_ready()
        if old is before[0]:
            _until_works(fleet, fleet.busiest())  # old workers must keep working with the newer schema
        old.end()
        assert old.process.returncode == 0, old.log.read_text()


def _until_works(fleet: Fleet, worker: Worker) -> None:
    """Wait until the worker starts or ends another sub-step."""
    known = len(seen(fleet.url))
    end_s = time.monotonic() + _START_S
    while not any(one.owner == worker.name and one.step for one in seen(fleet.url)[known:]):
        assert time.monotonic() < end_s, worker.log.read_text()
        time.sleep(0.2)


async def upgrade_many(service: Service, count: int, speed: float) -> list[Task]:
    """Create simulated clusters and submit an upgrade of each, for the workers to run."""
    project = (await service.create_project("many")).project_id
    nodes, simulation = (NodeGroup(InstanceType.ESS, 3),), Simulation(speed=speed)
    turns = asyncio.Semaphore(20)  # a process has 10 database connections, with a 15 s wait limit

    async def begun(number: int) -> Task:
        request = CreateCluster(project, f"many-{number}", OLD, nodes, ("a",), "sim", simulation=simulation)
        async with turns:
            cluster = await service.create_cluster(request)
            return await service.upgrade(UpgradeRequest(cluster.id, NEW, Strategy.DRAIN))

    return await asyncio.gather(*map(begun, range(count)))


async def until_ended(service: Service, tasks: list[Task]) -> list[Task]:
    ids = [one.id for one in tasks]
    running = select(task.c.id).where(task.c.id.in_(ids), task.c.status == str(TaskStatus.RUNNING)).limit(1)
    while True:
        with suppress(StoreError):  # the database is briefly down
            async with service.store.database.read() as connection:
                left = await connection.scalar(running)
            if left is None:
                return list(await service.store.known_tasks(ids))
        await asyncio.sleep(1)


def hit_by_faults(fleet: Fleet, frozen_s: float = 0) -> list[Hit]:
    """Kill, freeze and disconnect the busiest worker in turn, then restart the database."""

    def hit(what: str, worker: Worker) -> Hit:
        return Hit(what, worker.name, time.time(), fleet.clusters_of(worker))

    killed = fleet.busiest()
    hits = [hit("kill -9", killed)]
    killed.send(signal.SIGKILL)
    fleet.until_taken_over(killed)

    frozen = fleet.busiest()
    hits.append(hit("frozen", frozen))
    frozen.freeze()
    fleet.until_taken_over(frozen)
    time.sleep(max(0, hits[-1].at_s + frozen_s - time.time()))
    frozen.send(signal.SIGCONT)

    distant = fleet.busiest()
    hits.append(hit("network cut", distant))
    distant.relay.cut()
    fleet.until_taken_over(distant)
    distant.relay.repair()

    fleet.server.stop()
    fleet.server.start()
    return hits


def assert_survived(fleet: Fleet, ended: list[Task], hits: Sequence[Hit] = ()) -> None:
    """Assert that all upgrades succeeded, no finished sub-step ran again, and every fault led to a takeover."""
    entries = seen(fleet.url)
    assert [one.fail_message for one in ended if one.status is not TaskStatus.SUCCESS] == []
    assert repeated(entries) == []
    for hit in hits:
        took_s = takeovers(entries, hit)
        assert took_s, f"nobody took a cluster over: {hit}"
        print(f"{hit.what}: {len(took_s)} clusters taken over after {took_s[0]:.1f} to {took_s[-1]:.1f} s")
    print(f"clusters of each process: {sorted(shares(entries).values())}")
