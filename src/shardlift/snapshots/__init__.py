"""Managing a cluster's snapshots."""
