"""Tests for the snapshot coverage that a check reports."""

from datetime import UTC, datetime, timedelta

import pytest

from shardlift.model import ObservedBackup
from shardlift.planning.snapshots import summarize_snapshot_coverage
from shardlift.summary.recovery_options import describe_restore_option
from tests.support.clusters.observations import make_observed_index, make_rule_input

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
def test_check_reports_missing_indices_and_snapshot_age(held: set[str] | None, words: str) -> None:
    backups = {
        name: ObservedBackup(f"daily-{name}", NOW - timedelta(days=days))
        for name, days in (("a", 1), ("b", 3), ("c", 9))
    }
    observation = make_rule_input(
        indices=(make_observed_index("a"), make_observed_index("b")),
        snapshotted_indices=None if held is None else frozenset(held),
        backups=backups,
    ).observation
    fact = describe_restore_option(summarize_snapshot_coverage(observation), NOW)
    assert f"{fact.answer}: {fact.why}" == words
