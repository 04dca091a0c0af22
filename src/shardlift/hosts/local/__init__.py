"""Nodes that Shardlift creates on this machine."""
