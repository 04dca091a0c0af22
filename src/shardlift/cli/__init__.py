"""The command-line interface."""

import os
import sys

lazy from shardlift.cli.completion.lookup import print_completions
lazy from shardlift.cli.main import main as run_command


def main() -> None:
    """Complete a command line for the shell, or run a command. Only the latter imports the commands."""
    if os.environ.get("_SHARDLIFT_COMPLETE"):
        if (code := print_completions()) is not None:
            sys.exit(code)
        os.environ["COLUMNS"] = "10000"  # Typer wraps descriptions, and the shell would offer each line as a word
    run_command()
