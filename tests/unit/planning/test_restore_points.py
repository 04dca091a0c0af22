"""The ways back of an upgrade follow what the repository holds now."""

from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.model import ObservedSnapshot, SnapshotState, TaskStatus
from shardlift.model.plan import PriorSnapshots
from shardlift.planning.restore_points import find_restore_point
from tests.support.clusters.summaries import STEPS, make_cluster_state

TASK = make_cluster_state(3 * STEPS, status=TaskStatus.SUCCESS).task
TASK = replace(TASK, ended_at=TASK.created_at + timedelta(hours=1))


def make_snapshot(name: str, minutes: int, indices=("a", "b"), **changes) -> ObservedSnapshot:
    """Return a snapshot that has ended this many minutes after the task was created."""
    at = TASK.created_at + timedelta(minutes=minutes)
    return replace(ObservedSnapshot(name, SnapshotState.SUCCESS, indices, at, at, 1, 0, "2.19.4"), **changes)


def find_point(recorded: PriorSnapshots, *snapshots: ObservedSnapshot):
    task = replace(TASK, plan=replace(TASK.plan, backup=recorded))
    return find_restore_point(task, {snapshot.name: snapshot for snapshot in snapshots})


NIGHTLY, RECORDED = make_snapshot("nightly", -60), PriorSnapshots(("nightly",))


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (make_snapshot("canary", 5), ("canary",)),
        (make_snapshot("canary", 5, ("a",)), ("canary", "nightly")),
        (make_snapshot("canary", 5, required_version="3.4.0"), ("nightly",)),
        (make_snapshot("canary", 5, state=SnapshotState.PARTIAL), ("nightly",)),
        (make_snapshot("afterward", 90), ("nightly",)),
    ],
    ids=["complete", "of one index", "with new files", "partial", "after the upgrade"],
)
def test_later_snapshot_counts_only_as_far_as_the_old_version_can_restore_it(later, expected) -> None:
    assert find_point(RECORDED, NIGHTLY, later).snapshots == expected


@pytest.mark.parametrize("listed", [(), (replace(NIGHTLY, unsafe=True),)], ids=["deleted", "unsafe"])
def test_recorded_snapshot_can_be_lost(listed) -> None:
    point = find_point(RECORDED, *listed)
    assert (point.snapshots, point.lost) == ((), ("nightly",))


@pytest.mark.parametrize(("indices", "missing"), [(("a", "b"), 0), (("a",), 1)])
def test_snapshot_during_the_canary_covers_the_indices_that_had_none(indices, missing: int) -> None:
    recorded = PriorSnapshots((), missing=2, missing_sample=("a", "b"))
    assert find_point(recorded, make_snapshot("canary", 5, indices)).missing == missing
