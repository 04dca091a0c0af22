"""Shardlift's own configuration."""
