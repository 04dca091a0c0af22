"""The command-line interface, with `main` as its entry point. Each command calls the service and prints the result."""

from shardlift.cli.main import main

__all__ = ["main"]
