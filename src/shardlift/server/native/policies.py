"""The policy of a task from the body of a request."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import Policy
from shardlift.server.auth.callers import Located
from shardlift.server.native.access import require_owner
from shardlift.server.native.schemas import GatesBody, PolicyBody
from shardlift.service.tasks.policies import policy_of


def asked_policy(found: Located, asked: PolicyBody, *, canary: bool) -> Policy:
    """Return the policy. `canary`: what counts if the request does not say. 403 unless the owner names a program."""
    if asked.host_command:
        require_owner(found)
    policy = policy_of(canary if asked.canary is None else asked.canary, given_gates(asked.gates), asked.windows)
    return replace(policy, by_hand=asked.by_hand, host_command=asked.host_command)


def given_gates(body: GatesBody | None) -> dict[str, object]:
    """Return only the given fields: an empty object removes all gates, and one without limits is an error."""
    given = {} if body is None else body.model_dump(exclude_unset=True, exclude_none=True)
    # The body has read these limits. Without its sign, 0.5% would now look like a mistake for 50.
    return {name: f"{limit}%" if name.endswith("_percent") else limit for name, limit in given.items()}
