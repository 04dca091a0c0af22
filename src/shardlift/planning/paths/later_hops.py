"""Projection of the current cluster onto a later hop of its upgrade path, so that rules can check that hop early."""

from collections import Counter, defaultdict
from dataclasses import replace

from shardlift.model import (
    Cluster,
    ClusterSettings,
    CopyState,
    Health,
    HostReport,
    Image,
    Observation,
    ObservedIndex,
    ObservedNode,
    PlannedHop,
    ShardCopy,
)
from shardlift.planning.allocation.node_selector import NodeSelector
from shardlift.planning.allocation.state import build_allocation_state
from shardlift.planning.reindex.definitions import is_copied_on_rebuild
from shardlift.planning.rules.archived_settings import find_dropped_settings
from shardlift.planning.rules.rule_input import RuleInput


def predict_rule_input(rule_input: RuleInput, planned: tuple[PlannedHop, ...], source: Image) -> RuleInput:
    """Return the rule input for the last hop in `planned`, as if all earlier hops were complete.

    In the result, all nodes run the `source` image, and have the replicas that older nodes could not take. Old indices
    have been rebuilt, and cluster settings that this image no longer supports are gone. With a full-cluster restart,
    transient settings are also cleared. Everything else is unchanged, so the caller must update the information about
    the target image.
    """
    return replace(
        rule_input,
        observation=replace(
            _predict_observation(rule_input.observation, planned), settings=_predict_settings(rule_input, source)
        ),
        cluster=_replace_cluster_image(rule_input.cluster, source),
        image=planned[-1].image,
        hosts={name: _replace_installed_version(host, source) for name, host in rule_input.hosts.items()},
    )


def _predict_observation(observation: Observation, planned: tuple[PlannedHop, ...]) -> Observation:
    last = planned[-1]
    nodes = tuple(replace(node, engine=last.engine, version=last.version) for node in observation.nodes)
    rebuilt_on = {name: (hop.engine, hop.version) for hop in planned for name in hop.rebuild}

    def mark_rebuilt(index: ObservedIndex) -> ObservedIndex:
        settings = {key: value for key, value in index.settings.items() if is_copied_on_rebuild(key)}
        return replace(
            index, created_by=rebuilt_on[index.name][0], created_on=rebuilt_on[index.name][1], settings=settings
        )

    indices = tuple(mark_rebuilt(index) if index.name in rebuilt_on else index for index in observation.indices)
    # The engine's deprecation check covers only its next major version. Each hop repeats it when it starts.
    readiness = None if observation.readiness is None else replace(observation.readiness, deprecations=())
    upgraded = replace(observation, nodes=nodes, indices=indices, readiness=readiness)
    has_mixed_versions = len({node.release for node in observation.nodes}) > 1
    return _assign_replicas(upgraded) if has_mixed_versions and observation.health.unassigned else upgraded


def _assign_replicas(observation: Observation) -> Observation:
    """Start the replicas that a node accepts once all nodes run the same version, and count their disk usage."""
    state = build_allocation_state(observation, (), observation.nodes[0].release)
    selector = NodeSelector(state)
    placements: defaultdict[tuple[str, int], list[tuple[str, int]]] = defaultdict(list)
    added_bytes = Counter[str]()
    for copy in list(state.unassigned):
        if not copy.is_primary and (node := selector.select_node(copy)) is not None:
            state.move_copy(copy, node)
            placements[copy.group.index.name, copy.group.shard].append((node.name, copy.size_bytes))
            added_bytes[node.name] += copy.size_bytes
    assigned = sum(map(len, placements.values()))

    def start(copy: ShardCopy) -> ShardCopy:
        if copy.node is not None or copy.primary or not placements.get(copy.group):
            return copy
        name, size_bytes = placements[copy.group].pop()
        return replace(
            copy, state=CopyState.STARTED, node=name, size_bytes=size_bytes, unassigned_reason=None, is_new=False
        )

    health = observation.health
    health = replace(health, active_shards=health.active_shards + assigned, unassigned=health.unassigned - assigned)
    return replace(
        observation,
        shards=tuple(map(start, observation.shards)),
        nodes=tuple(_fill_disk(node, added_bytes[node.name]) for node in observation.nodes),
        health=health if health.unassigned or health.initializing else replace(health, status=Health.GREEN),
    )


def _fill_disk(node: ObservedNode, size_bytes: int) -> ObservedNode:
    available = node.disk_available_bytes
    return node if available is None else replace(node, disk_available_bytes=available - size_bytes)


def _predict_settings(rule_input: RuleInput, source: Image) -> ClusterSettings:
    settings = rule_input.observation.settings
    dropped = find_dropped_settings(replace(rule_input, image=source))
    persistent, transient = (
        {key: value for key, value in layer.items() if key not in dropped}
        for layer in (settings.persistent, {} if rule_input.downtime else settings.transient)
    )
    return replace(settings, persistent=persistent, transient=transient)


def _replace_installed_version(host: HostReport, image: Image) -> HostReport:
    installed = replace(host.installed, version=str(image.version), engine_version=str(image.version))
    return replace(host, installed=installed, cannot_restore=None)


def _replace_cluster_image(cluster: Cluster, image: Image) -> Cluster:
    nodes = tuple(replace(node, image_id=image.id) for node in cluster.nodes)
    return replace(cluster, engine=image.engine, version=image.version, image_id=image.id, nodes=nodes)
