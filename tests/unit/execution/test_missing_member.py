"""Tests for diagnosing why a running node has not rejoined the cluster under its name."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

from shardlift.execution.nodes.missing_member import why_missing
from shardlift.model import NodeSeen
from tests.support.clusters.observations import member
from tests.support.clusters.samples import make_cluster, make_image

NODES = make_cluster("p", make_image("2.19.4")).nodes
LOST = NODES[0]


class Lost:
    """A fake engine whose node `stray` belongs to a different cluster."""

    def __init__(self, stray: str = "") -> None:
        self.stray = stray

    async def is_stray(self, node: str) -> bool:
        return node == self.stray


async def reason(stray: str = "", **members: str) -> str | None:
    """Return the reason why the node is missing. `members` maps node names to transport addresses."""
    there: dict[str, NodeSeen] = {
        name: replace(member("ess-esn-1-1"), name=name, address=at) for name, at in members.items()
    }
    return await why_missing(cast("Any", Lost(stray)), LOST, NODES, there)


async def test_a_node_with_a_new_name_is_recognized_by_its_address() -> None:
    address = f"{LOST.address}:{LOST.transport_port}"
    assert await reason(host7=address) == (
        f"a node named host7 joined from the address of {LOST.name}: set node.name to {LOST.name} on that "
        "host, and restart it"
    )
    assert await reason(host7="10.9.9.9:9300", **{NODES[1].name: address}) is None, "these are other nodes"


async def test_a_node_of_another_cluster_is_named() -> None:
    assert f"{LOST.name} is responding, but belongs to a different cluster" in str(await reason(LOST.name))
