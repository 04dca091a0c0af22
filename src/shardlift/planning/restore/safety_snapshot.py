"""Checks and warnings for data that is missing from the safety snapshot taken before a restore."""

import re
from collections.abc import Collection, Iterable, Sequence

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import ShardCopy
from shardlift.model.restore import SnapshotContents

_UNREADABLE_SHARD = re.compile(r"primary shard (is not allocated|hasn't been started)|CorruptIndexException")
# The engine checks the repository's own files with Lucene, too. It wraps such an error in this exception.
_DAMAGED_REPOSITORY = "CorruptStateException"
# The reasons for an unassigned primary that is corrupt, or has never had data since its creation or restore.
_WITHOUT_DATA = frozenset({"ALLOCATION_FAILED", "INDEX_CREATED", "NEW_INDEX_RESTORED", "EXISTING_INDEX_RESTORED"})


def is_shard_unreadable(reason: str) -> bool:
    """Return whether a snapshot failure message shows that the shard itself is unreadable.

    If the snapshot failed for any other reason, the shard may be intact.
    """
    return _UNREADABLE_SHARD.search(reason) is not None and _DAMAGED_REPOSITORY not in reason


def list_indices_on_absent_nodes(replaced: Collection[str], copies: Collection[ShardCopy]) -> list[str]:
    """Return the replaced indices with an unassigned primary whose data may be on a node that has left."""
    unassigned = {copy.group for copy in copies if copy.primary and copy.node is None and copy.index in replaced}
    return sorted(
        {
            copy.index
            for copy in copies
            if copy.group in unassigned
            and (copy.unassigned_reason not in _WITHOUT_DATA if copy.primary else copy.unassigned_reason == "NODE_LEFT")
        }
    )


def warn_about_unassigned_primaries(replaced: Collection[str], copies: Iterable[ShardCopy]) -> tuple[str, ...]:
    """Return the warning for the confirmation prompt, if the safety snapshot will miss an index."""
    unassigned = sorted({copy.index for copy in copies if copy.primary and copy.node is None} & {*replaced})
    if not unassigned:
        return ()
    warning = (
        "the safety snapshot cannot save indices with unassigned primaries: "
        f"{format_names([*map(quote_name, unassigned)])}"
    )
    return (warning,)


def list_unsaved_indices(replaced: Sequence[str], contents: SnapshotContents | None) -> tuple[str, ...]:
    """Return the replaced indices that the safety snapshot cannot restore.

    `contents` is None if there is no snapshot.
    """
    saved = set() if contents is None else {*contents.indices} - contents.incomplete
    return tuple(index for index in replaced if index not in saved)


def warn_about_unsaved_indices(unsaved: Sequence[str]) -> tuple[str, ...]:
    """Return a warning about replaced indices whose previous data was not saved, for the restore's result."""
    if not unsaved:
        return ()
    return (
        f"no safety snapshot has the previous data of {format_names([*map(quote_name, unsaved)])}: it was not readable",
    )
