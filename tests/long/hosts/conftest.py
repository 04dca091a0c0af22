"""Fixtures for tests on real hosts."""

from tests.support.real_hosts.fixtures import books, fake_books, rack, small_books

__all__ = ["books", "fake_books", "rack", "small_books"]
