"""Factories for simulated clusters, nodes and images."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace

from shardlift.model import Cluster, CopyState, EngineKind, Image, Node, Version
from shardlift.simulator import membership
from shardlift.simulator.deciders import verdicts
from shardlift.simulator.parts import Copy, IndexSpec, SimIndex, SimNode
from shardlift.simulator.world import World
from shardlift.system.clock import Clock

_DEFAULT_ROLES = {
    EngineKind.OPENSEARCH: ("cluster_manager", "data", "ingest"),
    EngineKind.ELASTICSEARCH: ("master", "data", "ingest"),
}


def sim_image(version: str, engine: EngineKind = EngineKind.OPENSEARCH) -> Image:
    """Return an image that only simulated nodes can run."""
    return Image(
        id=f"image-{engine}-{version}",
        display_name=f"{version}_1.0.0_1124",
        description="simulated",
        engine=engine,
        version=Version.parse(version),
        sha256="0" * 64,
        size_bytes=1,
        java_min=11,
        java_max=25,
        priority=1,
        path="/simulated",
    )


def build_world(
    cluster: Cluster, clock: Clock, *, indices: Sequence[IndexSpec], disk_bytes: int | None = None
) -> World:
    """Build a running, green cluster with evenly distributed shards. Other data fills 20% of each disk.

    Raises ValueError if a shard copy cannot be allocated to any node.
    """
    nodes = [_node(node, cluster, at) for at, node in enumerate(cluster.nodes)]
    if disk_bytes is not None:
        for node in nodes:
            node.disk_bytes, node.filler_bytes = disk_bytes, disk_bytes // 5
    made = [
        SimIndex(
            spec.name, spec.primaries, spec.replicas, spec.copy_bytes, cluster.engine, cluster.version,
            dict(spec.settings),
        )
        for spec in indices
    ]  # fmt: skip
    copies = [copy for index in made for shard in range(index.primaries) for copy in index.build_copies(shard)]
    world = World(nodes, made, copies, clock)
    world.elected = next(node.name for node in nodes if node.eligible)
    membership.reconfigure(world)
    data = [node for node in nodes if node.holds_data]
    turn = itertools.cycle(range(len(data)))
    for copy in copies:
        _place(world, copy, data, next(turn))
    return world


def extra_node(world: World, node: Node, image: Image) -> SimNode:
    """Build an additional, stopped node with the same hardware as the others and no shard data."""
    like = next(iter(world.nodes.values()))
    stopped = _stopped_node(node, image, image.id, f"id-new-{world.new_number()}")
    return replace(
        stopped, boot_s=like.boot_s, disk_bytes=like.disk_bytes, filler_bytes=like.disk_bytes // 5, extra=True
    )


def _place(world: World, copy: Copy, data: list[SimNode], first: int) -> None:
    for at in range(len(data)):
        node = data[(first + at) % len(data)]
        if not [one for one in verdicts(world, copy, node) if one.verdict == "NO"]:
            world.routing.put(copy, CopyState.STARTED, node.name)
            copy.aid = world.new_number()
            world.shards[copy.group].in_sync.add(copy.aid)
            return
    raise ValueError(f"no node may hold {copy.label}")


def _node(node: Node, cluster: Cluster, at: int) -> SimNode:
    stopped = _stopped_node(node, cluster, node.image_id, f"id-{at}")
    return replace(stopped, ephemeral_id=f"e-{at}", pid=100 + at, up=True, serving=True, booted=True)


def _stopped_node(node: Node, release: Cluster | Image, image_id: str, node_id: str) -> SimNode:
    return SimNode(
        name=node.name,
        address=node.address,
        zone=node.zone,
        roles=frozenset(node.roles or _DEFAULT_ROLES[release.engine]),
        engine=release.engine,
        version=release.version,
        image_id=image_id,
        node_id=node_id,
        ephemeral_id="",
    )
