"""Databases of tests: empty, old and shared ones."""
