"""Keeps index templates from changing an index that a rebuild creates.

The engine applies only the composable template with the highest priority, and then no legacy template. An empty one for
the new name therefore neutralizes whatever the others would add. Any rebuild removes a shield that a crash has left.
"""

from collections.abc import Sequence

import structlog

from shardlift.errors import EngineError, RefusedError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.model.changes import ClusterChange
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.planning.reindex.differences import list_differences
from shardlift.planning.reindex.templates import MatchingTemplate, find_templates
from shardlift.reindex.requests import RebuildRequests

SHIELD = "shardlift-rebuild"
_SUBJECT = f"template {SHIELD}"

_log = structlog.get_logger(__name__)


async def add_shield(
    requests: RebuildRequests, names: Sequence[str], objects: ClusterObjects
) -> list[MatchingTemplate]:
    """Shield the names if any template matches one. Return the templates that still apply.

    Those remain if the engine has no composable templates, or if the account may not create one.
    """
    templates = [template for name in names for template in find_templates(objects, name)]
    if not templates:
        return []
    change = ClusterChange(_SUBJECT, f"create the index template {SHIELD}")
    try:
        await requests.send(
            change, lambda: requests.indices.put_empty_template(SHIELD, names), lambda: _has_shield(requests)
        )
    except EngineError as error:
        if error.is_retryable:
            raise
        _log.info("index templates apply to the new index", index=names[0], error=error.message)
        return templates
    return []


async def remove_shield(requests: RebuildRequests) -> None:
    async def is_removed() -> bool:
        return not await _has_shield(requests)

    await requests.changes.settle(_SUBJECT)
    if not await requests.retry(is_removed):
        change = ClusterChange(_SUBJECT, f"delete the index template {SHIELD}")
        await requests.send(change, lambda: requests.indices.delete_template(SHIELD), is_removed)


async def _has_shield(requests: RebuildRequests) -> bool:
    try:
        return await requests.indices.has_template(SHIELD)
    except EngineError as error:
        if error.is_retryable:
            raise
        return False  # then it cannot have been created either


async def require_requested_definition(
    requests: RebuildRequests, old: str, requested: IndexBody, applied: Sequence[MatchingTemplate]
) -> IndexBody:
    """Return the index that the engine has created. Raises RefusedError if it differs from the request.

    `applied` are the templates that `add_shield` has returned.
    """
    created = await requests.fetch_index(requested.name)
    if not (differences := list_differences(requested, created, applied)):
        return created
    objects = await requests.retry(requests.engine.objects.read_metadata)
    names = [quote_name(template.name) for template in find_templates(objects, created.name) if template.name != SHIELD]
    cause = f"the index template {format_names(names)}" if names else "the engine or a plugin"
    manual = advise("reindex it manually, as `shardlift docs rebuilds#alternatives` describes")
    raise RefusedError(
        f"Shardlift cannot rebuild {old}, which is unchanged: in its copy, {cause} changes {format_names(differences)}",
        remedy=f"change the template's index patterns so that they do not match {created.name}, and try again; or "
        + manual
        if names
        else manual,
    )
