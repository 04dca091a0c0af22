"""Warnings to show before an operator confirms an index rebuild."""

from collections.abc import Sequence

STOP_DASHBOARDS = (
    "System indices are unavailable during their rebuild. Stop OpenSearch Dashboards until it has finished. "
    "Shardlift stops Dashboards itself only if it is in the cluster's Compose project."
)


def describe_missing_snapshots(not_in_snapshot: Sequence[str] | None) -> str:
    """Return a sentence that lists the indices without a backup, or an empty string if there are none.

    `not_in_snapshot` is None if the snapshots could not be read.
    """
    if not_in_snapshot is None:
        return "Shardlift could not determine whether these indices are in a snapshot."
    return f"Not in any snapshot: {', '.join(not_in_snapshot)}." if not_in_snapshot else ""
