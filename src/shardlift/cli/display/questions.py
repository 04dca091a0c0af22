"""Questions to the person at the terminal."""

from __future__ import annotations

import sys

import typer

from shardlift.errors import UsageError
from shardlift.text.printed import printable


def at_terminal() -> bool:
    """Return whether a person can answer questions."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def require_terminal(consequence: str, remedy: str) -> None:
    """Raise UsageError if nobody can answer a confirmation prompt."""
    if not at_terminal():
        raise UsageError(f"confirmation is required, because {consequence}", remedy=remedy)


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
    require_terminal(consequence, f"run `{command}`")
    if not typer.confirm(printable(question), default=False, err=True):
        raise UsageError("nothing was changed", remedy=f"run `{command}` to start without a prompt")
