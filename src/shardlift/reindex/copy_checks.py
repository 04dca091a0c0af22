"""Collects the evidence that `planning.reindex.copy_evidence` evaluates."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus

from shardlift.engine.protocol import Engine, IndicesApi
from shardlift.errors import EngineError, RefusedError
from shardlift.model import EngineKind, IndexBody, Observation
from shardlift.model.finding import FindingTag
from shardlift.model.ism import IsmState
from shardlift.planning.lifecycle_work import has_ism_index
from shardlift.planning.reindex.copy_evidence import (
    FOLLOWED_INDEX,
    CopyObstacle,
    build_protected_index_obstacle,
    find_filter_obstacle,
    find_visibility_obstacle,
)
from shardlift.planning.reindex.date_obstacle import DATE_REASON, find_date_obstacle
from shardlift.planning.reindex.exposure import find_exposure
from shardlift.planning.reindex.index_conversion import is_from_version_6
from shardlift.planning.reindex.ism_handover import IsmCheck
from shardlift.planning.reindex.known_parts import find_definition_obstacle
from shardlift.reindex.precondition import PolicyAtWorkError
from shardlift.reindex.requests import RebuildRequests

_READ_BLOCK = "index.blocks.read"


async def find_copy_obstacles(indices: IndicesApi, bodies: Sequence[IndexBody]) -> dict[str, CopyObstacle]:
    """Return the problems that would prevent copying the indices, keyed by index name.

    To keep planning fast with many indices, document visibility is tested only for names that start with a dot, as
    those of plugin indices do. The rebuild itself tests every index.
    """
    if not bodies:
        return {}
    filters = await indices.fetch_read_filters()
    obstacles = {}
    with suppress(EngineError):  # a plan needs no permission to read index statistics
        followed = await indices.list_followed_indices([body.name for body in bodies])
        obstacles = dict.fromkeys(sorted(followed), FOLLOWED_INDEX)
    for body in bodies:
        obstacle = find_filter_obstacle(body, filters)
        if obstacle is None and body.name.startswith(".") and body.data_stream is None:
            with suppress(EngineError):  # a plan needs no permission to search
                obstacle = await check_document_visibility(indices, body)
        if obstacle is not None:
            obstacles[body.name] = obstacle
    return obstacles


async def fetch_ism_check(engine: Engine, observation: Observation, index: str = "") -> IsmCheck:
    """Read the ISM policies, if the cluster has ever had one, and the position of this index or of all."""
    check = partial(IsmCheck, observation.oldest_node.engine, now_ms=int(observation.at.timestamp() * 1000))
    if not has_ism_index(observation):
        return check(IsmState())
    if observation.oldest_node.engine is not EngineKind.OPENSEARCH:
        return check(IsmState(), unknown_reason="Shardlift cannot read the policies of Open Distro")
    try:
        return check(await engine.ism.read(index, expected=[entry.name for entry in observation.indices]))
    except EngineError as error:
        if error.is_retryable:
            raise
        return check(IsmState(), unknown_reason=f"the policies cannot be read: {error.message}")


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


async def require_copyable(requests: RebuildRequests, old: IndexBody) -> None:
    """Raise RefusedError for an obstacle that the job's plan did not see, or that an earlier release accepted."""
    if is_from_version_6(old) and (finding := find_date_obstacle(old, None)) is not None:
        raise_if_obstructed(old.name, CopyObstacle(DATE_REASON, finding.evidence, finding.remedy))
    raise_if_obstructed(old.name, find_definition_obstacle(old))
    await require_readable(requests, old)
    if await requests.retry(lambda: requests.indices.list_followed_indices([old.name])):
        raise_if_obstructed(old.name, FOLLOWED_INDEX)
    if old.is_write_blocked:
        return
    try:
        await requests.retry(lambda: _probe_settings_privilege(requests, old.name))
    except EngineError as error:
        if error.status == HTTPStatus.FORBIDDEN:
            raise_if_obstructed(old.name, build_protected_index_obstacle(error.message))
        raise


async def require_readable(requests: RebuildRequests, old: IndexBody) -> None:
    """Raise RefusedError unless the account can read all of the index."""
    indices = requests.indices
    raise_if_obstructed(old.name, find_filter_obstacle(old, await requests.retry(indices.fetch_read_filters)))
    raise_if_obstructed(old.name, await requests.retry(lambda: check_document_visibility(indices, old)))


async def require_unexposed(requests: RebuildRequests, old: IndexBody, new: str) -> None:
    """Raise RefusedError if the new name may give a role or an API key more access."""
    raise_if_obstructed(old.name, find_exposure(old, new, await requests.retry(requests.indices.fetch_roles)))


async def _probe_settings_privilege(requests: RebuildRequests, index: str) -> None:
    """Remove a block that the index lacks, which is harmless however late the request arrives.

    The security plugin lets an account block a protected index, but not unblock it.
    """
    requests.changes.check_lease()
    await requests.indices.put_settings(index, {_READ_BLOCK: None})


class _PolicyRefusalError(RefusedError, PolicyAtWorkError):
    """A refusal that ends with ILM's work on the index."""


def raise_if_obstructed(index: str, obstacle: CopyObstacle | None) -> None:
    if obstacle is not None:
        message = f"Shardlift cannot rebuild {index}: {obstacle.reason} ({obstacle.evidence})"
        kind = _PolicyRefusalError if obstacle.tag is FindingTag.PASSES_BY_ITSELF else RefusedError
        raise kind(message, remedy=obstacle.remedy)
