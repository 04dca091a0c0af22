"""The dates of an ILM policy, for restores and rebuilds.

ILM counts an index's age from its creation, or from its rollover if the policy has one. It records that date with the
index's step, and a shrunk index inherits it. `index.lifecycle.origination_date` overrides both. Sources:
`IndexLifecycleRunner`, `InitializePolicyContextStep`, `UpdateRolloverLifecycleDateStep`, `WaitForRolloverReadyStep`.
"""

from shardlift.model.cluster_objects import (
    INDEXING_COMPLETE,
    ORIGINATION_DATE,
    ROLLOVER_ALIAS,
    Body,
    IndexLinks,
)
from shardlift.model.lifecycle import parse_ms

_ACTIONS_UP_TO_ROLLOVER = frozenset({"set_priority", "unfollow", "rollover"})


def has_rollover_ahead(index: IndexLinks, policy: Body) -> bool:
    """Return whether the policy has a rollover action that it has not finished for this index.

    `policy` is empty if its definition is unknown. An index without a recorded step counts as being at the start.
    """
    step = index.policy_step
    if step is not None and step.action == "rollover":  # the index keeps a phase's definition until it leaves it
        return True
    if (
        step is not None
        and step.phase != "new"
        and not (step.phase == "hot" and step.action in _ACTIONS_UP_TO_ROLLOVER)
    ):
        return False
    if not policy:
        return ROLLOVER_ALIAS in index.settings or index.rolled_over_ms is not None
    return "rollover" in policy.get("phases", {}).get("hot", {}).get("actions", {})


def awaits_rollover(index: IndexLinks, policy: Body) -> bool:
    """Return whether the policy cannot continue until the index has been rolled over."""
    is_rolled_over = index.rolled_over_ms is not None or index.settings.get(INDEXING_COMPLETE) == "true"
    return has_rollover_ahead(index, policy) and not is_rolled_over


def find_policy_start_ms(index: IndexLinks, policy: Body, rollover_ms: int | None = None) -> int | None:
    """Return the time from which the policy counts the index's age, or None if that is not known yet.

    `rollover_ms` is the time to assume for a rollover that the index does not record.
    """
    if awaits_rollover(index, policy) and rollover_ms is None:
        return None
    if origination_ms := parse_ms(index.settings.get(ORIGINATION_DATE, "")):
        return origination_ms
    if has_rollover_ahead(index, policy):
        return index.rolled_over_ms or rollover_ms
    recorded_ms = None if index.policy_step is None else index.policy_step.start_ms
    return recorded_ms or parse_ms(index.settings.get("index.creation_date", ""))


def predict_deletion_ms(index: IndexLinks, policy: Body, rollover_ms: int | None = None) -> int | None:
    """Return when the policy deletes the index, or None if it never does or `find_policy_start_ms` is unknown."""
    phase = policy.get("phases", {}).get("delete", {})
    start_ms = find_policy_start_ms(index, policy, rollover_ms)
    if start_ms is None or "delete" not in phase.get("actions", {}):
        return None
    return start_ms + parse_ms(phase.get("min_age", ""))
