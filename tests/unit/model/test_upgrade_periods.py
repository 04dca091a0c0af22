"""Tests of the version that a snapshot needs, for the cases that simulated tasks do not reach."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from shardlift.model import EngineKind, ObservedNode, ObservedSnapshot, SnapshotState, Version
from shardlift.model.upgrade_periods import UpgradePeriod, can_restore, mark_required_versions, reconcile_periods

OLD, NEW = "2.19.4", "3.6.0"


def make_time(minute: int) -> datetime:
    return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=minute)


def make_node(version: str, started: int | None = 0) -> ObservedNode:
    started_at_ms = None if started is None else int(make_time(started).timestamp() * 1000)
    return ObservedNode(
        "", "", "", "", EngineKind.OPENSEARCH, Version.parse(version), frozenset(), {}, (), started_at_ms
    )


def make_snapshot(started: int, ended: int | None = None, version: str = OLD) -> ObservedSnapshot:
    times = make_time(started), make_time(ended or started + 1)
    return ObservedSnapshot("nightly", SnapshotState.SUCCESS, (), *times, 1, 0, version)


ABORTED = UpgradePeriod(Version.parse(OLD), Version.parse(NEW), 2, make_time(10))
MIXED = (make_node(OLD), make_node(NEW, 11))
REVERTED = (make_node(OLD), make_node(OLD, 30))


@pytest.mark.parametrize(
    ("snapshot", "periods", "nodes", "required"),
    [
        pytest.param(make_snapshot(5, 15), (ABORTED,), MIXED, NEW, id="it was running when the period began"),
        pytest.param(make_snapshot(20), (ABORTED,), (MIXED[0], make_node(NEW, 30)), NEW, id="new node restarted"),
        pytest.param(make_snapshot(40), (ABORTED,), (make_node(OLD, 30),), NEW, id="new node is down"),
        pytest.param(make_snapshot(20), (ABORTED,), REVERTED, NEW, id="before a manual revert"),
        pytest.param(make_snapshot(40), (ABORTED,), REVERTED, "", id="after a manual revert"),
        pytest.param(replace(make_snapshot(20), foreign=True), (ABORTED,), MIXED, "", id="another cluster"),
        pytest.param(make_snapshot(5), (), (MIXED[0], make_node(NEW, None)), NEW, id="unknown start time"),
        pytest.param(
            make_snapshot(20, version=NEW), (replace(ABORTED, is_isolated=True),), MIXED, NEW, id="canary is master"
        ),
        pytest.param(make_snapshot(5, version="7.10.2"), (), (make_node("1.3.20"),), "", id="before the fork"),
        pytest.param(make_snapshot(5, version="1.3.20"), (), (make_node("7.10.2"),), "1.3.20", id="after the fork"),
        pytest.param(make_snapshot(5, version="8.19.0-8.19.21"), (), (make_node("8.19.14"),), "", id="version range"),
    ],
)
def test_required_version(
    snapshot: ObservedSnapshot, periods: tuple[UpgradePeriod, ...], nodes: tuple[ObservedNode, ...], required: str
) -> None:
    (marked,) = mark_required_versions([snapshot], reconcile_periods(periods, nodes), nodes)
    assert marked.required_version == required
    assert can_restore(nodes[0].version, marked) is not bool(required)
