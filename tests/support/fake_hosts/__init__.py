"""Fake hosts, agents and certificates."""
