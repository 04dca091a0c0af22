"""Advice about lifecycle policies. It never changes a setting of an index while a policy manages that setting."""

from collections.abc import Iterator, Mapping, Sequence

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import EngineKind
from shardlift.model.lifecycle import ISM_ENABLED, PolicyError, ReadFailure, SnapshotPolicy
from shardlift.planning.advice.remedy_requests import format_index_update
from shardlift.planning.lifecycle_work import ILM_PIN, ISM_PIN

ISM_IS_IDLE = "ISM runs no policies while the nodes have different versions"
_REQUESTS_MAX = 10


def advise_on_hidden_status(engine: EngineKind) -> str:
    """Return the remedy for an account from which the engine hides the policy status of an index."""
    return advise("give the account the role shardlift as `shardlift cluster role {} --upgrade` prints it", engine)


def advise_role_update(engine: EngineKind) -> str:
    """Return the remedy for an account that may not read a status. It may be meant to stay read-only."""
    return advise("update the account's role from `shardlift cluster role {}`, with --upgrade if it upgrades", engine)


def advise_on_unknown_status(engine: EngineKind, failure: ReadFailure) -> str:
    return advise_role_update(engine) if failure.is_denied else "remove that cause, then check again"


def advise_start(*, is_ism: bool) -> str:
    """Return the remedy for a stopped ILM or ISM. It catches up, which an operator may have wanted to prevent."""
    start = _format_ism_switch(enabled=True) if is_ism else request("POST _ilm/start")
    return advise("let it catch up, which also deletes the indices that are due, with {}", start)


def _format_ism_switch(*, enabled: bool) -> str:
    """This overrides the legacy setting and the configuration file too."""
    return request(
        "PUT _cluster/settings", body={"persistent": {ISM_ENABLED: enabled}, "transient": {ISM_ENABLED: None}}
    )


def advise_on_missing_policies(missing: Mapping[str, str]) -> str:
    """Return the remedy for the indices, each with its ILM policy, for which that does not exist."""
    removals = [request("POST {}/_ilm/remove", name) for name in sorted(missing)[:_REQUESTS_MAX]]
    return advise(
        "create {} again, from a snapshot or your own definition; or take an index out of ILM, which then never "
        "deletes it, with {}",
        format_names([quote_name(name) for name in sorted(set(missing.values()))]),
        _join_requests(removals, len(missing)),
    )


def advise_slm_start() -> str:
    return advise("start it with {}", request("POST _slm/start"))


def advise_schedule_start(policy: SnapshotPolicy) -> str:
    """A restore turns off the policies of another cluster, which would write to that cluster's repository."""
    if policy.original is None:
        start = request("POST _plugins/_sm/policies/{}/_start", policy.name)
        return advise("if no other cluster uses its repository, start it with {}", start)
    resume = request("PUT _slm/policy/{}", policy.name, body={**policy.original, "repository": "NAME"})
    return advise("register a repository that no other cluster uses, and give its name in {}", resume)


def advise_on_failed_run(policy: SnapshotPolicy, engine: EngineKind) -> str:
    """Return the remedy for a snapshot policy whose last run has failed. SM has no request that runs one."""
    fix = "fix that cause"
    if "readonly" in policy.failure:  # as after a restore, where making it writable corrupts the original's backups
        fix = "give the policy a repository to which no other cluster writes"
    if engine is EngineKind.ELASTICSEARCH:
        return advise("{}, then run the policy with {}", fix, request("POST _slm/policy/{}/_execute", policy.name))
    explain = request("GET _plugins/_sm/policies/{}/_explain", policy.name)
    return advise("{}; {} shows the next run and its result", fix, explain)


def advise_on_pin(index: str, setting: str) -> str:
    """Return the remedy for an index that its policy has pinned with this setting, and has not released."""
    if setting == ILM_PIN:
        return advise(
            "let its policy finish the shrink: fix the cause that {} shows, and repeat a failed step with {}; or take "
            "the index out of its policy, which then no longer deletes it: {}",
            request("GET {}/_ilm/explain", index),
            request("POST {}/_ilm/retry", index),
            request("POST {}/_ilm/remove", index),
        )
    return advise(
        "let its policy finish the shrink: fix the cause that {} shows; or {}",
        request("GET _plugins/_ism/explain/{}", index),
        advise_release(index, setting),
    )


def advise_release(index: str, setting: str) -> str:
    """Return the remedy for a pin that the policy cannot release. The pin stays when the policy is detached."""
    if setting == ILM_PIN:
        return advise(
            "take the index out of its policy, which then no longer deletes it, with {}, and release it with {}",
            request("POST {}/_ilm/remove", index),
            format_index_update([index], {ILM_PIN: None}),
        )
    return advise(
        "note the policy that {} names, detach it with {}, release the index with {}, and attach the policy again",
        request("GET _plugins/_ism/explain/{}", index),
        request("POST _plugins/_ism/remove/{}", index),
        format_index_update([index], {ISM_PIN: None}),
    )


def iter_policy_remedies(errors: Sequence[PolicyError]) -> Iterator[str]:
    """Yield a remedy for the policies that have failed, one for those that will, and one for each stalled shrink."""
    if failed := [error for error in errors if not (error.is_stalled or error.is_overdue)]:
        for group in group_by_remedy(failed):
            yield advise("the lifecycle policy failed for {}: {}", format_policy_errors(group), advise_retries(group))
    if overdue := [error for error in errors if error.is_overdue]:
        yield advise(
            "the timeout of {} has passed, so ISM will fail it at its next run. After that, send {}",
            format_policy_errors(overdue),
            format_retries(overdue),
        )
    for error in errors:
        if error.is_stalled:
            yield advise(
                "ISM has pinned {} for a shrink, which waits for replicas that the pin keeps unassigned: {}",
                quote_name(error.index),
                advise_release(error.index, ISM_PIN),
            )


def format_policy_errors(errors: Sequence[PolicyError]) -> str:
    return format_names([f"{quote_name(error.index)} ({error.step})" for error in errors])


def group_by_remedy(errors: Sequence[PolicyError]) -> list[list[PolicyError]]:
    groups: dict[tuple[bool, bool], list[PolicyError]] = {}
    for error in errors:
        groups.setdefault((error.is_disabled, error.is_retried), []).append(error)
    return [groups[key] for key in sorted(groups)]


def advise_retries(errors: Sequence[PolicyError]) -> str:
    """Return the remedy for one group of `group_by_remedy`."""
    first, names = errors[0], [error.index for error in errors[:_REQUESTS_MAX]]
    if first.is_disabled:  # the retry API refuses a job that has not failed
        off, on = _format_ism_switch(enabled=False), _format_ism_switch(enabled=True)
        return advise("restart ISM, which enables all jobs again, with {} and {}", off, on)
    template = "GET _plugins/_ism/explain/{}" if first.is_ism else "GET {}/_ilm/explain"
    explain = request(template.format(",".join(["{}"] * len(names))), *names)
    if first.is_retried:
        return advise("fix the cause that {} shows; {} retries by itself", explain, "ISM" if first.is_ism else "ILM")
    return advise("fix the cause that {} shows, then retry with {}", explain, format_retries(errors))


def format_retries(errors: Sequence[PolicyError]) -> str:
    """Return one request for each index, because ILM refuses all if one has recovered."""
    retries = [
        request("POST _plugins/_ism/retry/{}" if error.is_ism else "POST {}/_ilm/retry", error.index)
        for error in errors[:_REQUESTS_MAX]
    ]
    return _join_requests(retries, len(errors))


def _join_requests(requests: Sequence[str], total: int) -> str:
    return join_remedies(" and ", requests) + ", and likewise for the others" * (total > len(requests))
