"""Which copies can return to a node without copying files. `tests/flows/test_retention_leases.py` waits for them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.engine import calls, parse
from shardlift.model import ClusterSettings, Recovery, RetainedCopy
from shardlift.planning.lease_wait import copy_rate, wait_pays
from shardlift.planning.recovery_rate import RECOVERY_LIMIT
from shardlift.simulator.parts import MIB


@given(st.integers(0, 10**9), st.integers(0, 10**9))
def test_a_copy_keeps_its_lease_with_a_margin(docs: int, behind: int) -> None:
    """Shardlift uses half of what the engine's own rule allows."""
    copy = RetainedCopy("index", 0, docs, behind, 1)
    if not copy.rebuilt:
        assert behind + docs // 20 <= docs / 10 + 1


@pytest.mark.parametrize(
    ("docs", "behind", "size_bytes", "bytes_per_s", "pays"),
    [
        (5000, 5000, 200_000, 40 * MIB, False),
        (10**5, 10**5, 500 * MIB, 40 * MIB, False),
        (10**5, 10**5, 700 * MIB, 40 * MIB, True),
        (10**5, 10**5, 100 * MIB, 4 * MIB, True),
        (10**5, 10, 700 * MIB, 40 * MIB, False),  # it keeps its lease
        (10**6, 10**6, 208, 40 * MIB, True),  # written within the last 10 s
        (0, 10**6, 208, 40 * MIB, True),  # and not refreshed
    ],
)
def test_a_wait_pays_if_the_copy_would_take_long(docs, behind, size_bytes, bytes_per_s, pays) -> None:
    assert wait_pays([RetainedCopy("index", 0, docs, behind, size_bytes)], bytes_per_s) is pays


@pytest.mark.parametrize(
    ("limit", "copied", "mib_per_s"),
    [
        (None, [], 40),
        ("5mb", [], 5),
        ("200mb", [(100 * MIB, 10_000), (200 * MIB, 5000)], 20),
        ("5mb", [(100 * MIB, 1000)], 5),  # the limit was higher then
        (None, [(1000, 500), (100 * MIB, 0)], 40),
    ],
)
def test_the_rate_is_the_measured_one_up_to_the_limit(limit, copied, mib_per_s) -> None:
    settings = ClusterSettings(defaults={RECOVERY_LIMIT: limit} if limit else {})
    seen = [Recovery("index", 0, "a", "b", 1, size, done=True, took_ms=took_ms) for size, took_ms in copied]
    assert copy_rate(settings, seen) == mib_per_s * MIB


def _copy(leases: dict[str, int], checkpoint: int = 4994) -> dict[str, object]:
    listed = [{"id": name, "retaining_seq_no": at, "source": "peer recovery"} for name, at in leases.items()]
    return {
        "docs": {"count": 4995},
        "store": {"size_in_bytes": 4_146_395},
        "seq_no": {"global_checkpoint": checkpoint},
        "retention_leases": {"leases": listed},
    }


def test_shardlift_reads_only_the_leases_of_the_node_itself() -> None:
    own, other = "peer_recovery/X1", "peer_recovery/Y2"
    shards = {
        "late": [{"0": _copy({own: 0, other: 4995})}, {"1": _copy({own: 4995, other: 0})}],
        "alone": [{"0": _copy({own: 0})}],
        "followed": [{"0": _copy({own: 0, "cluster-following-index": 0})}],
        "gone": [{"0": _copy({other: 4995})}],
        "elder": [{"0": {"docs": {"count": 1}, "store": {"size_in_bytes": 1}, "seq_no": {"global_checkpoint": 0}}}],
    }
    found = parse.retained({"nodes": {"X1": {"indices": {"shards": shards}}}})
    assert found == (RetainedCopy("late", 0, 4995, 4995, 4_146_395), RetainedCopy("late", 1, 4995, 0, 4_146_395))
    assert [one.rebuilt for one in found] == [True, False]
    assert parse.retained({}) == (), "the node has no copy, or is not in the cluster"


def test_the_request_quotes_the_name_of_the_node() -> None:
    assert calls.retained("a/b c").path == "/_nodes/a%2Fb%20c/stats/indices/docs,store"
