"""Tests for the snapshot coverage that a check reports."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from shardlift.model import BackupSeen
from shardlift.planning.snapshots import last_snapshots
from shardlift.summary.way_back import from_snapshot
from tests.support.clusters.observations import index, rule_input

NOW = datetime(2026, 1, 5, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("held", "words"),
    [
        (None, "Unknown: It requires a snapshot, and Shardlift could not list them"),
        (set(), "No snapshot: The upgrade cannot be undone"),
        ({"b"}, "Incomplete: 1 of 2 indices is not in any snapshot: a"),
        (
            {"a", "b"},
            "Every index is in a snapshot, up to 3 days old: Restore it into a new cluster; later writes are lost",
        ),
    ],
)
def test_it_names_what_is_missing_or_old(held: set[str] | None, words: str) -> None:
    backups = {
        name: BackupSeen(f"daily-{name}", NOW - timedelta(days=days)) for name, days in (("a", 1), ("b", 3), ("c", 9))
    }
    seen = rule_input(
        indices=(index("a"), index("b")), snapshotted=None if held is None else frozenset(held), backups=backups
    ).seen
    fact = from_snapshot(last_snapshots(seen), NOW)
    assert f"{fact.answer}: {fact.why}" == words
