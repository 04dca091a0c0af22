"""Tests for predicting which shard copies can recover without copying files.

`tests/flows/execution/test_retention_leases.py` tests the wait for retention leases.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.engine import calls, parsers
from shardlift.model import ClusterSettings, RetentionLease, ShardRecovery
from shardlift.planning.estimates.lease_wait import choose_lease_wait_s, estimate_copy_rate, estimate_next_renewal_s
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.entities import MIB


@pytest.mark.slow
@given(st.integers(0, 10**9), st.integers(0, 10**9))
def test_lease_retention_prediction_has_safety_margin(docs: int, behind: int) -> None:
    """Shardlift allows only half the lag at which the engine discards a retention lease."""
    copy = RetentionLease("index", 0, docs, behind, 1)
    if not copy.needs_file_recovery:
        assert behind + docs // 20 <= docs / 10 + 1


@pytest.mark.parametrize(
    ("docs", "behind", "size_bytes", "bytes_per_s", "pays"),
    [
        (5000, 5000, 200_000, 40 * MIB, False),
        (10**5, 10**5, 500 * MIB, 40 * MIB, False),
        (10**5, 10**5, 700 * MIB, 40 * MIB, True),
        (10**5, 10**5, 100 * MIB, 4 * MIB, True),
        (10**5, 10, 700 * MIB, 40 * MIB, False),  # the copy keeps its lease
        (10**6, 10**6, 208, 40 * MIB, True),  # written within the last 10 s
        (0, 10**6, 208, 40 * MIB, True),  # same, but not refreshed yet
    ],
)
def test_retention_lease_renewal_is_awaited_only_if_file_based_recovery_is_slow(
    docs, behind, size_bytes, bytes_per_s, pays
) -> None:
    assert choose_lease_wait_s([RetentionLease("index", 0, docs, behind, size_bytes)], bytes_per_s) == (
        30 if pays else None
    )


def make_lagging_copy(mib: int, age_s: float | None) -> RetentionLease:
    return RetentionLease("index", 0, 1000, 1000, mib * MIB, age_s)


@pytest.mark.parametrize(
    ("age_s", "within_s"), [(None, 30), (-5, 30), (0.2, 30), (11, 20), (30.5, 0.5), (32, 29), (3600 + 26, 5)]
)
def test_next_lease_renewal_is_predicted_from_last_renewal(age_s, within_s) -> None:
    assert estimate_next_renewal_s(make_lagging_copy(1, age_s)) == within_s


@pytest.mark.parametrize(
    ("copies", "wait_s"),
    [
        ([make_lagging_copy(100, 28)], 3),
        ([make_lagging_copy(100, 21)], None),
        ([make_lagging_copy(150, 21), make_lagging_copy(150, 21)], 10),
        ([make_lagging_copy(100, 28), make_lagging_copy(100, 2)], 3),  # the second index does not justify another 26 s
        ([make_lagging_copy(1, 28), make_lagging_copy(1000, 2)], 29),
        ([], None),
    ],
)
def test_wait_for_retention_lease_renewal_is_limited_by_shard_size(copies, wait_s) -> None:
    assert choose_lease_wait_s(copies, 40 * MIB) == wait_s


@pytest.mark.parametrize(
    ("limit", "copied", "mib_per_s"),
    [
        (None, [], 40),
        ("5mb", [], 5),
        ("200mb", [(100 * MIB, 10_000), (200 * MIB, 5000)], 20),
        ("5mb", [(100 * MIB, 1000)], 5),  # measured under a higher limit
        (None, [(1000, 500), (100 * MIB, 0)], 40),
    ],
)
def test_measured_copy_rate_is_capped_by_recovery_limit(limit, copied, mib_per_s) -> None:
    settings = ClusterSettings(defaults={RECOVERY_LIMIT: limit} if limit else {})
    seen = [ShardRecovery("index", 0, "a", "b", 1, size, done=True, took_ms=took_ms) for size, took_ms in copied]
    assert estimate_copy_rate(settings, seen) == mib_per_s * MIB


def _make_shard_stats(leases: dict[str, int], checkpoint: int = 4994) -> dict[str, object]:
    listed = [{"id": name, "retaining_seq_no": at, "timestamp": 50_000} for name, at in leases.items()]
    return {
        "docs": {"count": 4995},
        "store": {"size_in_bytes": 4_146_395},
        "seq_no": {"global_checkpoint": checkpoint},
        "retention_leases": {"leases": listed},
    }


def test_only_leases_of_requested_node_are_parsed() -> None:
    lease_id, other = "peer_recovery/X1", "peer_recovery/Y2"
    shards = {
        "late": [
            {"0": _make_shard_stats({lease_id: 0, other: 4995})},
            {"1": _make_shard_stats({lease_id: 4995, other: 0})},
        ],
        "alone": [{"0": _make_shard_stats({lease_id: 0})}],
        "followed": [{"0": _make_shard_stats({lease_id: 0, "cluster-following-index": 0})}],
        "gone": [{"0": _make_shard_stats({other: 4995})}],
        "elder": [{"0": {"docs": {"count": 1}, "store": {"size_in_bytes": 1}, "seq_no": {"global_checkpoint": 0}}}],
    }
    leases = parsers.parse_retention_leases({"nodes": {"X1": {"timestamp": 62_500, "indices": {"shards": shards}}}})
    assert leases == tuple(
        RetentionLease("late", *values, 4_146_395, 12.5) for values in [(0, 4995, 4995), (1, 4995, 0)]
    )
    assert [lease.needs_file_recovery for lease in leases] == [True, False]
    assert parsers.parse_retention_leases({}) == (), "the node is not in the cluster"
    assert parsers.parse_retention_leases({"nodes": {"X1": {"timestamp": 62_500}}}) == (), "it has no copy"


def test_node_name_is_url_encoded_in_stats_request() -> None:
    assert calls.build_retention_leases_call("a/b c").path == "/_nodes/a%2Fb%20c/stats/indices/docs,store"
