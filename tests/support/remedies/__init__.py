"""Carries out what Shardlift prints as a remedy."""
