"""Connections from the CLI to the native API, either over HTTP or in-process."""
