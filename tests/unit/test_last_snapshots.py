"""Each check says what the cluster could be restored from."""

from __future__ import annotations

from datetime import timedelta

import pytest

from shardlift.cli.commands.existing import snapshots
from shardlift.model import BackupSeen
from shardlift.planning.snapshots import last_snapshots
from shardlift.server.native.schemas import LastSnapshotsDocument
from shardlift.system.clock import SystemClock
from tests.support.clusters.observations import index, rule_input

NOW = SystemClock().now()


@pytest.mark.parametrize(
    ("held", "words"),
    [
        (None, "unknown, and an upgrade cannot be undone without one"),
        ({"b"}, "1 of 2 indices are in none (a), and an upgrade cannot be undone without one"),
        ({"a", "b"}, "all 2 indices are in one; the oldest is that of b, 3 d old"),
    ],
)
def test_it_names_what_is_missing_or_old(held: set[str] | None, words: str) -> None:
    backups = {
        name: BackupSeen(f"daily-{name}", NOW - timedelta(days=days)) for name, days in (("a", 1), ("b", 3), ("c", 9))
    }
    seen = rule_input(
        indices=(index("a"), index("b")), snapshotted=None if held is None else frozenset(held), backups=backups
    ).seen
    shown = LastSnapshotsDocument.model_validate(last_snapshots(seen)).model_dump(mode="json")
    assert snapshots({"snapshots": shown}) == words
