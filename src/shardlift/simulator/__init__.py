"""Simulated clusters and hosts that implement the same protocols as real ones."""
