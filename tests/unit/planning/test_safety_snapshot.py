"""Tests for the shard failures that a safety snapshot tolerates.

The failure reasons are shortened messages from real nodes.
"""

import pytest

from shardlift.planning.restore.safety_snapshot import is_shard_unreadable

_BLOB = 'checksum failed (hardware problem?) : expected=8974ebaf actual=5e0ef256 (resource=readBlob(blob="index-XL"))'
_SEGMENT = 'verification failed : calculated=1w5yuus stored=fqs3lo (resource=VerifyingIndexInput(path="index/_1.cfs"))'


@pytest.mark.parametrize(
    "reason",
    [
        "primary shard is not allocated",
        f"UncategorizedExecutionException[Failed execution]; nested: CorruptIndexException[{_SEGMENT}]",
        f"IndexShardSnapshotFailedException[Failed to get store file]; nested: CorruptIndexException[{_SEGMENT}]",
    ],
)
def test_unassigned_or_corrupt_shard_is_unreadable(reason: str) -> None:
    assert is_shard_unreadable(reason)


@pytest.mark.parametrize(
    "reason",
    [
        f"CorruptStateException[CorruptIndexException: {_BLOB}]; nested: CorruptIndexException[{_BLOB}]",
        "CorruptStateException[checksums do not match read [1987582869] but expected [3549518641]]",
        "IndexShardSnapshotFailedException[Failed to write shard level snapshot]; nested: AccessDeniedException",
    ],
)
def test_repository_failure_does_not_mark_shard_unreadable(reason: str) -> None:
    assert not is_shard_unreadable(reason)
