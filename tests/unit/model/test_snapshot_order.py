"""The order of snapshots, and the freshness of one, follow from as few details as possible."""

from datetime import UTC, datetime, timedelta

import pytest

from shardlift.model import ObservedSnapshot, SnapshotState
from shardlift.model.snapshot import RepositoryWriter
from shardlift.model.snapshot_order import find_last_writer, list_unordered_snapshots, sort_newest_first
from shardlift.model.snapshot_request import SnapshotRequest, find_expiry

START = datetime(2026, 1, 1, tzinfo=UTC)


def make_snapshot(name: str, hour: int | None = None, **marks) -> ObservedSnapshot:
    at = None if hour is None else START + timedelta(hours=hour)
    return ObservedSnapshot(name, SnapshotState.SUCCESS, None, at, at, 0, 0, repository="s3", **marks)


def read_until_ordered(hours: dict[str, int]) -> list[ObservedSnapshot]:
    """Read the details that are asked for, and return the snapshots newest first."""
    known = {name: make_snapshot(name) for name in hours}
    while unread := list_unordered_snapshots(known.values()):
        known |= {snapshot.name: make_snapshot(snapshot.name, hours[snapshot.name]) for snapshot in unread}
    return sort_newest_first(known.values())


def test_only_the_end_of_each_numbered_series_is_read() -> None:
    hours = {f"{series}-{hour}": hour for series in ("daily", "hourly") for hour in range(500)} | {"by-hand": 600}
    ordered = read_until_ordered(hours)
    assert ordered[0].name == "by-hand"
    assert sum(not snapshot.lacks_details for snapshot in ordered) == 41


def test_series_whose_names_are_not_in_time_order_is_read_completely() -> None:
    hours = {f"backup-{day:02d}.{month:02d}": 24 * (31 * month + day) for day in range(1, 29) for month in (1, 2)}
    assert [snapshot.name for snapshot in read_until_ordered(hours)] == sorted(hours, key=hours.get, reverse=True)


@pytest.mark.parametrize(
    ("marks", "writer"),
    [
        ([], RepositoryWriter.NOBODY),
        ([{"foreign": True}, {"is_own": True}], RepositoryWriter.THIS_CLUSTER),
        ([{"is_own": True}, {}], RepositoryWriter.OTHER_TOOL),
        ([{"is_own": True}, {"foreign": True}, {}], RepositoryWriter.OTHER_CLUSTER),
    ],
)
def test_latest_marked_snapshot_shows_a_foreign_writer(marks: list[dict], writer: RepositoryWriter) -> None:
    assert find_last_writer([make_snapshot(f"s-{hour}", hour, **mark) for hour, mark in enumerate(marks)]) is writer


@pytest.mark.parametrize(
    ("starts_and_durations_h", "expiry_h"),
    [([(0, 0.5)], 1), ([(0, 14)], 1), ([(0, 14), (14, 0.5)], 15), ([(0, 14), (14, 2)], 17), ([(0, 1), (24, 2)], 25)],
)
def test_age_counts_from_the_start_unless_a_repetition_was_too_slow(starts_and_durations_h, expiry_h: int) -> None:
    requests = [
        SnapshotRequest("task", "id", START + timedelta(hours=start), "name", "", duration_s=3600 * duration)
        for start, duration in starts_and_durations_h
    ]
    assert find_expiry(requests) == START + timedelta(hours=expiry_h)
