"""Factories for simulated clusters, nodes and images."""

import itertools
from collections.abc import Sequence
from dataclasses import replace

from shardlift.model import Cluster, CopyState, EngineKind, Image, Node, Version
from shardlift.simulator import global_state, membership
from shardlift.simulator.deciders import find_allocation_blockers
from shardlift.simulator.entities import IndexSpec, SimIndex, SimNode, SimShardCopy
from shardlift.simulator.world import SimWorld
from shardlift.timing.clock import Clock

_DEFAULT_ROLES = {
    EngineKind.OPENSEARCH: ("cluster_manager", "data", "ingest"),
    EngineKind.ELASTICSEARCH: ("master", "data", "ingest"),
}


def make_sim_image(version: str, engine: EngineKind = EngineKind.OPENSEARCH) -> Image:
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
) -> SimWorld:
    """Build a running, green cluster with evenly distributed shards. Other data fills 20% of each disk.

    Raises ValueError if a shard copy cannot be allocated to any node.
    """
    nodes = [_build_running_node(node, cluster, at) for at, node in enumerate(cluster.nodes)]
    if disk_bytes is not None:
        for node in nodes:
            node.disk_bytes, node.filler_bytes = disk_bytes, disk_bytes // 5
    sim_indices = [
        SimIndex(
            spec.name, spec.primaries, spec.replicas, spec.copy_bytes, cluster.engine, cluster.version,
            dict(spec.settings),
        )
        for spec in indices
    ]  # fmt: skip
    copies = [copy for index in sim_indices for shard in range(index.primaries) for copy in index.build_copies(shard)]
    world = SimWorld(nodes, sim_indices, copies, clock)
    world.elected = next(node.name for node in nodes if node.is_master_eligible)
    membership.reconfigure_voters(world)
    global_state.add_built_in_objects(world)
    data_nodes = [node for node in nodes if node.is_data_node]
    offsets = itertools.cycle(range(len(data_nodes)))
    for copy in copies:
        _allocate_copy(world, copy, data_nodes, next(offsets))
    return world


def build_extra_node(world: SimWorld, node: Node, image: Image) -> SimNode:
    """Build an additional, stopped node with the same hardware as the others and no shard data."""
    template = next(iter(world.nodes.values()))
    stopped = _build_stopped_node(node, image, image.id, f"id-new-{world.allocate_sequence_number()}")
    return replace(
        stopped,
        boot_s=template.boot_s,
        disk_bytes=template.disk_bytes,
        filler_bytes=template.disk_bytes // 5,
        extra=True,
    )


def _allocate_copy(world: SimWorld, copy: SimShardCopy, data_nodes: list[SimNode], first: int) -> None:
    for offset in range(len(data_nodes)):
        node = data_nodes[(first + offset) % len(data_nodes)]
        if not [decision for decision in find_allocation_blockers(world, copy, node) if decision.verdict == "NO"]:
            world.routing.put(copy, CopyState.STARTED, node.name)
            copy.aid = world.allocate_sequence_number()
            world.shards[copy.group].in_sync.add(copy.aid)
            return
    raise ValueError(f"no node may hold {copy.label}")


def _build_running_node(node: Node, cluster: Cluster, number: int) -> SimNode:
    stopped = _build_stopped_node(node, cluster, node.image_id, f"id-{number}")
    return replace(stopped, ephemeral_id=f"e-{number}", pid=100 + number, up=True, serving=True, booted=True)


def _build_stopped_node(node: Node, release: Cluster | Image, image_id: str, node_id: str) -> SimNode:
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
