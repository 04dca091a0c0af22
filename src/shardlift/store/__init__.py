"""Shardlift's database."""
