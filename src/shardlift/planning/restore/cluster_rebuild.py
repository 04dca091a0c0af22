"""Recognizes the restores that rebuild a cluster: into one without data, or with only that of the same snapshot."""

from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta

from shardlift.model import ObservedIndex, ObservedSnapshot
from shardlift.model.restore import NameKind, SnapshotContents
from shardlift.planning.restore.selection import (
    AUDIT_LOG,
    BACKING_PREFIXES,
    SECURITY_FEATURE,
    SYSTEM_PREFIXES,
    list_plain_security_indices,
)

_COMPLETION_PERIOD = timedelta(days=7)  # afterward, the cluster is in use, and its own state needs protection
_SYSTEM_BACKING = tuple(backing + system for backing in BACKING_PREFIXES for system in SYSTEM_PREFIXES)


def is_user_data(name: str) -> bool:
    """Return whether an index or data stream exists only because a user has written to the cluster."""
    if name.startswith(BACKING_PREFIXES):
        return not name.startswith(_SYSTEM_BACKING)
    return not name.startswith((*SYSTEM_PREFIXES, AUDIT_LOG))


def has_user_data(names: Mapping[str, NameKind]) -> bool:
    return any(is_user_data(name) for name, kind in names.items() if kind is not NameKind.ALIAS)


def is_restored_from(
    snapshot: ObservedSnapshot, contents: SnapshotContents, indices: Iterable[ObservedIndex], now: datetime
) -> bool:
    """Return whether some indices are from the snapshot, and all others are both younger and recent.

    A restored index has the creation date of its original.
    """
    ended_s = snapshot.ended_at.timestamp() if snapshot.ended_at else 0
    until_s = max(ended_s, (now - _COMPLETION_PERIOD).timestamp())
    older = {index.name for index in indices if is_user_data(index.name) and (index.created_at_s or 0) <= until_s}
    return bool(older) and older <= {*contents.indices}


def list_skipped_features(contents: SnapshotContents, restored: Collection[str]) -> tuple[str, ...]:
    """Return the feature states of which no index is among the restored ones."""
    features = {SECURITY_FEATURE: tuple(list_plain_security_indices(contents)), **contents.feature_states}
    return tuple(sorted(name for name, indices in features.items() if indices and {*indices}.isdisjoint(restored)))
