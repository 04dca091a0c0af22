"""Reads the status of lifecycle policies.

The cluster state reports the ILM step of each index to any account that may monitor the cluster. Only older releases,
and ISM, need an explain request, which has a permission of its own.
"""

from contextlib import suppress

from shardlift.engine.calls import Call, Requester
from shardlift.engine.cluster_objects import ISM_MANAGED, ISM_POLICIES, STATE, parse_cluster_objects, parse_ism_policies
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.lifecycle import PolicyError, PolicyStatus

ILM_EXPLAIN = Call("GET", "/*/_ilm/explain", {"filter_path": "indices.*.step,indices.*.action"})


async def fetch_policy_status(fetch: Requester, engine: EngineKind) -> PolicyStatus:
    """Return the status of the engine's policies. For OpenSearch, ISM's configuration index must exist."""
    if engine is EngineKind.OPENSEARCH:
        return await _fetch_ism_status(fetch)
    objects = await fetch(STATE, parse_cluster_objects)
    steps = {name: index.policy_step for name, index in objects.indices.items() if index.settings.get(ILM_POLICY)}
    errors: tuple[PolicyError, ...] | None = None
    if any(steps.values()) or not steps:
        errors = tuple(PolicyError(name, step.action) for name, step in steps.items() if step and step.has_failed)
    else:
        with suppress(EngineError):
            errors = await fetch(ILM_EXPLAIN, parse_ilm_errors)
    return PolicyStatus(errors=errors, is_stopped=objects.is_ilm_stopped)


async def _fetch_ism_status(fetch: Requester) -> PolicyStatus:
    """Return the status of ISM. If the policies are unreadable, the configuration index is evidence of them."""
    with suppress(EngineError):
        if not await fetch(ISM_POLICIES, parse_ism_policies):
            return PolicyStatus()
    with suppress(EngineError):
        return PolicyStatus(uses_ism=True, errors=await fetch(ISM_MANAGED, parse_ism_errors))
    return PolicyStatus(uses_ism=True, errors=None)


def parse_ilm_errors(body: Json) -> tuple[PolicyError, ...]:
    """Return the indices of an ILM explain response that are in the error step."""
    indices = body.get("indices", {})
    return tuple(PolicyError(name, entry["action"]) for name, entry in indices.items() if entry.get("step") == "ERROR")


def parse_ism_errors(body: Json) -> tuple[PolicyError, ...]:
    """Return the indices of an ISM explain response that ISM has given up on, which its retry API requires."""
    return tuple(
        PolicyError(name, entry.get("action", {}).get("name", "initialization"), is_ism=True)
        for name, entry in body.items()
        if isinstance(entry, dict) and any(entry.get(part, {}).get("failed") for part in ("action", "retry_info"))
    )
