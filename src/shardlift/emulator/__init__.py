"""A disposable server for testing users' automation."""
