"""What is known to be wrong with lifecycle policies. The check, the status and the approval all report these."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Finding, Observation
from shardlift.model.lifecycle import PolicyError
from shardlift.planning.advice.policies import (
    ISM_IS_IDLE,
    advise_on_pin,
    advise_release,
    advise_retries,
    format_policy_errors,
    format_retries,
)
from shardlift.planning.lifecycle_work import ISM_PIN, find_pinned_indices
from shardlift.planning.rules.rule_input import warns

PIN_RULE = "no_pinned_indices"
_FINDINGS_MAX = 20
_TIMEOUT_HORIZON = timedelta(days=1)


def iter_policy_findings(observation: Observation) -> Iterator[Finding]:
    """Yield the findings for a cluster as it is now."""
    yield from iter_stuck_pin_findings(observation)
    yield from iter_failed_policy_findings(observation)
    if _is_ism_idle(observation):
        yield from iter_timeout_findings(observation)


def _is_ism_idle(observation: Observation) -> bool:
    return len({node.version for node in observation.nodes}) > 1


def find_stuck_pins(observation: Observation) -> dict[str, str]:
    """Return the pinned indices whose policy cannot finish the shrink, each with the cause."""
    policies, is_ism_idle = observation.policies, _is_ism_idle(observation)
    failed, stuck = policies.failed_indices, {}
    for name, setting in sorted(find_pinned_indices(observation).items()):
        if setting == ISM_PIN and is_ism_idle:
            stuck[name] = ISM_IS_IDLE
        elif policies.is_stopped or name in failed:
            stuck[name] = "ILM is stopped" if policies.is_stopped else "the policy has failed"
    return stuck


def iter_stuck_pin_findings(observation: Observation) -> Iterator[Finding]:
    pinned = find_pinned_indices(observation)
    for name, cause in list(find_stuck_pins(observation).items())[:_FINDINGS_MAX]:
        yield warns(
            name,
            reason="a lifecycle policy has pinned the index to one node, and cannot finish the shrink, so replicas "
            "stay unassigned after their node restarts, and the task fails at a shard's last copy",
            evidence=f"{pinned[name]} is set, and {cause}",
            remedy=(advise_release if cause == ISM_IS_IDLE else advise_on_pin)(name, pinned[name]),
            rule=PIN_RULE,
        )


def iter_failed_policy_findings(observation: Observation) -> Iterator[Finding]:
    """Yield one finding for all failed policies, except those that have left a pin."""
    pinned = find_pinned_indices(observation)
    if errors := [error for error in observation.policies.errors or () if error.index not in pinned]:
        yield warns(
            format_names([error.index for error in errors]),
            reason=f"the lifecycle policy of {pluralize(len(errors), 'index', 'indices')} has failed, so it no longer "
            "rolls over or deletes anything there",
            evidence=f"it has failed for {format_policy_errors(errors)}",
            remedy=advise_retries(errors),
            rule="no_failed_policies",
        )


def iter_timeout_findings(observation: Observation) -> Iterator[Finding]:
    """Yield one finding for the ISM actions that time out soon, unless ISM runs and finishes them first."""
    horizon_ms = (observation.at + _TIMEOUT_HORIZON).timestamp() * 1000
    timeouts = sorted(
        (entry for entry in observation.policies.timeouts if entry.at_ms < horizon_ms), key=lambda entry: entry.at_ms
    )
    if not timeouts:
        return
    times = [
        f"{entry.action} of {quote_name(entry.index)} at "
        f"{datetime.fromtimestamp(entry.at_ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"
        for entry in timeouts
    ]
    retries = format_retries([PolicyError(entry.index, entry.action, is_ism=True) for entry in timeouts])
    wait = "" if _is_ism_idle(observation) else "start the upgrade once it has finished; or "
    yield warns(
        format_names([entry.index for entry in timeouts]),
        reason="a running ISM action fails if its timeout passes while ISM is idle",
        evidence=f"the timeout ends for {format_names(times)}",
        remedy=advise("{}after the upgrade, retry an action that has failed with {}", wait, retries),
        rule="policies_keep_running",
    )
