"""The HTTP interfaces, including the web UI."""
