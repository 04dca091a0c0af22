"""Formatting the parts of a message safely."""
