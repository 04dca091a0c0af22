"""Helpers that execute and verify the remedies that Shardlift prints."""
