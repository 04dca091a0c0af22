"""Conversion of a request body to a task policy."""

from dataclasses import replace

from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest, UpgradeRequest
from shardlift.server.auth.callers import ClusterCaller
from shardlift.server.native.schemas.requests import PolicyBody
from shardlift.service.permissions import authorize_request_values


def apply_request_policy[RequestT: (UpgradeRequest, MigrateRequest, ReplaceRequest, RestartRequest)](
    caller: ClusterCaller, request: RequestT, body: PolicyBody, *, canary: bool = False
) -> RequestT:
    """Return the request with the body's policy applied. `canary` is the default if the body omits it."""
    policy = replace(request.policy, **body.model_dump(exclude={"canary", "gates", "windows"}))
    # Authorize first, so that a 403 takes precedence over a 400 for an invalid gate or window.
    authorize_request_values(caller.service.spare_hosts, caller.cluster, replace(request, policy=policy))
    canary = canary and not body.downtime if body.canary is None else body.canary
    return replace(request, policy=replace(policy, canary=canary, gates=body.limits.gates, windows=body.limits.windows))
