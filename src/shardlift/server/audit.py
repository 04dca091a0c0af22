"""Audit logging of changes requested over HTTP, whether accepted or rejected.

Reads and 429 responses are not recorded, so that a request flood cannot fill the audit log. If a record cannot be
written, the change still takes effect and the server logs an error.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, cast

import structlog
from starlette.types import Scope

from shardlift.access.audit import ACCEPTED, FAILED, REFUSED, SIGN_IN, Act
from shardlift.errors import ShardliftError
from shardlift.server.auth.limits import THROTTLED

if TYPE_CHECKING:
    from shardlift.service.service import Service

CODE = "shardlift.code"  # ASGI scope key for the response's error code

_READS = {"GET", "HEAD", "OPTIONS"}
_CHANGES_NOTHING = ("/checks", "/plan")  # path suffixes of routes that change nothing
# The CLI's action names for routes that are named differently.
_NAMES = {
    "upgrade_core": "upgrade",
    "retry_upgrade_task": "retry",
    "update_az": "az_migrate",
    "migrate": "az_migrate",
    "replace_node": "replace",
    "_restart": "restart",
    "change_policy": "policy",
}
_ERRORS_FROM, _FAILURES_FROM = 400, 500
_SHOWN_MAX = 64

_log = structlog.get_logger(__name__)


async def write_record(scope: Scope, act: Act, status: int) -> None:
    """Write the audit record for a request with the given response status, if one is required."""
    if act.action != SIGN_IN:
        path = getattr(scope.get("route"), "path", "")
        reads = scope["method"] in _READS or path.endswith(_CHANGES_NOTHING)
        if reads or not act.actor or status == THROTTLED.status:
            return
    route = getattr(scope.get("endpoint"), "__name__", "unknown")
    act.action = act.action or _NAMES.get(route, route)
    named = scope.get("path_params", {})
    # The path may name a cluster or task that does not exist. Only the caller's own project sees the record.
    of_page = named.get("name", "") if scope["path"].startswith("/clusters/") else ""
    act.cluster_id = act.cluster_id or str(named.get("cluster_id", named.get("cluster", of_page)))[:_SHOWN_MAX]
    act.task_id = act.task_id or str(named.get("action_id", named.get("task_id", "")))[:_SHOWN_MAX]
    outcome = ACCEPTED if status < _ERRORS_FROM else REFUSED if status < _FAILURES_FROM else FAILED
    service = cast("Service", scope["app"].state.service)
    if act.task_id and not act.cluster_id and act.action != SIGN_IN and act.task_id.isprintable():
        with suppress(ShardliftError):
            act.cluster_id = (await service.store.task(act.task_id, act.project_id or None)).cluster_id
    try:
        await service.audit.record(act, outcome, str(scope.get(CODE, "")))
    except ShardliftError as error:
        _log.error("audit_record_lost", action=act.action, actor=act.actor, outcome=outcome, error=error.message)
