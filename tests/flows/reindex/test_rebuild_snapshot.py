"""A round of rebuilds deletes no index before a fresh snapshot has it."""

from itertools import count

import pytest

from shardlift.errors import EngineError, RefusedError
from shardlift.model import SnapshotState
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.worlds import NEW, OLD
from tests.support.tasks.slow_snapshots import HOUR_S, fail_snapshots, slow_down_snapshots

VIRTUAL_TIME = True
ORIGINALS = {"index-0", "index-1"}


@pytest.fixture(autouse=True)
def old_indices(lab) -> None:
    for index in lab.world.indices.values():
        index.created_on = make_sim_image("1.3.20").version


async def test_failed_snapshot_keeps_the_originals(lab) -> None:
    fail_snapshots(lab)
    await lab.service.reindexing.start(lab.cluster, NEW)
    await lab.advance_jobs()
    assert lab.world.indices.keys() == ORIGINALS


@pytest.mark.slow
async def test_one_snapshot_covers_all_originals(lab) -> None:
    await lab.service.reindexing.start(lab.cluster, NEW)
    await lab.advance_jobs()
    (snapshot,) = lab.world.snapshots.values()
    assert ({*snapshot.indices}, snapshot.state) == (ORIGINALS, SnapshotState.SUCCESS)
    assert snapshot.can_restore_into(OLD.version)
    assert lab.world.indices.keys().isdisjoint(ORIGINALS)


@pytest.mark.long
@pytest.mark.slow
async def test_snapshot_that_is_too_old_at_its_end_is_followed_by_one_more(lab) -> None:
    slow_down_snapshots(lab, 1.1 * HOUR_S)
    await lab.service.reindexing.start(lab.cluster, NEW)
    await lab.advance_jobs()
    assert len(lab.world.snapshots) == 2


@pytest.mark.slow
async def test_rebuild_without_a_repository_needs_the_waiver(lab) -> None:
    lab.world.repository_read_only = True
    with pytest.raises(RefusedError) as refused:
        await lab.service.reindexing.start(lab.cluster, NEW)
    assert "--no-snapshot" in refused.value.remedy
    await lab.service.reindexing.start(lab.cluster, NEW, snapshot=False)
    await lab.advance_jobs()
    assert lab.world.indices.keys().isdisjoint(ORIGINALS)


@pytest.mark.slow
async def test_lost_polls_do_not_end_a_long_snapshot(lab) -> None:
    slow_down_snapshots(lab, 0.5 * HOUR_S)
    polls = count(1)

    def lose_some_polls(_when: str, call: str, _where: str) -> None:
        if call == "snapshot_runs" and next(polls) % 50 == 0:
            raise EngineError("no node could answer")

    lab.interceptor.read_fault = lose_some_polls
    await lab.service.reindexing.start(lab.cluster, NEW)
    await lab.advance_jobs()
    assert next(polls) > 150, "several polls were lost"
    assert lab.world.indices.keys().isdisjoint(ORIGINALS)
