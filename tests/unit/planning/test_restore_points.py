"""The ways back of an upgrade follow its history, and what the repositories hold now."""

from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.model import ObservedSnapshot, SnapshotState, TaskStatus, Version
from shardlift.model.backups import IndexLifetime
from shardlift.model.plan import PriorSnapshots
from shardlift.model.reindexing import RebuildResult
from shardlift.model.snapshot import Restore
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.snapshot_request import SnapshotRequest
from shardlift.model.upgrade_periods import UpgradePeriod
from shardlift.planning.restore_points import SnapshotInventory, UpgradeHistory, find_ways_back
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.summaries import STEPS, make_cluster_state

TASK = make_cluster_state(3 * STEPS, status=TaskStatus.SUCCESS).task
START = TASK.created_at
TASK = replace(TASK, ended_at=START + timedelta(hours=1), plan=replace(TASK.plan, backup=PriorSnapshots(("nightly",))))
OLD, NEW = Version(2, 19, 4), Version(3, 4, 0)
PERIOD = UpgradePeriod(OLD, NEW, 3, START + timedelta(minutes=10), TASK.ended_at)


def get_time_s(minutes: float) -> float:
    return (START + timedelta(minutes=minutes)).timestamp()


def make_snapshot(name: str, minutes: int, indices=("a", "b"), **changes) -> ObservedSnapshot:
    """Return a snapshot from this many minutes after the task was created."""
    at = START + timedelta(minutes=minutes)
    snapshot = ObservedSnapshot(name, SnapshotState.SUCCESS, indices, at, at, 1, 0, str(OLD), name, repository="own")
    return replace(snapshot, **changes)


def find_ways(*snapshots, indices=("a", "b"), tasks=(TASK,), rebuilds=(), requests=(), period=PERIOD, **more):
    if not isinstance(indices, dict):
        indices = dict.fromkeys(indices, IndexLifetime(get_time_s(-1000)))
    inventory = SnapshotInventory(indices, snapshots, SnapshotMarks(periods=(period,)), **more)
    return find_ways_back(UpgradeHistory(tasks, rebuilds, requests, targets={TASK.image_id: NEW}), inventory)


NIGHTLY = make_snapshot("nightly", -60)


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (make_snapshot("canary", 5), ("canary",)),
        (make_snapshot("by-hand", -30, repository="other"), ("by-hand",)),
        (make_snapshot("canary", 5, ("a",)), ("canary", "nightly")),
        (make_snapshot("mixed", 20), ("nightly",)),
        (make_snapshot("canary", 5, state=SnapshotState.PARTIAL), ("nightly",)),
        (make_snapshot("canary", 5, foreign=True), ("nightly",)),
        (make_snapshot("afterward", 90), ("nightly",)),
    ],
    ids=["complete", "by anyone", "of one index", "with new files", "partial", "foreign", "after the upgrade"],
)
def test_later_snapshot_counts_only_as_far_as_the_old_version_can_restore_it(later, expected) -> None:
    (point,) = find_ways(NIGHTLY, later).points
    assert (point.snapshots, point.missing) == (expected, ())


@pytest.mark.parametrize("listed", [(), (replace(NIGHTLY, unsafe=True),)], ids=["deleted", "unsafe"])
def test_recorded_snapshot_can_be_lost(listed) -> None:
    (point,) = find_ways(*listed).points
    assert (point.snapshots, point.lost) == ((), ("nightly",))


def test_coverage_counts_every_index() -> None:
    names = [f"index-{number}" for number in range(1000)]
    (point,) = find_ways(make_snapshot("canary", 5, tuple(names[::2])), indices=names).points
    assert set(point.missing) == set(names[1::2])


OLD_INDEX = IndexLifetime(get_time_s(-1000))


def restore_at(minutes: int) -> IndexLifetime:
    return replace(OLD_INDEX, restore=Restore(START + timedelta(minutes=minutes), "own", "weekly", "a"))


@pytest.mark.parametrize(
    ("index", "missing", "newer"),
    [
        (IndexLifetime(get_time_s(-61)), ("new",), ()),
        (IndexLifetime(), ("new",), ()),
        (IndexLifetime(get_time_s(5)), (), ("new",)),
        (IndexLifetime(get_time_s(15)), (), ()),
        (restore_at(-61), ("new",), ()),
        (restore_at(5), (), ("new",)),
        (restore_at(90), (), ()),
    ],
    ids=["older", "unknown", "rollover", "after the upgrade", "restored before", "restored after", "restored today"],
)
def test_index_is_missing_only_if_it_is_older_than_the_snapshot(index, missing, newer) -> None:
    (point,) = find_ways(NIGHTLY, indices={"a": OLD_INDEX, "new": index}).points
    assert (point.missing, point.newer) == (missing, newer)


def test_index_that_was_replaced_after_the_upgrade_keeps_its_way_back() -> None:
    (point,) = find_ways(NIGHTLY, indices={"a": restore_at(90), "b": restore_at(90)}).points
    assert (point.snapshots, point.missing) == (("nightly",), ())


@pytest.mark.parametrize(
    ("is_own", "is_renamed", "missing"), [(True, True, ()), (False, True, ("copy",)), (True, False, ("copy",))]
)
def test_renamed_copy_is_newer_than_a_snapshot_that_had_all_indices(is_own, is_renamed, missing) -> None:
    requests = [SnapshotRequest(TASK.id, "1", START, "nightly", "", uuid="nightly")] * is_own
    indices = {"a": OLD_INDEX, "copy": replace(OLD_INDEX, is_renamed=is_renamed)}
    assert find_ways(NIGHTLY, indices=indices, requests=requests).points[0].missing == missing


@pytest.mark.parametrize(("saved", "missing"), [(("a", "b"), ()), (("b",), ("rebuilt-2-a",))])
def test_rebuilt_index_is_a_later_write_only_if_the_snapshot_has_its_original(saved, missing) -> None:
    indices = {"rebuilt-2-a": IndexLifetime(get_time_s(-10)), "b": OLD_INDEX}
    (point,) = find_ways(make_snapshot("by-hand", -60, saved), indices=indices).points
    assert point.missing == missing


@pytest.mark.parametrize(
    ("old", "new", "reported"),
    [("2.19.4", "3.4.0", "2.19.4"), ("8.18.0", "9.0.0", "8.17.5-9.0.0")],
    ids=["release", "range"],
)
def test_rebuild_keeps_its_version_after_a_later_upgrade(old: str, new: str, reported: str) -> None:
    period = replace(PERIOD, old=Version.parse(old), new=Version.parse(new))
    node = make_observed_node("node-a", new)
    snapshot = make_snapshot("first", -20, ("a",), version=reported)
    inventory = SnapshotInventory(
        {"rebuilt-a": IndexLifetime(get_time_s(-10))}, [snapshot], SnapshotMarks(periods=(period,), nodes=[node])
    )
    history = UpgradeHistory(rebuilds=[RebuildResult("a", "rebuilt-a", created_at_s=get_time_s(-1000))])
    assert [point.version for point in find_ways_back(history, inventory).points] == [period.old]


@pytest.mark.parametrize(("taken_by", "named"), [("2.11.0", "2.19.4"), ("1.3.20", "1.3.20"), ("7.10.2", "7.10.2")])
def test_way_back_names_the_major_version_that_took_its_snapshot(taken_by: str, named: str) -> None:
    assert str(find_ways(replace(NIGHTLY, version=taken_by)).points[0].version) == named


def test_way_back_remains_when_its_indices_have_been_lost() -> None:
    assert find_ways(NIGHTLY, indices=()).points[0].snapshots == ("nightly",)


def test_coverage_is_unknown_until_the_snapshots_that_could_matter_are_read() -> None:
    unread = make_snapshot("weekly", -600, None)
    ways = find_ways(make_snapshot("nightly", -60, ("a",)), unread)
    assert ways.points[0].missing is None
    assert [snapshot.name for snapshot in ways.needs.unread] == ["weekly"]


def test_older_snapshots_are_not_read_once_all_indices_are_covered() -> None:
    assert not find_ways(NIGHTLY, make_snapshot("weekly", -600, None)).needs.unread


def test_unreadable_repository_does_not_make_a_snapshot_lost() -> None:
    (point,) = find_ways(is_complete=False).points
    assert (point.snapshots, point.lost, point.is_verified) == (("nightly",), (), False)


def test_repeated_upgrade_returns_to_the_snapshot_from_before_its_first_attempt() -> None:
    aborted = replace(TASK, id="first", status=TaskStatus.PARTIAL_FAILED, ended_at=START + timedelta(minutes=20))
    repeated = replace(TASK, created_at=START + timedelta(minutes=30))
    (point,) = find_ways(NIGHTLY, make_snapshot("second-attempt", 31), tasks=(aborted, repeated)).points
    assert (point.version, point.snapshots) == (OLD, ("nightly",))


def test_node_that_runs_the_target_already_does_not_make_it_the_old_version() -> None:
    (first,), *others = TASK.plan.batches
    task = replace(TASK, plan=replace(TASK.plan, batches=((replace(first, from_version=str(NEW)),), *others)))
    assert [point.version for point in find_ways(NIGHTLY, tasks=(task,)).points] == [OLD]


@pytest.mark.parametrize("copy", ["rebuilt-a", "a"], ids=["renamed", "in place"])
def test_original_of_a_rebuilt_index_has_its_own_way_back(copy: str) -> None:
    rebuilds = [RebuildResult("a", copy, created_at_s=get_time_s(-1000))]
    snapshots = make_snapshot("first", -20, ("a",)), make_snapshot("nightly", 1, (copy,))
    points = find_ways(*snapshots, indices={copy: IndexLifetime(get_time_s(-10))}, rebuilds=rebuilds).points
    assert [(point.snapshots, point.is_before_rebuild) for point in points] == [
        (("first",), True),
        (("nightly",), False),
    ]


def test_hop_before_a_rebuild_needs_the_original_name() -> None:
    rebuilds = [RebuildResult("a", "rebuilt-a", created_at_s=get_time_s(-1000))]
    indices = {"rebuilt-a": IndexLifetime(get_time_s(70)), "b": IndexLifetime(get_time_s(-1000))}
    point = find_ways(make_snapshot("nightly", -60, ("b",)), indices=indices, rebuilds=rebuilds).points[0]
    assert point.missing == ("a",)
