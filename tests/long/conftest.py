"""Fixtures for tests with real engine nodes."""

from tests.support.engine.fixtures import quick_boots

__all__ = ["quick_boots"]
