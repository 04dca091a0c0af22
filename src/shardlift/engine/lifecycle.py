"""Reads the status of lifecycle policies.

The cluster state reports the ILM step of each index to any account that may monitor the cluster. Only older releases,
and ISM, need an explain request, which has a permission of its own.
"""

from collections.abc import Collection
from contextlib import suppress

from shardlift.engine.calls import Call, Requester
from shardlift.engine.cluster_objects import STATE, parse_cluster_objects
from shardlift.engine.ism import RestIsm
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.ism import IsmPolicy, IsmPosition
from shardlift.model.lifecycle import ActionTimeout, PolicyError, PolicyStatus, parse_ms

# The wildcard matches only the indices that the account may explain. Each of those has `managed`.
ILM_EXPLAIN = Call(
    "GET",
    "/*/_ilm/explain",
    {"expand_wildcards": "all", "filter_path": "indices.*.managed,indices.*.step,indices.*.action"},
)


async def fetch_policy_status(fetch: Requester, engine: EngineKind, expected: Collection[str]) -> PolicyStatus:
    """Return the status of the engine's policies. For OpenSearch, ISM's configuration index must exist."""
    if engine is EngineKind.OPENSEARCH:
        return await fetch_ism_status(RestIsm(fetch), expected)
    objects = await fetch(STATE, parse_cluster_objects)
    steps = {name: index.policy_step for name, index in objects.indices.items() if index.settings.get(ILM_POLICY)}
    errors: tuple[PolicyError, ...] | None = None
    hidden: tuple[str, ...] = ()
    if any(steps.values()) or not steps:
        errors = tuple(PolicyError(name, step.action) for name, step in steps.items() if step and step.has_failed)
    else:
        with suppress(EngineError):
            errors, explained = await fetch(ILM_EXPLAIN, parse_ilm_errors)
            hidden = tuple(sorted(steps.keys() - explained))
    return PolicyStatus(errors=errors, is_stopped=objects.is_ilm_stopped, hidden=hidden)


async def fetch_ism_status(ism: RestIsm, expected: Collection[str]) -> PolicyStatus:
    """Return the status of ISM. If it is unreadable, the configuration index is evidence of policies."""
    try:
        state = await ism.read(expected=expected)
    except EngineError:
        return PolicyStatus(uses_ism=True, errors=None)
    policies = {name: IsmPolicy(body) for name, body in state.policies.items()}
    action_names = {name: policy.action_names for name, policy in policies.items()}
    positions = state.positions.items()
    return PolicyStatus(
        uses_ism=state.may_have_policies,
        errors=tuple(
            PolicyError(name, at.action or "initialization", is_ism=True) for name, at in positions if at.has_failed
        ),
        timeouts=tuple(filter(None, (_find_timeout(name, at, policies.get(at.policy)) for name, at in positions))),
        ism_actions={name: action_names.get(at.policy, ()) for name, at in positions if not at.is_completed},
        hidden=state.hidden_user_indices,
    )


def _find_timeout(index: str, position: IsmPosition, policy: IsmPolicy | None) -> ActionTimeout | None:
    if position.has_failed or not (position.action_since_ms and policy and policy.has_state(position.state or "")):
        return None
    timeouts = [
        action.timeout for action in policy.list_started_actions(position)[-1:] if action.name == position.action
    ]
    return (
        ActionTimeout(index, position.action, position.action_since_ms + parse_ms(timeouts[0]))
        if any(timeouts)
        else None
    )


def parse_ilm_errors(body: Json) -> tuple[tuple[PolicyError, ...], frozenset[str]]:
    """Return the indices of an ILM explain response that are in the error step, and the names of all."""
    indices = body.get("indices", {})
    errors = (PolicyError(name, entry["action"]) for name, entry in indices.items() if entry.get("step") == "ERROR")
    return tuple(errors), frozenset(indices)
