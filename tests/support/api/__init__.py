"""Servers and clients for tests of the APIs and the page."""
