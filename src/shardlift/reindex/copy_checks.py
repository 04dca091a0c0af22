"""Collects the evidence that `planning.reindex.copy_evidence` evaluates."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from shardlift.engine.protocol import IndicesApi
from shardlift.errors import EngineError
from shardlift.model import IndexBody
from shardlift.planning.reindex.copy_evidence import CopyObstacle, find_filter_obstacle, find_visibility_obstacle


async def find_copy_obstacles(indices: IndicesApi, bodies: Sequence[IndexBody]) -> dict[str, CopyObstacle]:
    """Return the problems that would prevent copying the indices, keyed by index name.

    To keep planning fast with many indices, document visibility is tested only for names that start with a dot, as
    those of plugin indices do. The rebuild itself tests every index.
    """
    if not bodies:
        return {}
    filters = await indices.fetch_read_filters()
    obstacles = {}
    for body in bodies:
        obstacle = find_filter_obstacle(body, filters)
        if obstacle is None and body.name.startswith(".") and body.data_stream is None:
            with suppress(EngineError):  # a plan needs no permission to search
                obstacle = await check_document_visibility(indices, body)
        if obstacle is not None:
            obstacles[body.name] = obstacle
    return obstacles


async def check_document_visibility(indices: IndicesApi, index: IndexBody) -> CopyObstacle | None:
    """Return an obstacle if none of the index's documents are visible to the account.

    This queries the index, because role definitions do not show that an index is protected.
    """
    visible = await indices.count(index.name)
    stored = await indices.count_stored_documents(index.name, index.primaries)
    if stored and not visible:  # a client may have just added the first document
        visible = await indices.count(index.name)
    only_empty = await indices.has_only_empty_documents(index.name)
    return find_visibility_obstacle(stored=stored, visible=visible, only_empty=only_empty)
