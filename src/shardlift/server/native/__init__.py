"""Shardlift's native API, served under /api/v1."""

# A CLI command imports these modules in order until it finds its route, so the most used ones come first.
ROUTE_MODULES = tuple(
    f"{__name__}.{name}"
    for name in (
        "status", "tasks", "upgrades", "upgrade_paths", "images", "clusters", "operations", "controls", "existing",
        "moves", "reindexing", "snapshots", "projects", "keys", "sign_in_links", "nodes", "events", "groups",
        "reports", "rollback", "comparisons", "diagnoses",
    )
)  # fmt: skip
