"""Audit logging of changes requested over HTTP, whether accepted or rejected.

Reads and 429 responses are not recorded, so that a request flood cannot fill the audit log. If a record cannot be
written, the change still takes effect and the server logs an error.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, cast

import structlog
from starlette.types import Scope

from shardlift.access.audit import ACCEPTED, FAILED, PREVIEW, REFUSED, SIGN_IN, AuditEntry
from shardlift.errors import ShardliftError
from shardlift.server.auth.limits import THROTTLED

if TYPE_CHECKING:
    from shardlift.service.service import Service

ERROR_CODE_KEY = "shardlift.code"  # ASGI scope key for the response's error code

_READ_METHODS = {"GET", "HEAD", "OPTIONS"}
_READ_ONLY_SUFFIXES = ("/checks", "/plan")  # path suffixes of routes that change nothing
# The CLI's action names for routes that are named differently.
_ACTION_NAMES = {
    "upgrade_core": "upgrade",
    "retry_upgrade_task": "retry",
    "update_az": "az_migrate",
    "migrate": "az_migrate",
    "replace_node": "replace",
    "_restart": "restart",
    "change_policy": "policy",
}
_CLIENT_ERROR_MIN = 400
_SERVER_ERROR_MIN = 500
_ID_LENGTH_MAX = 64

_log = structlog.get_logger(__name__)


async def write_audit_record(scope: Scope, entry: AuditEntry, status: int) -> None:
    """Write the audit record for a request with the given response status, if one is required."""
    if entry.action != SIGN_IN:
        path = getattr(scope.get("route"), "path", "")
        is_read = scope["method"] in _READ_METHODS or path.endswith(_READ_ONLY_SUFFIXES)
        if is_read or entry.action == PREVIEW or not entry.actor or status == THROTTLED.status:
            return
    route = getattr(scope.get("endpoint"), "__name__", "unknown")
    entry.action = entry.action or _ACTION_NAMES.get(route, route)
    params = scope.get("path_params", {})
    # The path may name a cluster or task that does not exist. Only the caller's own project sees the record.
    web_cluster = params.get("name", "") if scope["path"].startswith("/clusters/") else ""
    entry.cluster_id = (
        entry.cluster_id or str(params.get("cluster_id", params.get("cluster", web_cluster)))[:_ID_LENGTH_MAX]
    )
    entry.task_id = entry.task_id or str(params.get("action_id", params.get("task_id", "")))[:_ID_LENGTH_MAX]
    outcome = ACCEPTED if status < _CLIENT_ERROR_MIN else REFUSED if status < _SERVER_ERROR_MIN else FAILED
    service = cast("Service", scope["app"].state.service)
    if entry.task_id and not entry.cluster_id and entry.action != SIGN_IN and entry.task_id.isprintable():
        with suppress(ShardliftError):
            entry.cluster_id = (await service.store.load_task(entry.task_id, entry.project_id or None)).cluster_id
    try:
        await service.audit.record(entry, outcome, str(scope.get(ERROR_CODE_KEY, "")))
    except ShardliftError as error:
        _log.error("audit_record_lost", action=entry.action, actor=entry.actor, outcome=outcome, error=error.message)
