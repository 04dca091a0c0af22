"""Diagnosing nodes that do not start."""
