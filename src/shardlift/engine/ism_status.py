"""Reads the status of OpenSearch's ISM and SM policies, which one plugin runs.

Sources: `ManagedIndexRunner`, `ManagedIndexCoordinator` and `ManagedIndexUtils` of the index-management plugin.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from shardlift.engine.backend_roles import ISM_FILTER, SM_FILTER, may_hide_policies, parse_enabled_filters
from shardlift.engine.calls import Call, Requester
from shardlift.engine.ism import ISM_POLICIES, RestIsm, parse_policies, parse_positions
from shardlift.engine.policy_failures import describe_read_failure, format_policy_failure
from shardlift.engine.restores import NAMES, parse_names
from shardlift.engine.snapshot_policies import fetch_sm_status
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model.cluster_objects import Body
from shardlift.model.ism import IsmPolicy, IsmPosition, IsmState
from shardlift.model.lifecycle import (
    ISM_CONFIG_INDEX,
    ISM_ENABLED,
    ActionTimeout,
    PolicyError,
    PolicyStatus,
    ReadFailure,
    parse_ms,
)
from shardlift.model.restore import NameKind

_LEGACY_ENABLED = "opendistro.index_state_management.enabled"
_SAMPLE_MAX = 100
_RETRY_WITHIN_MS = 900_000  # with the default backoff and job interval, the last retry starts within 10 minutes

PLUGIN_SETTINGS = Call(
    "GET",
    "/_cluster/settings",
    {
        "flat_settings": "true",
        "include_defaults": "true",
        "filter_path": "*.*index_state_management*,*.*filter_by_backend_roles",
    },
    accepts_master_timeout=True,
)


async def fetch_plugin_status(fetch: Requester, expected: Collection[str], now_ms: int) -> PolicyStatus:
    """Return the status of ISM and SM. Each has its own permissions, so one can be known without the other."""
    try:
        is_disabled, filters = await fetch(PLUGIN_SETTINGS, parse_plugin_settings)
        hiding = {name for name in filters & {ISM_FILTER, SM_FILTER} if await may_hide_policies(fetch, name)}
    except EngineError as error:
        return replace(PolicyStatus.from_read_failure(describe_read_failure(error)), uses_ism=True)
    try:
        if (listed := await fetch(ISM_POLICIES, parse_policies)) is None:
            return PolicyStatus()
        state = IsmState(listed[0], may_lack_policies=ISM_FILTER in hiding)
        status = await _fetch_ism_status(fetch, state, expected, now_ms)
    except EngineError as error:
        if not await _may_have_config_index(fetch):
            return PolicyStatus()
        status = PolicyStatus(uses_ism=True, errors=None, unknown=describe_read_failure(error))
    if is_disabled and status.errors:  # each job has disabled itself, and starts again with the plugin
        status = replace(status, errors=tuple(error for error in status.errors if not error.is_disabled))
    schedules = await fetch_sm_status(fetch)
    if SM_FILTER in hiding and schedules.unknown is None:
        schedules = replace(schedules, unknown=ReadFailure(f"{SM_FILTER} hides the policies of other backend roles"))
    return replace(status, is_stopped=is_disabled, schedules=schedules)


async def _may_have_config_index(fetch: Requester) -> bool:
    """Without that index, there are no policies. Any account that may monitor the cluster can see it."""
    try:
        return ISM_CONFIG_INDEX in await fetch(NAMES, parse_names)
    except EngineError:
        return True


async def _fetch_ism_status(fetch: Requester, state: IsmState, expected: Collection[str], now_ms: int) -> PolicyStatus:
    """A job has its own copy of its policy, so there can be jobs without any policy."""
    names = (expected or await _sample_indices(fetch)) if state.may_have_policies else ()
    entries, hidden = await RestIsm(fetch).explain_all(names)
    positions = {name: at for name, at in parse_positions(entries)[0].items() if not at.is_completed}
    policies = {name: IsmPolicy(body) for name, body in state.policies.items()}
    action_names = {name: policy.action_names for name, policy in policies.items()}
    errors = (_parse_error(name, entries[name], at, now_ms) for name, at in sorted(positions.items()))
    timeouts = (_find_timeout(name, at, policies.get(at.policy)) for name, at in positions.items())
    return PolicyStatus(
        uses_ism=state.may_have_policies or bool(positions),
        errors=tuple(filter(None, errors)),
        timeouts=tuple(filter(None, timeouts)),
        ism_actions={name: action_names.get(at.policy, ()) for name, at in positions.items()},
        hidden=replace(state, hidden=hidden).hidden_user_indices,
        managed=len(positions),
        missing={} if state.may_lack_policies else _find_missing_policies(positions, state.policies),
    )


async def _sample_indices(fetch: Requester) -> list[str]:
    """Return a few indices that show whether ISM hides any. They are spread over all names, like a role's patterns."""
    kinds = await fetch(NAMES, parse_names)
    names = sorted(name for name, kind in kinds.items() if kind is NameKind.INDEX)
    return names[:: len(names) // _SAMPLE_MAX + 1]


def _find_missing_policies(positions: Mapping[str, IsmPosition], policies: Mapping[str, Body]) -> dict[str, str]:
    return {name: at.policy for name, at in positions.items() if at.policy not in policies}


def _parse_error(index: str, entry: Json, position: IsmPosition, now_ms: int) -> PolicyError | None:
    info = entry.get("info") or {}
    cause = format_policy_failure(": ".join(str(info[key]) for key in ("message", "cause") if info.get(key)))
    error = PolicyError(index, position.action or "initialization", is_ism=True, cause=cause)
    if position.has_failed:
        return error
    if entry.get("enabled") is False:
        return replace(error, is_disabled=True, cause="")
    action, step = entry.get("action", {}), entry.get("step", {})
    # Each run first sets the step to `starting`. The action keeps its retry count even if the step works again.
    failed_ms = action.get("last_retry_time") or 0  # null after a retry by hand
    has_just_failed = failed_ms >= max(step.get("start_time", 0), now_ms - _RETRY_WITHIN_MS)
    if step.get("step_status") == "starting" and has_just_failed:
        return replace(error, is_retried=True, cause="")
    return replace(error, is_retried=True) if step.get("step_status") == "failed" else None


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


def parse_plugin_settings(body: Json) -> tuple[bool, set[str]]:
    """Return whether ISM is disabled, and the enabled filters. The defaults ignore a legacy cluster setting."""
    explicit = body.get("persistent", {}) | body.get("transient", {})
    enabled = explicit.get(ISM_ENABLED) or explicit.get(_LEGACY_ENABLED) or body.get("defaults", {}).get(ISM_ENABLED)
    return enabled == "false", parse_enabled_filters(body)
