"""A cluster's settings without Shardlift's claim and temporary changes, as they are saved with a snapshot."""

from collections.abc import Iterable

from shardlift.execution.undo_log import LIMIT, TOKEN, VALUE, compute_reverted_value
from shardlift.model import ClusterSettings
from shardlift.model.claim import CLAIM_PREFIX
from shardlift.model.temporary_settings import encode_temporary_settings
from shardlift.planning.restore.global_state import TASK_SETTINGS
from shardlift.store.journal import SettingChange


def compute_original_settings(
    current: ClusterSettings, changes: Iterable[SettingChange], cluster_id: str
) -> ClusterSettings | None:
    """Revert the open entries of the undo log, which must come newest first.

    Returns None if another record has claimed the cluster, because the changes of its task are unknown.
    """
    claims = {key for key in current.persistent if key.startswith(CLAIM_PREFIX)}
    if claims - {CLAIM_PREFIX + cluster_id}:
        return None
    persistent = {key: value for key, value in current.persistent.items() if key not in claims}
    original = {"persistent": persistent, "transient": dict(current.transient)}
    for change in changes:
        if change.kind in {VALUE, TOKEN, LIMIT}:
            layer = original[change.layer]
            if (value := compute_reverted_value(change, layer.pop(change.key, None))) is not None:
                layer[change.key] = value
    return ClusterSettings(**original)


def describe_temporary_settings(current: ClusterSettings, original: ClusterSettings | None) -> str:
    """Return the record for the snapshot's metadata. It is empty if there is nothing to revert, or that is unknown."""
    if original is None or original.persistent == current.persistent:
        return ""
    keys = sorted(key for key in {*current.persistent, *original.persistent} if not key.startswith(CLAIM_PREFIX))
    pairs = {key: (current.persistent.get(key), original.persistent.get(key)) for key in keys}
    return encode_temporary_settings(
        {key: pair for key, pair in pairs.items() if pair[0] != pair[1] or key in TASK_SETTINGS}
    )
