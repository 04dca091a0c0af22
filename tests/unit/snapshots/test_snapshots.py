"""Tests for taking snapshots, including the schedule and expiry of automatic snapshots."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from shardlift.errors import BusyError, EngineError, RefusedError
from shardlift.model import Cluster, IndexBody, SnapshotSettings, SnapshotState
from shardlift.model.backups import REPOSITORY
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.snapshots import register_repository
from shardlift.snapshots.service import SnapshotService
from shardlift.store.snapshots import SnapshotStore
from shardlift.timing.clock import Clock
from tests.support.clusters.worlds import NEW, SimulationLab, open_lab

VIRTUAL_TIME = True
NIGHTLY = SnapshotSettings(enabled=True, automatic=True, prefix="nightly", period="02:00 GMT+08:00", keep_days=3)


@pytest.mark.parametrize(
    ("frequency", "now", "due"),
    [
        ("DAY", "2026-01-07T17:59:59", "2026-01-06T18:00:00"),
        ("DAY", "2026-01-07T18:00:00", "2026-01-07T18:00:00"),
        ("THU", "2026-01-07T18:00:00", "2026-01-07T18:00:00"),  # Thursday in GMT+8, but Wednesday in UTC
        ("WED", "2026-01-07T18:00:00", "2026-01-06T18:00:00"),
        ("SUN", "2026-01-07T18:00:00", "2026-01-03T18:00:00"),
    ],
)
def test_snapshot_due_time_follows_schedule(frequency: str, now: str, due: str) -> None:
    at = datetime.fromisoformat(now).replace(tzinfo=UTC)
    due_time = replace(NIGHTLY, frequency=frequency).get_last_due_time(at)
    assert due_time == datetime.fromisoformat(due).replace(tzinfo=UTC)


class OffsetClock(Clock):
    """A clock whose wall time a test can move forward."""

    def __init__(self, inner: Clock) -> None:
        self._inner = inner
        self.ahead = timedelta()

    def now(self) -> datetime:
        return self._inner.now() + self.ahead

    def elapsed_s(self) -> float:
        return self._inner.elapsed_s()

    async def sleep(self, seconds: float) -> None:
        await self._inner.sleep(seconds)


class SnapshotHarness:
    """A snapshot service with its own adjustable clock."""

    def __init__(self, lab: SimulationLab) -> None:
        self.lab = lab
        self.calendar = OffsetClock(lab.clock)
        lab.world.clock = self.calendar
        service = lab.service
        self.snapshots = SnapshotService(
            SnapshotStore(service.store.database),
            service.snapshots._objects,
            service.store,
            service.backend,
            self.calendar,
            leases=service.leases,
        )

    async def load_cluster(self) -> Cluster:
        return await self.lab.service.load_cluster(self.lab.cluster.id)

    async def advance_days(self, days: float) -> None:
        """Advance the clock, start any snapshots that are due, and wait for them to finish."""
        self.calendar.ahead += timedelta(days=days)
        await self.snapshots.take_due_snapshots()
        await self.lab.clock.sleep(600)

    async def list_names(self) -> list[str]:
        return [snapshot.observed.name for snapshot in await self.snapshots.list(await self.load_cluster())]


@pytest.mark.slow
async def test_automatic_snapshots_are_taken_once_and_expire(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        harness = SnapshotHarness(lab)
        await harness.snapshots.create(await harness.load_cluster(), "by-hand")
        await lab.clock.sleep(600)
        await harness.snapshots.configure(await harness.load_cluster(), NIGHTLY)
        await harness.advance_days(0)
        assert await harness.list_names() == ["by-hand"], "the schedule starts now"
        for _ in range(3):
            await harness.advance_days(1)
            await harness.advance_days(0)
        taken = await harness.list_names()
        assert len(taken) == 4
        assert all(name.startswith("nightly-") for name in taken[:3])
        await harness.advance_days(1)
        remaining = await harness.list_names()
        assert len(remaining) == 4, "there is a new snapshot, and the first one has expired"
        assert set(taken) - set(remaining) == {taken[2]}
        assert "by-hand" in remaining
        off = replace(NIGHTLY, automatic=False)
        await harness.snapshots.configure(await harness.load_cluster(), off, delete_automatic=True)
        await harness.advance_days(5)
        assert await harness.list_names() == ["by-hand"]


async def test_newest_successful_snapshot_never_expires(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        harness = SnapshotHarness(lab)
        await harness.snapshots.configure(await harness.load_cluster(), NIGHTLY)
        await harness.advance_days(1)
        (good,) = await harness.list_names()
        await harness.advance_days(30)
        assert good in await harness.list_names()


@pytest.mark.parametrize(
    "setting", ["index.store.snapshot.snapshot_name", "index.searchable_snapshot.snapshot_id.name"]
)
async def test_mounted_snapshot_is_never_deleted(fast_home: Path, setting: str, wording) -> None:
    async with open_lab(fast_home) as lab:
        harness = SnapshotHarness(lab)
        await harness.snapshots.configure(await harness.load_cluster(), NIGHTLY)
        await harness.advance_days(1)
        await harness.advance_days(1)
        newer, needed = await harness.list_names()
        lab.world.indices["index-0"].settings[setting] = needed
        with pytest.raises(RefusedError) as raised:
            await harness.snapshots.delete(await harness.load_cluster(), needed)
        assert all(name in raised.value.message for name in (needed, "index-0"))
        assert raised.value.message == wording
        with pytest.raises(RefusedError) as raised:
            await harness.snapshots.configure(await harness.load_cluster(), SnapshotSettings(), delete_automatic=True)
        assert raised.value.message == wording
        assert await harness.list_names() == [newer, needed], "no snapshot was deleted"
        await harness.advance_days(30)
        await harness.advance_days(1)
        assert {needed, newer}.intersection(await harness.list_names()) == {needed}


async def test_recreated_index_is_not_covered_by_earlier_snapshot(fast_home: Path, wording) -> None:
    async with open_lab(fast_home) as lab:
        engine = SimEngine(lab.world)
        await lab.service.snapshots.create(lab.cluster, "by-hand")
        await lab.clock.sleep(600)
        await engine.indices.delete("index-0")
        await engine.indices.create(IndexBody("index-0", {"index.number_of_shards": "1"}))
        report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, backup_check=True))
        (finding,) = [candidate for candidate in report.blocking if candidate.rule == "indices_backed_up"]
        assert finding.subject == "index-0"
        assert finding.evidence == wording


async def test_automatic_snapshot_waits_for_running_task(fast_home: Path, wording) -> None:
    async with open_lab(fast_home) as lab:
        harness = SnapshotHarness(lab)
        await harness.snapshots.configure(await harness.load_cluster(), NIGHTLY)
        task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id))
        with capture_logs() as logs:
            await harness.advance_days(1)
            await harness.advance_days(0)
        assert await harness.list_names() == []
        (late,) = [line for line in logs if line["log_level"] == "warning"]
        assert "UPGRADING" in late["error"], "a task can wait for days"
        assert late["event"] == wording
        await lab.service.abort(task.id)
        await lab.run_tasks()
        await harness.advance_days(0)
        assert len(await harness.list_names()) == 1


async def test_missing_path_repo_error_has_remedy(fast_home: Path, wording) -> None:
    """Clusters created by an older release have no snapshot directory. The error explains what to add and where."""

    def reject_repository(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "add_repository", REPOSITORY):
            raise EngineError("location [/x] doesn't match any of the locations specified by path.repo")

    async with open_lab(fast_home) as lab:
        lab.fault = reject_repository
        with pytest.raises(RefusedError) as caught:
            await lab.service.snapshots.create(lab.cluster, "by-hand")
        assert caught.value.message.endswith(lab.world.repository_location)
        assert caught.value.message == wording
        assert f"`shardlift restart {lab.cluster.name}`" in (caught.value.remedy or "")
        assert await lab.service.snapshots.list(lab.cluster) == ()


async def test_repository_that_the_operator_has_registered_is_kept(fast_home: Path) -> None:
    calls = []
    async with open_lab(fast_home) as lab:
        register_repository(lab.world, REPOSITORY, {"type": "fs", "settings": {"location": "elsewhere"}})
        lab.fault = lambda _when, what, _where: calls.append(what)
        await lab.service.snapshots.create(lab.cluster, "by-hand")
    assert "add_repository" not in calls


async def test_snapshot_includes_closed_indices(fast_home: Path) -> None:
    """If snapshots skipped closed indices, a cluster with one could never pass the backup check."""
    async with open_lab(fast_home) as lab:
        next(iter(lab.world.indices.values())).closed = True
        await lab.service.snapshots.create(lab.cluster, "by-hand")
        await lab.clock.sleep(600)
        request = UpgradeRequest(lab.cluster.id, NEW.id, backup_check=True)
        report = await lab.service.check(request)
        assert "indices_backed_up" not in {finding.rule for finding in report.findings}


async def test_partial_snapshot_does_not_count_as_backup(fast_home: Path, wording) -> None:
    async with open_lab(fast_home, replicas=0) as lab:
        await lab.service.snapshots.create(lab.cluster, "by-hand")
        lab.world.kill_node(lab.cluster.nodes[0].name)
        await lab.clock.sleep(600)
        (snapshot,) = await lab.service.snapshots.list(lab.cluster)
        assert snapshot.observed.state is SnapshotState.PARTIAL
        assert snapshot.observed.failed_shards > 0
        engine = SimEngine(lab.world)
        observation = await engine.observe()
        assert observation.snapshotted_indices == frozenset()
        assert observation.backups == {}
        assert sorted(set(observation.unusable_backups.values())) == wording
        await engine.delete_snapshot(REPOSITORY, "by-hand")
        assert (await engine.observe()).unusable_backups == {}


async def test_snapshot_is_marked_automatic_even_if_response_is_lost(fast_home: Path) -> None:
    """A snapshot that is not marked as automatic would never expire."""
    lost: list[str] = []

    def drop_first_response(when: str, what: str, where: str) -> None:
        if (when, what) == ("after", "take_snapshot") and not lost:
            lost.append(where)
            raise EngineError("the cluster did not answer in time")

    async with open_lab(fast_home) as lab:
        harness = SnapshotHarness(lab)
        await harness.snapshots.configure(await harness.load_cluster(), NIGHTLY)
        lab.fault = drop_first_response
        await harness.advance_days(1)
        await harness.advance_days(0)
        (snapshot,) = await harness.snapshots.list(await harness.load_cluster())
        assert lost
        assert snapshot.automatic


async def test_snapshot_is_refused_if_task_starts_while_waiting_for_lease(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        async with lab.service.leases.hold(lab.cluster.id):
            creating = asyncio.create_task(lab.service.snapshots.create(lab.cluster, "by-hand"))
            await asyncio.sleep(1)
            await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id))
        with pytest.raises(BusyError) as raised:
            await creating
        assert "UPGRADING" in raised.value.message
        assert await lab.service.snapshots.list(lab.cluster) == ()
