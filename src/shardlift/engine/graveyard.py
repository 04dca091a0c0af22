"""Reads the index graveyard, in which the master records its latest deletions of indices."""

from shardlift.engine.calls import Call
from shardlift.engine.transport import Json

GRAVEYARD = Call(
    "GET", "/_cluster/state/metadata", {"filter_path": "metadata.index-graveyard"}, accepts_master_timeout=True
)


def parse_deletion_times(state: Json) -> dict[str, float]:
    """Return the Unix time of the latest deletion of each name. The oldest tombstone comes first."""
    tombstones = state.get("metadata", {}).get("index-graveyard", {}).get("tombstones", ())
    return {entry["index"]["index_name"]: entry["delete_date_in_millis"] / 1000 for entry in tombstones}
