"""Browser tests for the web UI."""
