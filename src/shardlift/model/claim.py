"""The cluster setting with which a task claims its cluster. See docs/dev/decisions/leases.md."""

CLAIM_PREFIX = "cluster.metadata.shardlift."
"""The ID of the cluster's record follows this prefix."""
CLAIM_LAYER = "persistent"
