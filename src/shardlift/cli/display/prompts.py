"""Interactive confirmation prompts."""

import sys

import typer

from shardlift.errors import UsageError
from shardlift.messages.quoting import to_printable
from shardlift.messages.remedy import advise


def is_interactive() -> bool:
    """Return whether both stdin and stderr are terminals, so that the user can respond to prompts."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def require_terminal(consequence: str, remedy: str) -> None:
    """Raise UsageError if there is no terminal for a confirmation prompt."""
    if not is_interactive():
        raise UsageError(f"confirmation is required, because {consequence}", remedy=remedy)


def confirm_by_typing_name(name: str, question: str, otherwise: str) -> None:
    """Prompt the user to type a name, and raise UsageError if it does not match.

    `otherwise` completes the error message with the consequence, such as "nothing was changed".
    """
    typed = typer.prompt(to_printable(question), default="", show_default=False, err=True)
    if typed.strip() != name:
        raise UsageError(
            f"the name does not match, so {otherwise}",
            field="name",
            value=typed,
            remedy=f"run the command again, and type {name}",
        )


def require_confirmation(question: str, consequence: str, command: str) -> None:
    """Prompt the user for confirmation. Raises UsageError if they decline or there is no terminal."""
    require_terminal(consequence, f"run `{command}`")
    if not typer.confirm(to_printable(question), default=False, err=True):
        raise UsageError("nothing was changed", remedy=advise("run `{}` to start without a prompt", command))
