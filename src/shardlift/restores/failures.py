"""The causes of failed restores."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from shardlift.engine.mounts import search_mount_sources
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.messages.quoting import quote_name
from shardlift.model import Cluster
from shardlift.model.backups import find_mounted_indices
from shardlift.model.restore import IndexRestore
from shardlift.planning.restore import placement_messages as messages
from shardlift.restores.placement import fetch_placements


async def explain_failures(engine: Engine, cluster: Cluster, restored: Sequence[IndexRestore]) -> list[IndexRestore]:
    """Add the node and the cause to each failed index.

    The causes need the cluster's metadata, so they are not read while a client polls a running restore.
    """
    running = {index.snapshot for index in restored if index.left > index.failed}
    failed = [index for index in restored if index.failed and index.snapshot not in running]
    causes: Mapping[str, str] = {}
    with suppress(EngineError):  # the engine's own message remains
        causes = await _find_causes(engine, cluster, failed) if failed else {}
    has_nodes = any(index.node_id for index in restored)
    nodes = {node.id: node.name for node in await engine.fetch_nodes()} if has_nodes else {}
    return [_add_node(replace(index, cause=causes.get(index.index, "")), nodes) for index in restored]


async def _find_causes(engine: Engine, cluster: Cluster, failed: Sequence[IndexRestore]) -> dict[str, str]:
    current = await engine.restores.fetch_placement_settings()
    settings = {index.index: current.get(index.index, {}) for index in failed}
    unallocated = {index.index: settings[index.index] for index in failed if not index.problem}
    causes = {}
    for name, placement in (await fetch_placements(engine, cluster, unallocated)).items():
        if placement.awaited:
            causes[name] = messages.describe_absent_nodes({name: placement})
        elif placement.unmet:
            causes[name] = messages.describe_unmet_filters([name], placement.unmet)
    for mount in (await search_mount_sources(engine, find_mounted_indices(settings))).lost:
        causes[mount.index] = messages.describe_lost_mounts([mount])
    return causes


def _add_node(restore: IndexRestore, nodes: Mapping[str, str]) -> IndexRestore:
    """Add the node's name to a restore error, with a hint if that node cannot find the snapshot.

    The master has already read the snapshot, so without another cause, such a node must see a different directory.
    """
    if restore.node_id not in nodes:
        return restore
    unshared = ". That node cannot see the repository's files, which all data nodes must share"
    # Elasticsearch 8 reports the underlying error, which names the shard's snapshot file.
    is_file_missing = "NoSuchFileException" in restore.problem and "snap-" in restore.problem
    is_unshared = not restore.cause and (is_file_missing or "SnapshotMissingException" in restore.problem)
    return replace(
        restore, problem=f"{restore.problem} on {quote_name(nodes[restore.node_id])}{unshared * is_unshared}"
    )
