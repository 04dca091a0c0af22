"""Ordering of snapshots by time, without reading the details of all of them.

A repository's listing has no times, and the engine reads one file for the details of each snapshot. But schedulers put
the date into the names. So the last names of each series, such as `nightly-*`, are read first. If their times confirm
the order of the names, the rest of the series counts as older. Otherwise, all of it must be read.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from itertools import pairwise, takewhile, zip_longest

from shardlift.model.snapshot import ObservedSnapshot, RepositoryWriter

_SAMPLE_SIZE = 20
_NUMBER = re.compile(r"[0-9]+")
_NUMBER_WIDTH = 20
_OLDEST = datetime.min.replace(tzinfo=UTC)
_NEWEST = datetime.max.replace(tzinfo=UTC)


def list_unordered_snapshots(snapshots: Iterable[ObservedSnapshot]) -> list[ObservedSnapshot]:
    """Return the snapshots whose details the order depends on. The last name of each series comes first."""
    unread = (
        [snapshot for snapshot in (series[:_SAMPLE_SIZE] if _is_in_order(series) else series) if snapshot.lacks_details]
        for series in _split_into_series(snapshots)
    )
    return [snapshot for turn in zip_longest(*unread) for snapshot in turn if snapshot is not None]


def sort_newest_first(snapshots: Iterable[ObservedSnapshot]) -> list[ObservedSnapshot]:
    """Sort by start time, which determines the documents in a snapshot.

    A snapshot without details comes at the earliest position that it can have.
    """
    timed: list[tuple[tuple[datetime, datetime], ObservedSnapshot]] = []
    for series in _split_into_series(snapshots):
        sample = _list_start_times(takewhile(lambda snapshot: not snapshot.lacks_details, series))
        latest_unread = sample[-1] if sample and _is_in_order(series) else _NEWEST
        for snapshot in series:
            started_at = latest_unread if snapshot.lacks_details else snapshot.started_at or _OLDEST
            timed.append(((started_at, snapshot.ended_at or _OLDEST), snapshot))
    return [snapshot for _, snapshot in sorted(timed, key=lambda pair: pair[0], reverse=True)]


def find_last_writer(snapshots: Sequence[ObservedSnapshot]) -> RepositoryWriter:
    """Return who has last written to a repository, given all of its snapshots."""
    if not snapshots:
        return RepositoryWriter.NOBODY
    if list_unordered_snapshots(snapshots):
        return RepositoryWriter.UNKNOWN
    ordered = sort_newest_first(snapshots)
    marked = next((snapshot for snapshot in ordered if snapshot.is_own or snapshot.foreign), None)
    if marked is not None and marked.foreign:
        return RepositoryWriter.OTHER_CLUSTER
    return RepositoryWriter.THIS_CLUSTER if ordered[0].is_own else RepositoryWriter.OTHER_TOOL


def _split_into_series(snapshots: Iterable[ObservedSnapshot]) -> list[list[ObservedSnapshot]]:
    """Group the names that are equal up to their first digit. Each group starts with its last name."""
    series = defaultdict[tuple[str, str], list[ObservedSnapshot]](list)
    for snapshot in sorted(snapshots, key=_pad_numbers, reverse=True):
        series[snapshot.repository, _NUMBER.split(snapshot.name, maxsplit=1)[0]].append(snapshot)
    return list(series.values())


def _pad_numbers(snapshot: ObservedSnapshot) -> str:
    return _NUMBER.sub(lambda number: number[0].zfill(_NUMBER_WIDTH), snapshot.name)


def _is_in_order(series: Sequence[ObservedSnapshot]) -> bool:
    return all(later >= earlier for later, earlier in pairwise(_list_start_times(series)))


def _list_start_times(snapshots: Iterable[ObservedSnapshot]) -> list[datetime]:
    return [snapshot.started_at for snapshot in snapshots if snapshot.started_at is not None]
