"""Canary rejection: the node is reverted to its old version and rejoins without data."""
