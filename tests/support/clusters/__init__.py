"""Simulated and fake clusters, and sample data."""
