"""What is known to be wrong with lifecycle and snapshot policies, for the check, the status and the approval."""

from collections.abc import Collection, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, Observation
from shardlift.model.cluster_objects import ILM_POLICY
from shardlift.model.lifecycle import ISM_ENABLED, PolicyError, PolicyStatus, ScheduleStatus
from shardlift.planning.advice.policies import (
    ISM_IS_IDLE,
    advise_on_failed_run,
    advise_on_missing_policies,
    advise_on_pin,
    advise_on_unknown_status,
    advise_release,
    advise_retries,
    advise_role_update,
    advise_schedule_start,
    advise_slm_start,
    advise_start,
    format_policy_errors,
    format_retries,
    group_by_remedy,
)
from shardlift.planning.lifecycle_work import ISM_PIN, find_pinned_indices
from shardlift.planning.rules.rule_input import informs, warns

PIN_RULE = "no_pinned_indices"
LIFECYCLE_RULE = "no_failed_policies"
SCHEDULE_RULE = "no_failed_snapshot_policies"
_FINDINGS_MAX = 20
_TIMEOUT_HORIZON = timedelta(days=1)


def iter_policy_findings(observation: Observation) -> Iterator[Finding]:
    """Yield the findings about lifecycle policies for a cluster as it is now, with those that concern a task."""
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
            stopped = "ISM is disabled" if setting == ISM_PIN else "ILM is stopped"
            stuck[name] = stopped if policies.is_stopped else "the policy has failed"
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
    """Yield the findings of `iter_lifecycle_findings`, except for an index that has left a pin, which has its own."""
    status, pinned = observation.policies, find_pinned_indices(observation)
    errors = status.errors and tuple(error for error in status.errors if error.index not in pinned)
    if observation.nodes:
        yield from iter_lifecycle_findings(replace(status, errors=errors), observation.nodes[0].engine)


def iter_lifecycle_findings(status: PolicyStatus, engine: EngineKind) -> Iterator[Finding]:
    """Yield what keeps ILM or ISM from rolling over and deleting indices, followed by what is unknown."""
    is_ism = status.uses_ism
    if status.is_stopped and (status.managed or is_ism):
        yield warns(
            reason=f"{'ISM is disabled' if is_ism else 'ILM is stopped'}, so no index rolls over or is deleted",
            evidence=f"{ISM_ENABLED} is false" if is_ism else f"it manages {_count_indices(status.managed)}",
            remedy=advise_start(is_ism=is_ism),
            rule=LIFECYCLE_RULE,
        )
    yield from iter_stuck_index_findings(status, status.failed_indices)
    if is_ism and status.missing:
        yield informs(
            format_names(sorted(status.missing)),
            reason=f"the ISM policy of {_count_indices(len(status.missing))} was deleted, so new indices do not get it",
            evidence=f"ISM continues with its own copy of {_format_policies(status.missing.values())}",
            remedy="make sure that the ism_template of another policy matches the next index of each series",
            rule=LIFECYCLE_RULE,
        )
    if status.hidden:
        yield informs(
            format_names(status.hidden),
            reason=f"cannot check the lifecycle policy of {_count_indices(len(status.hidden))}",
            evidence="the engine omits each index whose policy status the account may not read",
            remedy=advise_role_update(engine),
            rule=LIFECYCLE_RULE,
        )
    if status.unknown is not None:
        yield informs(
            reason="cannot check whether the lifecycle policies work",
            evidence=status.unknown.cause,
            remedy=advise_on_unknown_status(engine, status.unknown),
            rule=LIFECYCLE_RULE,
        )


def iter_stuck_index_findings(status: PolicyStatus, names: Collection[str]) -> Iterator[Finding]:
    """Yield a finding for each way in which some of these indices are stuck in their policy."""
    stuck = status.failed_indices.intersection(names)
    for errors in group_by_remedy([error for error in status.errors or () if error.index in stuck]):
        first = errors[0]
        state = "is disabled" if first.is_disabled else "keeps failing" if first.is_retried else "has failed"
        cause = f"; {quote_name(first.index)} reports {first.cause}" if first.cause else ""
        yield warns(
            format_names([error.index for error in errors]),
            reason=f"the lifecycle policy of {_count_indices(len(errors))} {state}, so it no longer rolls over or "
            "deletes anything there",
            evidence=f"it {state} for {format_policy_errors(errors)}{cause}",
            remedy=advise_retries(errors),
            rule=LIFECYCLE_RULE,
        )
    if not status.uses_ism and (missing := {name: status.missing[name] for name in stuck & status.missing.keys()}):
        yield warns(
            format_names(sorted(missing)),
            reason=f"the lifecycle policy of {_count_indices(len(missing))} does not exist, so nothing rolls over or "
            "is deleted there",
            evidence=f"{ILM_POLICY} is {_format_policies(missing.values())}",
            remedy=advise_on_missing_policies(missing),
            rule=LIFECYCLE_RULE,
        )


def iter_schedule_findings(status: ScheduleStatus, engine: EngineKind) -> Iterator[Finding]:
    """Yield what keeps SLM or SM from taking or deleting snapshots, followed by what is unknown."""
    if status.is_stopped and status.policies:
        yield warns(
            reason="SLM is stopped, so the cluster takes no scheduled snapshots",
            evidence=f"it does not run {_format_policies([policy.name for policy in status.policies])}",
            remedy=advise_slm_start(),
            rule=SCHEDULE_RULE,
        )
    for policy in [policy for policy in status.policies if policy.failure or not policy.is_enabled][:_FINDINGS_MAX]:
        if policy.is_enabled:
            reason = f"the snapshot policy's last {'deletion' if policy.is_deletion else 'snapshot'} has failed"
            evidence, remedy = policy.failure, advise_on_failed_run(policy, engine)
        else:
            reason = "the snapshot policy is disabled, so it takes and deletes no snapshots"
            evidence = "enabled is false" if policy.original is None else "a restore has paused it"
            remedy = advise_schedule_start(policy)
        has_substitute = not policy.is_enabled and any(other.is_enabled for other in status.policies)
        report = informs if has_substitute else warns
        yield report(policy.name, reason=reason, evidence=evidence, remedy=remedy, rule=SCHEDULE_RULE)
    if status.unknown is not None:
        yield informs(
            reason="cannot check whether the snapshot policies work",
            evidence=status.unknown.cause,
            remedy=advise_on_unknown_status(engine, status.unknown),
            rule=SCHEDULE_RULE,
        )


def _count_indices(count: int) -> str:
    return pluralize(count, "index", "indices")


def _format_policies(names: Collection[str]) -> str:
    return format_names([quote_name(name) for name in sorted(set(names))])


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
