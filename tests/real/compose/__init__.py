"""CI tests for Compose projects on a real Docker engine."""
