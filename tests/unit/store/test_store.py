"""Tests for the database schema, the stores, and change notifications."""

import asyncio
import stat
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import create_engine, select

from shardlift.config.settings import Settings
from shardlift.errors import BusyError, NotFoundError, UsageError
from shardlift.model import HookKind, SnapshotSettings, StepStatus, Strategy, TaskStatus, TrafficHook
from shardlift.store import postgresql
from shardlift.store.changes import Subscription, read_revisions
from shardlift.store.cluster_status import mark_cluster_available, require_idle, start_cluster_removal
from shardlift.store.database import StoreError
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import HookStore
from shardlift.store.journal import Journal
from shardlift.store.keys import hash_token
from shardlift.store.sessions import SessionOwner, SessionRow, SessionStore
from shardlift.store.snapshots import SnapshotNote, SnapshotStore
from shardlift.store.sqlite import open_database
from shardlift.store.store import Store
from shardlift.store.tables import metadata, project
from tests.support.clusters.samples import START, make_task
from tests.support.clusters.worlds import NEW, SimulationLab, make_cluster, open_lab
from tests.support.databases.postgresql import get_test_database_url


@pytest.mark.slow
@pytest.mark.databases
async def test_migrations_match_table_definitions(fast_home: Path) -> None:
    url = get_test_database_url(fast_home).replace("postgresql:", "postgresql+psycopg:")
    if not url:
        async with open_database(fast_home / "shardlift.db"):
            url = f"sqlite:///{fast_home}/shardlift.db"
    with create_engine(url).connect() as connection:
        # On SQLite, partial indexes are compared by name only, which is enough to detect a missing one.
        assert compare_metadata(MigrationContext.configure(connection), metadata) == []


@pytest.mark.slow
async def test_database_files_are_readable_only_by_owner(fast_home: Path, lab: SimulationLab) -> None:
    await lab.service.create_project("secret keeper")
    for file in await asyncio.to_thread(lambda: list(fast_home.glob("shardlift.db*"))):
        assert stat.S_IMODE(file.stat().st_mode) & 0o077 == 0, file


async def test_tokens_are_stored_as_digests(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        created = await lab.service.create_project("one")
        key = await lab.service.keys.find_by_token(created.token)
        assert key is not None
        assert (key.ak, key.project_id, key.sk) == (created.ak, created.project_id, "")
        assert await lab.service.keys.find_by_token(created.token + "x") is None
    for file in await asyncio.to_thread(lambda: list(fast_home.glob("shardlift.db*"))):
        assert created.token.encode() not in file.read_bytes()
        assert created.sk.encode() not in file.read_bytes()


@pytest.mark.databases
async def test_cluster_names_are_unique_within_project(lab: SimulationLab) -> None:
    with pytest.raises(UsageError) as raised:
        await lab.service.store.add_cluster(replace(lab.cluster, id="other"))
    assert (raised.value.field, raised.value.value) == ("name", lab.cluster.name)


@pytest.mark.slow
async def test_database_change_wakes_waiting_readers(lab: SimulationLab) -> None:
    """Changes from any process must wake a reader. A second connection pool simulates another process."""
    task = await lab.submit_upgrade(Strategy.DRAIN)
    # Use the real clock, because a timeout in virtual time would expire immediately.
    waiting = asyncio.create_task(lab.service.store.database.wait_for_change(None, 0))
    mark = await waiting
    waiting = asyncio.create_task(lab.service.store.database.wait_for_change(mark, 30))
    async with open_database(lab.service.settings.database_path) as other, other.write() as connection:
        await connection.exec_driver_sql("UPDATE task SET revision = revision + 1")
    assert await asyncio.wait_for(waiting, 10) != mark
    assert (await lab.reload_task(task)).revision == task.revision + 1


@pytest.mark.slow
@pytest.mark.parametrize("disturbance", ["empty write", "shorter wait"])
async def test_wait_times_out_despite_spurious_wakeups(disturbance: str, tmp_path: Path) -> None:
    """The runner relies on the timeout to start work that is scheduled for a specific time.

    Since Python 3.13, a waiter that times out wakes another waiter.
    """
    async with open_database(tmp_path / "shardlift.db") as database:
        mark = database.get_change_counter()
        waiting = asyncio.create_task(database.wait_for_change(mark, 0.3))
        async with asyncio.timeout(20):
            while not waiting.done():
                if disturbance == "shorter wait":
                    await database.wait_for_change(mark, 0.001)
                else:
                    async with database.write():
                        pass
        assert await waiting == mark


async def test_change_counter_always_changes_while_postgresql_is_disconnected() -> None:
    database = postgresql.connect("postgresql://nobody@127.0.0.1:1/nothing")
    assert database.get_change_counter() != database.get_change_counter()
    with pytest.raises(StoreError, match="refused") as caught:
        async with database.read() as connection:
            await connection.execute(select(project))
    assert "SHARDLIFT_DATABASE_URL" in caught.value.remedy
    await database.close()


class _FakePooledConnection:
    """A fake pooled connection that runs each statement in the next of the given server sessions."""

    def __init__(self, *sessions: int) -> None:
        self._sessions = iter(sessions)

    def execute(self, _statement: str) -> _FakePooledConnection:
        return self

    def fetchone(self) -> tuple[int]:
        return (next(self._sessions),)


def test_transaction_pooling_is_rejected() -> None:
    postgresql.require_session_pooling(_FakePooledConnection(1, 1), _FakePooledConnection(2))  # type: ignore[arg-type]
    for connection, other in (
        (_FakePooledConnection(1, 1), _FakePooledConnection(1)),
        (_FakePooledConnection(1, 3), _FakePooledConnection(2)),
    ):
        with pytest.raises(UsageError) as raised:
            postgresql.require_session_pooling(connection, other)  # type: ignore[arg-type]
        assert raised.value.field == "SHARDLIFT_DATABASE_URL"


def test_database_url_password_is_never_shown() -> None:
    with pytest.raises(UsageError) as caught:
        postgresql.build_conninfo("postgresql//me:hush@db/shardlift")
    assert "hush" not in f"{caught.value} {caught.value.remedy}"
    assert "hush" not in repr(Settings(database_url="postgresql://me:hush@db/shardlift"))


@pytest.mark.databases
async def test_waiting_clients_reload_only_changed_rows(lab: SimulationLab) -> None:
    database, created = lab.service.store.database, await lab.service.create_project("one")
    task, token = await lab.submit_upgrade(), hash_token(created.token)
    revisions = await read_revisions(
        database, [Subscription(task=task.id), Subscription(cluster=lab.cluster.id), Subscription(token=token)]
    )
    assert revisions.revisions == {task.id: task.revision}
    assert revisions.latest_tasks == {lab.cluster.id: [(task.id, task.revision)]}
    assert [revisions.is_token_valid(candidate, lab.clock.now()) for candidate in (token, "0" * 64)] == [True, False]
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    await Journal(database, lease).start_step(task.id, task.total[1], 0, lab.clock.now())
    changed = await lab.service.store.load_task(task.id)
    assert (changed,) == await lab.service.store.list_running_tasks(lab.cluster.id)
    assert [(new.node, new.order) for old, new in zip(task.steps, changed.steps, strict=True) if old is not new] == [
        (task.total[1], 0)
    ]


@pytest.mark.databases
async def test_retry_resets_sub_steps_of_all_nodes_in_batch_when_task_is_reloaded(lab: SimulationLab) -> None:
    store, task, now = lab.service.store, await lab.submit_upgrade(), lab.clock.now()
    lease = await lab.service.leases.claim(lab.cluster.id)
    assert lease is not None
    journal = Journal(store.database, lease)
    for name, status in zip(task.total, (StepStatus.SUCCESS, StepStatus.FAILED), strict=False):
        await journal.end_step(task.id, name, 0, status=status, desc="", evidence={}, at=now)
    await journal.end_task(task.id, TaskStatus.FAILED, "", now)
    await store.load_task(task.id)
    await store.request_retry(task.id)
    assert {row.status for row in (await store.load_task(task.id)).steps} == {StepStatus.WAITING}


@pytest.mark.slow
@pytest.mark.databases
async def test_session_limit_evicts_earliest_expiring_sessions(lab: SimulationLab) -> None:
    store, now = SessionStore(lab.service.store.database), lab.clock.now()
    key = await lab.service.create_project("one")
    rows = [
        SessionRow(name * 64, "session", None, 1, name, hash_token(key.token), now + timedelta(hours=at + 1), ak=key.ak)
        for at, name in enumerate("abc")
    ]
    for row in rows:
        await store.add(row, now, max_per_owner=2, max_per_link=9)
    assert [await store.find(row.token_sha256, now) for row in rows] == [None, *rows[1:]]
    assert [await store.remove(rows[1].token_sha256) for _ in range(2)] == [True, False]
    assert await store.find(rows[2].token_sha256, now + timedelta(hours=4)) is None
    wall = SessionRow("wall", "screen", None, 1, "guest of ann", "", now + timedelta(hours=1), account="ann")
    await store.add(wall, now, max_per_owner=10, max_per_link=10)
    await store.extend_expiry("wall", now + timedelta(days=2))
    await store.remove_all(["screen"], SessionOwner("", "bob"))
    assert await store.find("wall", now + timedelta(days=1)) is not None
    await store.remove_all(["screen"], SessionOwner("", "ann"))
    assert await store.find("wall", now) is None
    for at, (name, link) in enumerate((("w", "other"), ("x", "link"), ("y", "link"), ("z", "link")), 1):
        guest = replace(rows[0], token_sha256=name, kind="guest", link_sha256=link, until=now + timedelta(hours=at))
        await store.add(guest, now, max_per_owner=9, max_per_link=2)
    whose = SessionOwner(hash_token((await lab.service.keys.rotate(key.ak)).token), "")
    assert {row.token_sha256 for row in await store.list_by_kind(["guest"], whose, now)} == {"w", "y", "z"}
    await store.remove_all(["guest"], whose, "link")
    assert [row.token_sha256 for row in await store.list_by_kind(["guest"], whose, now)] == ["w"]


@pytest.mark.databases
async def test_snapshot_settings_and_notes_are_persisted(lab: SimulationLab) -> None:
    store, cluster_id, now = SnapshotStore(lab.service.store.database), lab.cluster.id, lab.clock.now()
    await store.write_settings(cluster_id, SnapshotSettings(automatic=True), now)
    await store.update_settings(cluster_id, enabled=True)
    await store.advance_schedule(cluster_id, now + timedelta(days=1))
    (schedule,) = await store.list_schedules()
    assert (schedule.cluster_id, schedule.until) == (cluster_id, now + timedelta(days=1))
    assert (schedule.settings.enabled, schedule.settings.automatic) == (True, True)
    await store.write_note(cluster_id, "old", SnapshotNote("before the upgrade"), ())
    await store.write_note(cluster_id, "new", SnapshotNote(automatic=True), ("old",))
    assert await store.load_snapshot_metadata(cluster_id) == {
        "old": SnapshotNote("before the upgrade"),
        "new": SnapshotNote(automatic=True),
    }
    await store.write_note(cluster_id, "newer", SnapshotNote(), ("new",))
    assert {*await store.load_snapshot_metadata(cluster_id)} == {"new", "newer"}


@pytest.mark.databases
async def test_traffic_hook_survives_master_key_rotation(lab: SimulationLab) -> None:
    hook = TrafficHook(HookKind.HAPROXY, socket="/run/haproxy.sock", backends=("nodes",))
    await lab.service.set_hook(lab.cluster.id, hook)
    await lab.service.keys.rotate_master_key()
    store = HookStore(lab.service.store.database, Encryption(lab.service.settings.master_key_path))
    assert await store.read(lab.cluster.id) == hook
    await lab.submit_upgrade()
    with pytest.raises(BusyError):
        await store.write(lab.cluster.id, None)


@pytest.mark.databases
async def test_only_idle_cluster_can_be_deleted(lab: SimulationLab, wording) -> None:
    database, now = lab.service.store.database, lab.clock.now()
    await require_idle(database, lab.cluster)
    await start_cluster_removal(database, lab.cluster, now)
    with pytest.raises(BusyError) as raised:
        await lab.submit_upgrade()
    assert raised.value.message == wording
    await mark_cluster_available(database, lab.cluster.id, now)
    await lab.submit_upgrade()
    with pytest.raises(BusyError):
        await start_cluster_removal(database, lab.cluster, now)
    assert await lab.service.store.list_spare_nodes(lab.cluster.id) == ()


@pytest.mark.databases
async def test_first_project_is_created_only_once(lab: SimulationLab) -> None:
    created: list[object] = []
    await lab.service.keys.create_first_project("second", created.append)
    assert (created, [name for _, name in await lab.service.store.list_projects()]) == ([], ["lab"])
    (project_id, _), *_ = await lab.service.store.list_projects()
    with pytest.raises(NotFoundError, match="'css'"):
        await lab.service.agencies.delete(project_id, "css")
    assert (await lab.service.audit.verify()).problem == ""


@pytest.mark.slow
async def test_database_file_shrinks_after_deleting_cluster(fast_home: Path) -> None:
    file, cluster = fast_home / "shardlift.db", make_cluster("p" * 32, 20, ("a",))
    async with open_database(file) as database:
        store = Store(database)
        await store.add_project(cluster.project_id, "one", START)
        await store.add_cluster(cluster)
        for _ in range(25):
            await store.add_task(make_task(cluster, NEW, status=TaskStatus.SUCCESS, ended_at=START))
    full = file.stat().st_size
    async with open_database(file) as database:
        await Store(database).remove_cluster(cluster.id)
    assert file.stat().st_size < full / 4


async def test_writers_in_one_process_run_in_fifo_order(fast_home: Path) -> None:
    order: list[int] = []
    async with open_database(fast_home / "shardlift.db") as database:

        async def write(number: int) -> None:
            async with database.write():
                order.append(number)
                await asyncio.sleep(0.002)

        await asyncio.gather(*map(write, range(30)))
    assert order == list(range(30))
