"""Tests that a canary cannot be rejected while its disk may have data that the cluster needs."""

from dataclasses import replace

import pytest

from shardlift.model import CopyState, Health, ShardCopy
from shardlift.planning.rejection import RejectionContext, find_rejection_obstacle
from tests.support.clusters.observations import CLUSTER, make_observed_node
from tests.support.planning.canary_node import OLD

CANARY, FIRST, SECOND = (node.name for node in CLUSTER.nodes)
PRIMARY = ShardCopy(index="books", shard=0, primary=True, state=CopyState.STARTED, node=FIRST)
SAFE = RejectionContext([make_observed_node(FIRST), make_observed_node(SECOND)], [PRIMARY], Health.YELLOW)


@pytest.mark.parametrize(
    "unsafe",
    [
        replace(SAFE, health=Health.RED),
        replace(SAFE, shards=[PRIMARY, replace(PRIMARY, primary=False, node=CANARY)]),
        replace(SAFE, closed=["archive"]),
    ],
    ids=["red", "replica_on_canary", "closed_index"],
)
def test_canary_cannot_be_rejected_if_it_may_store_a_shard(unsafe: RejectionContext) -> None:
    assert find_rejection_obstacle(CLUSTER, CANARY, OLD, "3.4.0", SAFE) is None
    assert find_rejection_obstacle(CLUSTER, CANARY, OLD, "3.4.0", unsafe) is not None
