"""Chromium and a server for web UI tests and screenshots."""
