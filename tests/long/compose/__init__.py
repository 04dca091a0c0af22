"""Compose projects on a real Docker engine, under faults."""
