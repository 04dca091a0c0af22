"""Turning a checked request into a stored task."""
