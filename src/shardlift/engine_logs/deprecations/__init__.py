"""Interpretation of the deprecation logs that the drivers read from nodes."""
