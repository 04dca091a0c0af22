"""Restoring indices from a snapshot."""
