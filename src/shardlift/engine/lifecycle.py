"""Reads the status of lifecycle and snapshot policies.

On Elasticsearch, one request for the cluster state has all of it, for any account that may monitor the cluster. Only
older releases need an explain request, which has a permission of its own.
Sources: `IndexLifecycleTransition`, `IndexLifecycleRunner` and `LifecycleOperationMetadata`.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from shardlift.engine.calls import Call, Requester, join_fields
from shardlift.engine.ism_status import fetch_plugin_status
from shardlift.engine.policy_failures import describe_read_failure, format_policy_failure
from shardlift.engine.snapshot_policies import SLM_RUN_FIELDS, parse_slm_policies
from shardlift.engine.transport import Json
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.lifecycle import PolicyError, PolicyStatus, ScheduleStatus, parse_ms

_EXTRA_TIMEOUT_S = 50.0  # the master serializes all mappings, even though the filter drops them
_POLL_INTERVAL = "indices.lifecycle.poll_interval"
_DEFAULT_POLL_INTERVAL_MS = 600_000
_CLOCK_SKEW_MS = 60_000
_STEP_FIELDS = (
    "action", "step", "step_time*", "step_info", "previous_step_info", "failed_step_retry_count",
    "is_auto_retryable_error",
)  # fmt: skip
_STATE_FIELDS = (
    "indices.*.settings.*lifecycle*", *(f"indices.*.ilm.{name}" for name in _STEP_FIELDS),
    "index_lifecycle.policies.*.version", "index_lifecycle.operation_mode", "snapshot_lifecycle.operation_mode",
    "lifecycle_operation", "data_stream.data_stream.*.indices.index_name", "data_stream.data_stream.*.lifecycle",
    *SLM_RUN_FIELDS,
)  # fmt: skip

POLICY_STATE = Call(
    "GET",
    "/_cluster/state/metadata",
    {"flat_settings": "true", "filter_path": join_fields("metadata.", _STATE_FIELDS)},
    extra_timeout_s=_EXTRA_TIMEOUT_S,
    accepts_master_timeout=True,
)
# The wildcard matches only the indices that the account may explain. Each of those has `managed`.
ILM_EXPLAIN = Call(
    "GET",
    "/*/_ilm/explain",
    {"expand_wildcards": "all", "filter_path": join_fields("indices.*.", ("managed", *_STEP_FIELDS))},
)
POLL_INTERVAL = Call(
    "GET",
    "/_cluster/settings",
    {"flat_settings": "true", "include_defaults": "true", "filter_path": "*.*poll_interval"},
    accepts_master_timeout=True,
)


class IlmFailure(NamedTuple):
    """A step that has failed. `retried_ms`: when ILM left the error step to try again, or None if it is still there."""

    error: PolicyError
    retried_ms: int | None


class IlmState(NamedTuple):
    """What the cluster state shows. `unexplained` are the indices whose step this release does not report there."""

    status: PolicyStatus
    failures: list[IlmFailure]
    unexplained: frozenset[str]


async def fetch_policy_status(
    fetch: Requester, engine: EngineKind, expected: Collection[str], now: datetime
) -> PolicyStatus:
    """Return the status of the engine's policies. It says what is unknown, instead of raising EngineError."""
    now_ms = int(now.timestamp() * 1000)
    if engine is EngineKind.OPENSEARCH:
        return await fetch_plugin_status(fetch, expected, now_ms)
    try:
        status, failures, unexplained = await fetch(POLICY_STATE, parse_policy_state)
    except EngineError as error:
        return PolicyStatus.from_read_failure(describe_read_failure(error))
    if unexplained:
        try:
            failures, explained = await fetch(ILM_EXPLAIN, parse_ilm_errors)
        except EngineError as error:
            return replace(status, errors=None, unknown=describe_read_failure(error))
        failures = [failure for failure in failures if failure.error.index in unexplained]
        status = replace(status, hidden=tuple(sorted(unexplained - explained)))
    return replace(status, errors=await _select_lasting_errors(fetch, failures, now_ms))


async def _select_lasting_errors(fetch: Requester, failures: list[IlmFailure], now_ms: int) -> tuple[PolicyError, ...]:
    """Return the errors of the steps that have not worked since they failed.

    ILM leaves the error step at one poll, and returns there at the next. It keeps the retry count until the step is
    done, which for a rollover can be weeks after the cause was fixed. So a retry that has outlasted two polls works.
    """
    interval_ms = _DEFAULT_POLL_INTERVAL_MS
    if any(failure.retried_ms is not None for failure in failures):
        with suppress(EngineError):
            interval_ms = await fetch(POLL_INTERVAL, parse_poll_interval)
    oldest_ms = now_ms - 2 * interval_ms - _CLOCK_SKEW_MS
    errors = (error for error, retried_ms in failures if retried_ms is None or retried_ms >= oldest_ms)
    return tuple(sorted(errors, key=lambda error: error.index))


def parse_policy_state(state: Json) -> IlmState:
    metadata = state.get("metadata", {})
    ilm, slm = metadata.get("index_lifecycle", {}), metadata.get("snapshot_lifecycle", {})
    modes = metadata.get("lifecycle_operation", {})  # from Elasticsearch 8.7, which ignores the two older fields
    indices, policies = metadata.get("indices", {}), _parse_index_policies(metadata)
    missing = {name: policy for name, policy in policies.items() if policy not in ilm.get("policies", {})}
    steps = {name: indices[name].get("ilm", {}) for name in policies.keys() - missing}
    status = PolicyStatus(
        is_stopped=modes.get("ilm_operation_mode", ilm.get("operation_mode", "RUNNING")) != "RUNNING",
        managed=len(policies),
        missing=missing,
        schedules=ScheduleStatus(
            parse_slm_policies(slm), modes.get("slm_operation_mode", slm.get("operation_mode", "RUNNING")) != "RUNNING"
        ),
    )
    reports_steps = any("ilm" in index for index in indices.values())
    return IlmState(status, _parse_failures(steps), frozenset(() if reports_steps else steps))


def _parse_index_policies(metadata: Json) -> dict[str, str]:
    """Return the policy of each index that ILM manages. It skips those that prefer their data stream's lifecycle."""
    with_stream_lifecycle = {
        index["index_name"]
        for stream in metadata.get("data_stream", {}).get("data_stream", {}).values()
        if "lifecycle" in stream and stream["lifecycle"].get("enabled", True)
        for index in stream["indices"]
    }
    return {
        name: settings[ILM_POLICY]
        for name, index in metadata.get("indices", {}).items()
        if (settings := index.get("settings", {})).get(ILM_POLICY)
        if name not in with_stream_lifecycle or settings.get("index.lifecycle.prefer_ilm") != "false"
    }


def parse_ilm_errors(body: Json) -> tuple[list[IlmFailure], frozenset[str]]:
    """Return the failed steps in an ILM explain response, and the names of all its indices."""
    indices = body.get("indices", {})
    return _parse_failures(indices), frozenset(indices)


def _parse_failures(steps: Mapping[str, Json]) -> list[IlmFailure]:
    """Parse the steps by index. In the cluster state, all their values are strings.

    A retried step that has `step_info` has run without an error, and waits. `previous_step_info` outlasts a failure,
    so it only gives the cause.
    """
    failures = []
    for name, step in steps.items():
        is_retried = str(step.get("is_auto_retryable_error")).lower() == "true"
        if step.get("step") == "ERROR":
            info, retried_ms = step.get("step_info"), None
        elif int(step.get("failed_step_retry_count", 0)) and "step_info" not in step:
            info, retried_ms = step.get("previous_step_info"), int(step.get("step_time") or step["step_time_millis"])
        else:
            continue
        action, cause = step.get("action", "initialization"), format_policy_failure(info)
        failures.append(IlmFailure(PolicyError(name, action, is_retried=is_retried, cause=cause), retried_ms))
    return failures


def parse_poll_interval(body: Json) -> int:
    """Return the time between two runs of ILM, in milliseconds."""
    values = body.get("defaults", {}) | body.get("persistent", {}) | body.get("transient", {})
    return parse_ms(values.get(_POLL_INTERVAL, "")) or _DEFAULT_POLL_INTERVAL_MS
