"""Chromium and a server, for tests and pictures of the web UI."""
