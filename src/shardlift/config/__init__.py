"""Reading Shardlift's own configuration."""
