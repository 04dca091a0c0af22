"""Fixtures for tests on real hosts."""

from __future__ import annotations

from tests.support.real_hosts.fixtures import books, fake_books, rack, small_books

__all__ = ["books", "fake_books", "rack", "small_books"]
