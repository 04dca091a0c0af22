"""Advice about lifecycle policies. It never changes a setting of an index while a policy manages that setting."""

from collections.abc import Iterator, Sequence

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import EngineKind
from shardlift.model.lifecycle import PolicyError
from shardlift.planning.advice.remedy_requests import format_index_update
from shardlift.planning.lifecycle_work import ILM_PIN, ISM_PIN

ISM_IS_IDLE = "ISM runs no policies while the nodes have different versions"
_REQUESTS_MAX = 10


def advise_on_hidden_status(engine: EngineKind) -> str:
    """Return the remedy for an account from which the engine hides the policy status of an index."""
    return advise("give the account the role shardlift as `shardlift cluster role {} --upgrade` prints it", engine)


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
        yield advise("the lifecycle policy failed for {}: {}", format_policy_errors(failed), advise_retries(failed))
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


def advise_retries(errors: Sequence[PolicyError]) -> str:
    explain = "GET _plugins/_ism/explain" if errors[0].is_ism else "GET */_ilm/explain"
    return advise("fix the cause that {} shows, then retry with {}", explain, format_retries(errors))


def format_retries(errors: Sequence[PolicyError]) -> str:
    """Return one request for each index, because ILM refuses all if one has recovered."""
    retries = [
        request("POST _plugins/_ism/retry/{}" if error.is_ism else "POST {}/_ilm/retry", error.index)
        for error in errors[:_REQUESTS_MAX]
    ]
    return join_remedies(" and ", retries) + ", and likewise for the others" * (len(errors) > _REQUESTS_MAX)
