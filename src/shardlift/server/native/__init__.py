"""Shardlift's own API under /api/v1."""

# The modules with routes. A command imports them in this order until one has its route, so the usual ones come first.
PARTS = tuple(
    f"{__name__}.{name}"
    for name in (
        "tasks", "status", "upgrades", "upgrade_paths", "images", "clusters", "operations", "existing", "moves",
        "reindexing", "snapshots", "projects", "keys", "page_links", "nodes", "events", "groups", "reports",
        "way_back", "comparisons",
    )
)  # fmt: skip
