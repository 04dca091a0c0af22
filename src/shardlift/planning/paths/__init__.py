"""Upgrade paths: the supported version transitions, and the indices that must be rebuilt along the way."""
