"""Fixtures for tests with real engine nodes."""

from __future__ import annotations

from tests.support.engine.fixtures import quick_boots

__all__ = ["quick_boots"]
