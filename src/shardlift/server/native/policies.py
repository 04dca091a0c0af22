"""The policy of a task from the body of a request."""

from __future__ import annotations

from dataclasses import replace
from typing import TypeVar

from shardlift.model.requests import MigrateRequest, ReplaceRequest, RestartRequest, UpgradeRequest
from shardlift.server.auth.callers import Located
from shardlift.server.native.schemas import GatesBody, PolicyBody
from shardlift.service.rights import permit_values
from shardlift.service.tasks.policies import policy_of

Asked = TypeVar("Asked", UpgradeRequest, MigrateRequest, ReplaceRequest, RestartRequest)


def with_policy(found: Located, request: Asked, body: PolicyBody, *, canary: bool = False) -> Asked:
    """Return the request with the policy of its body. `canary`: what counts if the body does not say."""
    policy = replace(request.policy, by_hand=body.by_hand, host_command=body.host_command, downtime=body.downtime)
    # The 403 of the service comes before the 400 for a gate or a window.
    permit_values(found.service.spare_hosts, found.cluster, replace(request, policy=policy))
    canary = canary and not body.downtime if body.canary is None else body.canary
    read = policy_of(canary, given_gates(body.gates), body.windows)
    return replace(request, policy=replace(policy, canary=read.canary, gates=read.gates, windows=read.windows))


def given_gates(body: GatesBody | None) -> dict[str, object]:
    """Return only the given fields: an empty object removes all gates, and one without limits is an error."""
    given = {} if body is None else body.model_dump(exclude_unset=True, exclude_none=True)
    # The body has read these limits. Without its sign, 0.5% would now look like a mistake for 50.
    return {name: f"{limit}%" if name.endswith("_percent") else limit for name, limit in given.items()}
