"""Trials that check what Shardlift tells an operator after every event."""
