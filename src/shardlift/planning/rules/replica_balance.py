"""Checks for OpenSearch's `awareness.balance`, which requires the same number of copies in each forced zone.

The engine enforces it only when an index is created or its replica count changes (AwarenessReplicaBalance).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from shardlift.model import (
    AWARE_OF,
    BALANCE,
    ClusterSettings,
    Finding,
    ForcedZones,
    IndexSeen,
    Observation,
    forced_setting,
)
from shardlift.planning.advice.changes import change_settings
from shardlift.planning.allocation.limits import words
from shardlift.planning.rules.rule_input import blocks, warns
from shardlift.text.readable import some
from shardlift.text.remedy import advise


def balanced(settings: ClusterSettings) -> bool:
    """Return whether the engine rejects new indices whose copies do not divide evenly among the forced zones."""
    return settings.effective(BALANCE) == "true"


def balance_findings(seen: Observation, change: ForcedZones, final: Sequence[str]) -> Iterator[Finding]:
    """Yield findings about how a change of the forced zones affects new indices.

    `final` lists the forced zones after the change. The existing indices serve as examples of those that clients and
    rollovers will create.
    """
    settings = seen.settings
    if not balanced(settings):
        return
    sizes = {name: len(words(settings.effective(forced_setting(name)))) for name in words(settings.effective(AWARE_OF))}
    before, after = max(sizes.values()), max((sizes | {change.attribute: len(final)}).values())
    if before % after:
        unfit = [index.name for index in seen.indices if _fits(index, before) and not _fits(index, after)]
        yield (blocks if unfit else warns)(
            some(unfit),
            reason=f"after the move, the engine rejects new indices whose copy count is not a multiple of {after}",
            evidence=f"{BALANCE} is true, and the number of forced values changes from {before} to {after}",
            remedy=advise(
                "{}; after the move, change number_of_replicas in the index templates, and enable the setting again",
                change_settings(settings, {BALANCE: "false"}),
            ),
        )
    elif change.emptied:
        yield warns(
            reason="during the move, the engine accepts new indices with any number of replicas",
            evidence=f"{BALANCE} is true, and would reject the usual number while fewer zones are forced",
            remedy="no action is needed: Shardlift disables the setting, and restores it at the end",
        )


def _fits(index: IndexSeen, zones: int) -> bool:
    """Return whether the engine would create an index like this. `auto_expand_replicas` counts with its upper bound."""
    most = index.settings["index.auto_expand_replicas"].partition("-")[2] if index.expands else str(index.replicas)
    return index.name.startswith(".") or not most.isdecimal() or (int(most) + 1) % zones == 0
