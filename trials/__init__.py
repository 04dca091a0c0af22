"""Seeded upgrades of simulated clusters with injected faults, and the invariants that must always hold."""
