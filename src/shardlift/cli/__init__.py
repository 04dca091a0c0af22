"""The command-line interface."""

from shardlift.cli.main import main

__all__ = ["main"]
