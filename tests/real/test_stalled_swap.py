"""Test that `reindex` keeps every document if a stalled node delays the swap. The full sweep is a long test."""

import signal

from tests.support.engine.stalled_cluster import (
    INDEX,
    OPENSEARCH,
    REINDEX,
    STALL_SCALE,
    create_old_snapshot,
    is_swap,
    run_stalled_cluster,
)
from tests.support.engine.stalling_relay import StallPlan


def test_index_survives_stalled_and_interrupted_swaps() -> None:
    """The cases form one test, because separate tests could go to different workers, each with its own cluster."""
    with create_old_snapshot(OPENSEARCH) as snapshot, run_stalled_cluster(OPENSEARCH, snapshot) as cluster:
        cluster.restore_old(INDEX, blocked=True)
        cluster.run_with_stalls(StallPlan(lambda request: 12 * STALL_SCALE if is_swap(request) else None), REINDEX)
        cluster.assert_delayed(is_swap)
        cluster.assert_rebuilt(INDEX, blocked=True)

        for number, blocked in ((signal.SIGINT, True), (signal.SIGKILL, False)):
            cluster.request("DELETE", "/*")
            cluster.assert_interrupted_swap_recovers(number, blocked=blocked)
