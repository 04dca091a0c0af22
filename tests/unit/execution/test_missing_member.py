"""Tests for diagnosing why a running node has not rejoined the cluster under its name."""

from dataclasses import replace
from typing import Any, cast

from shardlift.execution.nodes.missing_member import diagnose_missing_node
from shardlift.model import ObservedNode
from shardlift.model.observation import Members
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import make_cluster, make_image

NODES = make_cluster("p", make_image("2.19.4")).nodes
MISSING_NODE = NODES[0]


class StrayNodeEngine:
    """A fake engine whose node `stray` belongs to a different cluster."""

    def __init__(self, stray: str = "") -> None:
        self.stray = stray

    async def is_in_other_cluster(self, node: str) -> bool:
        return node == self.stray


async def diagnose_node(stray: str = "", **members: str) -> str | None:
    """Return the reason why the node is missing. `members` maps node names to transport addresses."""
    joined: dict[str, ObservedNode] = {
        name: replace(make_observed_node("ess-esn-1-1"), name=name, address=address)
        for name, address in members.items()
    }
    return await diagnose_missing_node(
        cast("Any", StrayNodeEngine(stray)), MISSING_NODE, NODES, Members(tuple(joined.values()))
    )


async def test_renamed_node_is_recognized_by_address(wording) -> None:
    address = f"{MISSING_NODE.address}:{MISSING_NODE.transport_port}"
    diagnosis = await diagnose_node(host7=address)
    assert all(value in diagnosis for value in ("host7", "node.name", MISSING_NODE.name))
    assert diagnosis == wording
    assert await diagnose_node(host7="10.9.9.9:9300", **{NODES[1].name: address}) is None, "these are other nodes"


async def test_node_in_different_cluster_is_reported(wording) -> None:
    diagnosis = await diagnose_node(MISSING_NODE.name)
    assert MISSING_NODE.name in diagnosis
    assert diagnosis == wording
