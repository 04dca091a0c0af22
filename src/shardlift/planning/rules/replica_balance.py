"""Checks for OpenSearch's `awareness.balance`, which requires the same number of copies in each forced zone.

The engine enforces it only when an index is created or its replica count changes (AwarenessReplicaBalance).
"""

from collections.abc import Iterator, Sequence

from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    BALANCE,
    ClusterSettings,
    Finding,
    ForcedZones,
    Observation,
    ObservedIndex,
    get_forced_awareness_key,
)
from shardlift.planning.advice.remedy_requests import format_settings_update
from shardlift.planning.allocation.limits import parse_list_setting
from shardlift.planning.rules.rule_input import blocks, informs, warns


def is_replica_balance_enforced(settings: ClusterSettings) -> bool:
    """Return whether the engine rejects new indices whose copies do not divide evenly among the forced zones."""
    return settings.get_effective_value(BALANCE) == "true"


def check_replica_balance(observation: Observation, change: ForcedZones, final: Sequence[str]) -> Iterator[Finding]:
    """Yield findings about how a change of the forced zones affects new indices.

    `final` lists the forced zones after the change. The existing indices serve as examples of those that clients and
    rollovers will create.
    """
    settings = observation.settings
    if not is_replica_balance_enforced(settings):
        return
    sizes = {
        name: len(parse_list_setting(settings.get_effective_value(get_forced_awareness_key(name))))
        for name in parse_list_setting(settings.get_effective_value(AWARENESS_ATTRIBUTES))
    }
    before = max(sizes.values())
    after = max((sizes | {change.attribute: len(final)}).values())
    if before % after:
        unfit = [
            index.name
            for index in observation.indices
            if _is_replica_count_allowed(index, before) and not _is_replica_count_allowed(index, after)
        ]
        yield (blocks if unfit else warns)(
            format_names(unfit),
            reason=f"after the move, the engine rejects new indices whose copy count is not a multiple of {after}",
            evidence=f"{BALANCE} is true, and the number of forced values changes from {before} to {after}",
            remedy=advise(
                "{}; after the move, change number_of_replicas in the index templates, and enable the setting again",
                format_settings_update(settings, {BALANCE: "false"}),
            ),
        )
    elif change.emptied:
        yield informs(
            reason="during the move, the engine accepts new indices with any number of replicas",
            evidence=f"{BALANCE} is true, and would reject the usual number while fewer zones are forced",
            remedy="no action is needed: Shardlift disables the setting, and restores it at the end",
        )


def _is_replica_count_allowed(index: ObservedIndex, zones: int) -> bool:
    """Return whether the engine would accept a new index with the same replica count as this one.

    For an index with `auto_expand_replicas`, the upper bound is used as the replica count.
    """
    most = (
        index.settings["index.auto_expand_replicas"].partition("-")[2]
        if index.has_auto_expand_replicas
        else str(index.replicas)
    )
    return index.name.startswith(".") or not most.isdecimal() or (int(most) + 1) % zones == 0
