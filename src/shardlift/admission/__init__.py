"""Deciding whether a requested task may start."""
