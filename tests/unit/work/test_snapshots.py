"""Tests for taking snapshots, including the schedule and expiry of automatic snapshots."""

from __future__ import annotations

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
from shardlift.store.snapshots import SnapshotStore
from shardlift.system.clock import Clock
from shardlift.work.snapshots import Snapshots
from tests.support.clusters.worlds import NEW, Lab, open_lab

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
def test_when_a_snapshot_is_due(frequency: str, now: str, due: str) -> None:
    at = datetime.fromisoformat(now).replace(tzinfo=UTC)
    found = replace(NIGHTLY, frequency=frequency).last_due(at)
    assert found == datetime.fromisoformat(due).replace(tzinfo=UTC)


class Calendar(Clock):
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


class Nights:
    """A snapshot service with its own adjustable clock."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.calendar = Calendar(lab.clock)
        lab.world.clock = self.calendar
        service = lab.service
        self.snapshots = Snapshots(
            SnapshotStore(service.store.database),
            service.snapshots._objects,
            service.store,
            service.backend,
            self.calendar,
            held=service.leases.held,
        )

    async def cluster(self) -> Cluster:
        return await self.lab.service.cluster(self.lab.cluster.id)

    async def pass_days(self, days: float) -> None:
        """Advance the clock, start any snapshots that are due, and wait for them to finish."""
        self.calendar.ahead += timedelta(days=days)
        await self.snapshots.take_due()
        await self.lab.clock.sleep(600)

    async def names(self) -> list[str]:
        return [one.seen.name for one in await self.snapshots.list(await self.cluster())]


async def test_automatic_snapshots_are_taken_once_and_expire(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        nights = Nights(lab)
        await nights.snapshots.create(await nights.cluster(), "by-hand")
        await lab.clock.sleep(600)
        await nights.snapshots.configure(await nights.cluster(), NIGHTLY)
        await nights.pass_days(0)
        assert await nights.names() == ["by-hand"], "the schedule counts from now on"
        for _ in range(3):
            await nights.pass_days(1)
            await nights.pass_days(0)
        taken = await nights.names()
        assert len(taken) == 4
        assert all(name.startswith("nightly-") for name in taken[:3])
        await nights.pass_days(1)
        left = await nights.names()
        assert len(left) == 4, "there is a new snapshot, and the first one has expired"
        assert set(taken) - set(left) == {taken[2]}
        assert "by-hand" in left
        off = replace(NIGHTLY, automatic=False)
        await nights.snapshots.configure(await nights.cluster(), off, delete_automatic=True)
        await nights.pass_days(5)
        assert await nights.names() == ["by-hand"]


async def test_the_newest_good_snapshot_never_expires(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        nights = Nights(lab)
        await nights.snapshots.configure(await nights.cluster(), NIGHTLY)
        await nights.pass_days(1)
        (good,) = await nights.names()
        await nights.pass_days(30)
        assert good in await nights.names()


@pytest.mark.parametrize(
    "setting", ["index.store.snapshot.snapshot_name", "index.searchable_snapshot.snapshot_id.name"]
)
async def test_a_snapshot_stays_while_an_index_is_mounted_from_it(fast_home: Path, setting: str) -> None:
    async with open_lab(fast_home) as lab:
        nights = Nights(lab)
        await nights.snapshots.configure(await nights.cluster(), NIGHTLY)
        await nights.pass_days(1)
        await nights.pass_days(1)
        newer, needed = await nights.names()
        lab.world.indices["index-0"].settings[setting] = needed
        with pytest.raises(RefusedError, match="mounted from it: index-0"):
            await nights.snapshots.delete(await nights.cluster(), needed)
        with pytest.raises(RefusedError, match="mounted from it: index-0"):
            await nights.snapshots.configure(await nights.cluster(), SnapshotSettings(), delete_automatic=True)
        assert await nights.names() == [newer, needed], "nothing is half done"
        await nights.pass_days(30)
        await nights.pass_days(1)
        assert {needed, newer}.intersection(await nights.names()) == {needed}


async def test_an_index_that_was_created_anew_is_in_no_earlier_snapshot(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        engine = SimEngine(lab.world)
        await lab.service.snapshots.create(lab.cluster, "by-hand")
        await lab.clock.sleep(600)
        await engine.indices.delete("index-0")
        await engine.indices.create(IndexBody("index-0", {"index.number_of_shards": "1"}))
        report = await lab.service.check(UpgradeRequest(lab.cluster.id, NEW.id, backup_check=True))
        (found,) = [one for one in report.blocking if one.rule == "indices_backed_up"]
        assert (found.subject, "by-hand was taken before index-0 was created" in found.evidence) == ("index-0", True)


async def test_an_automatic_snapshot_waits_for_a_task(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        nights = Nights(lab)
        await nights.snapshots.configure(await nights.cluster(), NIGHTLY)
        task = await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id))
        with capture_logs() as logs:
            await nights.pass_days(1)
            await nights.pass_days(0)
        assert await nights.names() == []
        (late,) = [line for line in logs if line["event"] == "automatic snapshot is late"]
        assert "is busy" in late["error"], "a task can wait for days"
        await lab.service.abort(task.id)
        await lab.drive()
        await nights.pass_days(0)
        assert len(await nights.names()) == 1


async def test_nodes_without_a_folder_for_snapshots(fast_home: Path) -> None:
    """Clusters created by an older release have no snapshot directory. The error explains what to add and where."""

    def refuse(when: str, what: str, where: str) -> None:
        if (when, what, where) == ("before", "add_repository", REPOSITORY):
            raise EngineError("location [/x] doesn't match any of the locations specified by path.repo")

    async with open_lab(fast_home) as lab:
        lab.fault = refuse
        with pytest.raises(RefusedError, match=r"path.repo does not include /simulated") as caught:
            await lab.service.snapshots.create(lab.cluster, "by-hand")
        assert f"`shardlift restart {lab.cluster.name}`" in (caught.value.remedy or "")
        assert await lab.service.snapshots.list(lab.cluster) == ()


async def test_a_closed_index_is_backed_up_too(fast_home: Path) -> None:
    """If snapshots skipped closed indices, a cluster with one could never pass the backup check."""
    async with open_lab(fast_home) as lab:
        next(iter(lab.world.indices.values())).closed = True
        await lab.service.snapshots.create(lab.cluster, "by-hand")
        await lab.clock.sleep(600)
        asked = UpgradeRequest(lab.cluster.id, NEW.id, backup_check=True)
        report = await lab.service.check(asked)
        assert "indices_backed_up" not in {finding.rule for finding in report.findings}


async def test_a_snapshot_without_a_primary_is_partial_and_backs_up_nothing(fast_home: Path) -> None:
    async with open_lab(fast_home, replicas=0) as lab:
        await lab.service.snapshots.create(lab.cluster, "by-hand")
        lab.world.kill_node(lab.cluster.nodes[0].name)
        await lab.clock.sleep(600)
        (taken,) = await lab.service.snapshots.list(lab.cluster)
        assert taken.seen.state is SnapshotState.PARTIAL
        assert taken.seen.failed_shards > 0
        engine = SimEngine(lab.world)
        seen = await engine.observe()
        assert seen.snapshotted == frozenset()
        assert (seen.backups, set(seen.uncounted.values())) == ({}, {"by-hand is PARTIAL"})
        await engine.delete_snapshot(REPOSITORY, "by-hand")
        assert (await engine.observe()).uncounted == {}


async def test_a_snapshot_whose_answer_was_lost_is_still_automatic(fast_home: Path) -> None:
    """A snapshot that is not marked as automatic would never expire."""
    lost: list[str] = []

    def lose_once(when: str, what: str, where: str) -> None:
        if (when, what) == ("after", "take_snapshot") and not lost:
            lost.append(where)
            raise EngineError("the cluster did not answer in time")

    async with open_lab(fast_home) as lab:
        nights = Nights(lab)
        await nights.snapshots.configure(await nights.cluster(), NIGHTLY)
        lab.fault = lose_once
        await nights.pass_days(1)
        await nights.pass_days(0)
        (taken,) = await nights.snapshots.list(await nights.cluster())
        assert lost
        assert taken.automatic


async def test_no_snapshot_begins_if_a_task_began_while_it_waited_for_the_lease(fast_home: Path) -> None:
    async with open_lab(fast_home) as lab:
        async with lab.service.leases.held(lab.cluster.id):
            creating = asyncio.create_task(lab.service.snapshots.create(lab.cluster, "by-hand"))
            await asyncio.sleep(1)
            await lab.service.upgrade(UpgradeRequest(lab.cluster.id, NEW.id))
        with pytest.raises(BusyError, match="is busy"):
            await creating
        assert await lab.service.snapshots.list(lab.cluster) == ()
