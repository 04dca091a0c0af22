"""Compose projects on a real Docker engine, in CI."""
