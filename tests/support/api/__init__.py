"""Servers and clients for testing the APIs and the web UI."""
