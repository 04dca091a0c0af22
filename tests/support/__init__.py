"""Shared test helpers. Fixtures are in `conftest.py`."""
