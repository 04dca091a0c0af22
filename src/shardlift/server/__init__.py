"""Serving HTTP: both APIs, plus the web UI."""
