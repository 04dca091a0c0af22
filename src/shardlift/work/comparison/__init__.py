"""The job that compares the query results of two versions. Its side-effect-free logic is in `shardlift.comparison`."""
