"""Seeded upgrades of simulated clusters under faults, with the invariants that must always hold."""
