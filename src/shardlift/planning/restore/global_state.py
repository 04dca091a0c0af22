"""The settings that a restored global state must lose, because a task had set them when the snapshot was taken."""

from collections.abc import Collection, Mapping

from shardlift.model import ALLOCATION_ENABLE, BALANCE, EXCLUDE_ID, EXCLUDE_NAME, REBALANCE, RECOVERIES, ClusterSettings
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.cluster_objects import ClusterObjects
from shardlift.model.restore import SnapshotContents
from shardlift.model.restore_record import GlobalStateCorrection
from shardlift.model.temporary_settings import decode_temporary_settings
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT

TASK_SETTINGS = (EXCLUDE_NAME, EXCLUDE_ID, ALLOCATION_ENABLE, REBALANCE, RECOVERIES, RECOVERY_LIMIT, BALANCE)
"""What a task may have changed if a snapshot has a claim. The engine saves the global state at the snapshot's end."""


def plan_correction(
    contents: SnapshotContents,
    saved: ClusterObjects | None,
    settings: ClusterSettings,
    own_repositories: Collection[str],
    repository: str,
) -> GlobalStateCorrection:
    """Plan the correction from the target's settings and repositories before the restore."""
    temporary, original = decode_temporary_settings(contents.temporary_settings), saved and saved.settings
    known = (original or settings).persistent
    if temporary is not None:
        known = {key: value for key, (_, value) in temporary.items() if value is not None}
    return GlobalStateCorrection(
        temporary=temporary or {},
        originals={key: known[key] for key in TASK_SETTINGS if key in known},
        is_guess=temporary is None and original is None,
        claims={key: value for key, value in settings.persistent.items() if key.startswith(CLAIM_PREFIX)},
        own_repositories=frozenset(own_repositories),
        source_repository=repository,
    )


def list_setting_changes(
    correction: GlobalStateCorrection, persistent: Mapping[str, str], in_use: Collection[str]
) -> dict[str, str | None]:
    """Return the changes in their order. The claims come last, because they show that the others are not done yet.

    `in_use`: the settings that a task of the target has changed since, which are left alone.
    """
    claims = [key for key in persistent if key.startswith(CLAIM_PREFIX) and key not in {*correction.claims, *in_use}]
    wanted = {key: correction.originals.get(key) for key in TASK_SETTINGS if claims}
    wanted |= {key: old for key, (ours, old) in correction.temporary.items() if persistent.get(key) == ours}
    wanted |= {**correction.claims, **dict.fromkeys(claims)}
    return {key: value for key, value in wanted.items() if value != persistent.get(key) and key not in in_use}


def find_guessed_settings(
    correction: GlobalStateCorrection, persistent: Mapping[str, str], changed: Collection[str]
) -> dict[str, str]:
    """Return the values that are about to be dropped, although they may be the operator's."""
    dropped = {key: persistent[key] for key in changed if key in TASK_SETTINGS and key in persistent}
    if not (correction.is_guess or correction.temporary):
        return {}
    return {key: value for key, value in dropped.items() if value != correction.temporary.get(key, (None, None))[0]}


def warn_about_dropped_settings(dropped: Mapping[str, str]) -> tuple[str, ...]:
    problem = "the snapshot was taken during a Shardlift task, and does not show which settings were temporary"
    listed = ", ".join(f"{key}={value}" for key, value in dropped.items())
    return (f"{problem}. These were not restored, so set any that were yours: {listed}",) if dropped else ()
