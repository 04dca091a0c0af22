"""Steering client traffic away from a node."""
