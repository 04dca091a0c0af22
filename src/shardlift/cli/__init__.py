"""The command-line interface."""

import os
import sys


def main() -> None:
    """Complete a command line for the shell, or run a command. Only the latter imports the commands."""
    if os.environ.get("_SHARDLIFT_COMPLETE"):
        from shardlift.cli.completion.lookup import print_completions  # noqa: PLC0415 - see the docstring

        if (code := print_completions()) is not None:
            sys.exit(code)
        os.environ["COLUMNS"] = "10000"  # Typer wraps descriptions, and the shell would offer each line as a word
    from shardlift.cli.main import main as run_command  # noqa: PLC0415 - see the docstring

    run_command()
