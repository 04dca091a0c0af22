"""What ILM, or the lifecycle of a data stream, would do to a restored index. Both count from its original dates."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from shardlift.model import ClusterSettings
from shardlift.model.cluster_objects import (
    FUTURE_DATE,
    ILM_POLICY,
    ORIGINATION_DATE,
    ROLLOVER_ALIAS,
    Body,
    ClusterObjects,
    IndexLinks,
    ObjectKind,
    PolicyStep,
)
from shardlift.model.lifecycle import parse_ms
from shardlift.planning.lifecycle_dates import awaits_rollover, predict_deletion_ms

STREAM_LIFECYCLE = "data stream lifecycle"
"""The name that stands for a data stream's own retention, in place of a policy."""

_GRACE_MS = 24 * 3600 * 1000  # an operator needs time to use the data, or to change the policy
_RESTING_ACTIONS = frozenset({"init", "complete", "completed"})
_POLLED_STEPS = ("check-", "wait-for-", "branch-")
_HARMLESS_ACTIONS = frozenset({"allocate", "forcemerge", "migrate", "readonly", "rollover", "set_priority", "unfollow"})
_DEFAULT_RETENTION = "data_streams.lifecycle.retention.default"
_MAX_RETENTION = "data_streams.lifecycle.retention.max"


@dataclass(frozen=True, slots=True)
class DueIndex:
    """An index that would be deleted within a day. `suspension` and `resumption` are updates of its settings."""

    index: str
    policy: str
    suspension: Mapping[str, str | None]
    resumption: Mapping[str, str | None]
    is_write_index: bool


def is_due_soon(due_ms: int | None, now_ms: int) -> bool:
    return due_ms is not None and due_ms <= now_ms + _GRACE_MS


def iter_due_indices(
    names: Iterable[str], saved: ClusterObjects, target: ClusterObjects, settings: ClusterSettings, now_ms: int
) -> Iterator[DueIndex]:
    """Yield those of the target's indices that are due for deletion.

    A data stream's lifecycle applies as soon as a backing index has no ILM policy. Only a later date holds it off.
    Source: `DataStream.getGenerationLifecycleDate`.
    """
    write_indices = {*target.find_write_indices().values()}
    streams = {index: stream for stream in target.stream_retentions for index in target.data_streams[stream]}
    for name in names:
        index, is_write_index = target.indices[name], name in write_indices
        created_ms = parse_ms(index.settings.get("index.creation_date", ""))
        rolled_ms = index.rolled_over_ms or (now_ms if is_write_index else created_ms)
        suspension: dict[str, str | None] = {ORIGINATION_DATE: FUTURE_DATE} if name in streams else {}
        policy = index.settings.get(ILM_POLICY)
        if policy and (name not in streams or index.settings.get("index.lifecycle.prefer_ilm") != "false"):
            due_ms = predict_deletion_ms(index, _get_policy_body(policy, saved, target), rolled_ms)
            is_due = is_due_soon(due_ms, now_ms) or _is_being_deleted(index)
            suspension[ILM_POLICY] = None
        elif name in streams and not is_write_index:
            start_ms = parse_ms(index.settings.get(ORIGINATION_DATE, "")) or rolled_ms
            own = target.stream_retentions[streams[name]] or settings.get_effective_value(_DEFAULT_RETENTION)
            limits = filter(None, (own, settings.get_effective_value(_MAX_RETENTION)))
            policy, is_due = None, any(is_due_soon(start_ms + parse_ms(limit), now_ms) for limit in limits)
        else:
            continue
        if is_due:
            resumption = {key: index.settings.get(key) for key in suspension}
            yield DueIndex(name, policy or STREAM_LIFECYCLE, suspension, resumption, is_write_index)


def list_former_write_indices(names: Iterable[str], target: ClusterObjects) -> list[str]:
    """Return the indices whose rollover ILM would wait for in vain, because their alias has a different write index."""
    writers = target.find_write_indices()
    return [
        name
        for name in names
        if (policy := target.get_ilm_policy((index := target.indices[name]).settings.get(ILM_POLICY, "")))
        if awaits_rollover(index, policy) and writers.get(index.settings.get(ROLLOVER_ALIAS, ""), name) != name
    ]


def list_indices_without_step(restored: Iterable[str], saved: ClusterObjects, target: ClusterObjects) -> list[str]:
    """Return the indices with an ILM policy whose step, and so whose age, the cluster state does not show."""
    policies = {*saved.get_definitions(ObjectKind.ILM_POLICY), *target.get_definitions(ObjectKind.ILM_POLICY)}
    return [
        name
        for name in restored
        if (index := target.indices.get(name)) and not index.policy_step and index.settings.get(ILM_POLICY) in policies
    ]


def find_interrupted_steps(names: Iterable[str], objects: ClusterObjects) -> dict[str, PolicyStep]:
    """Return the steps in which the snapshot may have caught an ILM action.

    ILM starts a step that sends a request only when an index enters it, or after a master election. A restored index
    is already in its step, and would stay there. Source: `IndexLifecycleRunner.maybeRunAsyncAction`.
    """
    return {
        name: step
        for name in names
        if (step := objects.indices[name].policy_step) and step.action not in _RESTING_ACTIONS
        if not (step.has_failed or step.name.startswith(_POLLED_STEPS))
    }


def is_harmless_to_repeat(step: PolicyStep) -> bool:
    """Other actions, such as a shrink, delete the index in favor of one that may not have been restored."""
    return step.action in _HARMLESS_ACTIONS


def _is_being_deleted(index: IndexLinks) -> bool:
    """Return whether the index has entered the delete phase. It completes that phase even if the policy has changed."""
    step = index.policy_step
    return step is not None and step.phase == "delete" and not step.is_at_end_of_phase


def _get_policy_body(name: str, saved: ClusterObjects, target: ClusterObjects) -> Body:
    return target.get_ilm_policy(name) or saved.get_ilm_policy(name)
