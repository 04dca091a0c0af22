"""Questions to the person at the terminal."""

from __future__ import annotations

import sys

import typer

from shardlift.errors import UsageError
from shardlift.text.printed import printable


def at_terminal() -> bool:
    """Return whether a person can answer questions."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def confirm_name(name: str, consequence: str, command: str) -> None:
    """Ask the person to type the name of what will be deleted. Raise UsageError if they type something else.

    Without a terminal, nobody can answer. The error then names the `command` to run instead.
    """
    if not at_terminal():
        raise UsageError(f"confirmation is required, because {consequence}", remedy=f"run `{command}`")
    require_name(name, f"{consequence}. Type {name} to delete it", "nothing was deleted")


def require_name(name: str, question: str, otherwise: str) -> None:
    """Ask the person at the terminal. Raise UsageError unless they type the name. `otherwise`: what is true then."""
    typed = typer.prompt(printable(question), default="", show_default=False, err=True)
    if typed.strip() != name:
        raise UsageError(
            f"the name does not match, so {otherwise}",
            field="name",
            value=typed,
            remedy=f"run the command again, and type {name}",
        )


def confirm(question: str, consequence: str, command: str) -> None:
    """Ask the person whether to begin. Raise UsageError if they do not agree, or if nobody can answer."""
    if not at_terminal():
        raise UsageError(f"confirmation is required, because {consequence}", remedy=f"run `{command}`")
    if not typer.confirm(printable(question), default=False, err=True):
        raise UsageError("nothing was changed", remedy=f"run `{command}` to start without a prompt")
