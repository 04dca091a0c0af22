"""Facts about audit records that both the store and the CLI use."""

# The subject of these actions is the cluster's name, so the audit log still has the name after the cluster is removed.
CLUSTER_NAMING_ACTIONS = ("cluster.create", "cluster.adopt", "cluster.delete", "cluster.forget")

FORCED = "forced"
"""The subject of an approval that has accepted an older snapshot, or a repository that fails on the new version."""
