"""Finds out why a node that runs is not in the cluster under its name."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from shardlift.engine.protocol import Engine
from shardlift.model import Node, NodeSeen
from shardlift.text.printed import named


async def why_missing(engine: Engine, node: Node, nodes: Iterable[Node], members: Mapping[str, NodeSeen]) -> str | None:
    """Return what is wrong and what to do, None if nothing is known. `nodes`: those that the cluster should have."""
    own, known = named(node.name), {one.name for one in nodes}
    host = node.address if ":" not in node.address else f"[{node.address}]"
    address = f"{host}:{node.transport_port}"
    renamed = next((name for name, one in members.items() if one.address == address and name not in known), None)
    if renamed is not None:
        return f"{named(renamed)} has joined from the address of {own}: set node.name to {own} there, and restart it"
    if await engine.is_stray(node.name):
        return (
            f"{own} answers, but belongs to another cluster: stop it, compare its configuration and data folder "
            "with those of the other nodes, and start it again"
        )
    return None
